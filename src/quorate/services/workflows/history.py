"""What is stored about a run, and the errors of workflows."""

from collections.abc import Iterable
from typing import Any, Final, Literal, Self, TypeAlias

import msgspec

from quorate.base.payloads import UNKNOWN, decode_for_display
from quorate.kernel.errors import QuorateError
from quorate.services.objects.payloads import encode_large

Status: TypeAlias = Literal["running", "paused", "succeeded", "failed", "cancelled"]
Kind: TypeAlias = Literal["workflow", "step", "undo", "sleep", "signal", "child", "branch", "condition", "update"]
EventType: TypeAlias = Literal[
    "started",
    "succeeded",
    "failed",
    "delayed",  # an attempt of a step failed, and another one follows
    "retried",  # that attempt begins
    "expired",  # no signal or heartbeat arrived in time, or a condition stayed false
    "abandoned",  # the workflow no longer needs the operation
    "patched",
    "signalled",
    "cancelled",
    "resumed",
    "restarted",  # the history was cut here. `name` is the path of the step, `attempt` the number of the restart
    "kept",  # a result from behind that cut, which the same call gets again. `key` is the path that it had
]

# Above the first limit a value is stored in chunks. Both leave room for the job that carries an event.
VALUE_BYTES_MAX: Final = 512 * 1024
LARGE_VALUE_BYTES_MAX: Final = 63 << 20
HAS_REFERENCE: Final = b"@"
"""Begins a stored event whose value is in chunks. Release 08a2ed9 cannot parse it, so its worker leaves the run to
another one. If it read the event, it would record the signal as failed."""
NULL: Final = msgspec.Raw(b"null")
_MESSAGE_LENGTH_MAX: Final = 1_000


class Undo(Exception):
    """Raise it in a workflow to fail the run and undo its steps, or in a step to fail without another attempt."""


class Failed(QuorateError):
    """A step or a run has failed. Only the class name and the text of the original exception are stored."""

    def __init__(self, error_type: str, message: str) -> None:
        super().__init__(error_type, message)
        self.error_type = error_type
        self.message = message

    def __str__(self) -> str:
        return f"{self.error_type}: {self.message}"


class Paused(QuorateError):
    """A run cannot continue until a person has removed the cause and resumed it."""


class Error(msgspec.Struct, frozen=True):
    """The stored form of an exception."""

    type: str
    message: str

    @classmethod
    def from_exception(cls, error: BaseException) -> Self:
        """Return the class name and the beginning of the text."""
        name, cause = (error.error_type, error.message) if isinstance(error, Failed) else (type(error).__name__, error)
        try:
            text = str(cause)
        except Exception as problem:  # noqa: BLE001  (the first error must still be recorded)
            text = f"its text is not available, because __str__ raised {type(problem).__name__}"
        return cls(name, text[:_MESSAGE_LENGTH_MAX].encode(errors="replace").decode())

    def to_exception(self) -> Failed:
        """Return the exception that a caller sees."""
        return Failed(self.type, self.message)

    def __str__(self) -> str:
        return str(self.to_exception())


INTERRUPTED: Final = Error("Interrupted", "the worker stopped or lost the run during the attempt")
STOPPED: Final = Error("WorkerStopped", "the worker stopped on purpose; this attempt does not count")


class Event(msgspec.Struct, frozen=True, omit_defaults=True):
    """One entry of a history."""

    type: EventType
    # The operation: "2.1" is the first one of the branch that the workflow started second. "": the run itself.
    path: str = ""
    kind: Kind = "workflow"
    name: str = ""
    # Arguments of a workflow, a result, or the value of a signal.
    data: msgspec.Raw = NULL
    error: Error | None = None
    attempt: int = 1
    # The length of the timer that this event starts.
    delay_s: float | None = None
    # Of the signals with one key, only the first counts. The events of an update have the key of its reply.
    key: str = ""
    # When it was stored, or a signal was sent, in seconds since 1970 by that process's clock. 0: it is not in a history
    # yet, or release 08a2ed9 has stored it.
    at: float = 0.0
    # Of a wait for a signal: the longest time between two heartbeats.
    heartbeat_s: float | None = None
    # Of the start of a step, child or branch; see `replay_check`. Empty if release b6904740 or an earlier one wrote it.
    fingerprint: str = ""
    # Of a patch: code that does not ask for it does not fit the history. Release 0.6.0 neither writes nor reads it.
    is_required: bool = False
    # Of a cancellation: the code has not responded to the input before it, and must not in a replay.
    is_early: bool = False
    # Of an attempt that has raised an error: the calls of the application that led to it.
    traceback: str = ""
    # Of a wait for a signal: the type that it expects, for a person who sends one. Empty if it takes any value.
    value_type: str = ""

    def __str__(self) -> str:
        text = " ".join(filter(None, (self.kind, self.path, self.name and repr(self.name), self.type)))
        return f"{text} ({self.error})" if self.error else text


CANCELLATION: Final = Event("cancelled")
UNDO_FAILED: Final = "UndoFailed"
"""The type of the error with which a run pauses when an undo step has failed."""


class Address(msgspec.Struct, frozen=True):
    """Identifies a run."""

    workflow: str
    id: str
    # Random. Distinguishes the run from an earlier one with the same id, whose retention has ended.
    token: str


class RunInfo(msgspec.Struct, frozen=True, omit_defaults=True):
    """The state of a run."""

    address: Address
    # Retention after the run has ended.
    keep_s: float
    status: Status = "running"
    result: msgspec.Raw = NULL
    # Why the run has failed or is paused.
    error: Error | None = None
    # The run that waits for this one, and the path of its operation.
    parent: tuple[Address, str] | None = None
    traceparent: str = ""
    tracestate: str = ""
    timeout_s: float | None = None
    # In seconds since 1970. None if release 08a2ed9 has written the state, until the run is added to the index.
    started_at: float | None = None
    ended_at: float | None = None
    restart_count: int = 0
    # Why a running run cannot continue: it or a child has no worker. Not stored; only `Run.info` sets it.
    reason: str = ""
    # Of the call that has started it with an id, by parameter. Release 0.6.0 neither writes nor keeps them.
    argument_digests: dict[str, str] | None = None
    # Only workers that list it continue the run. Release 0.6.0 neither writes nor keeps this field and the next two.
    version: int = 1
    # By which lists find it.
    attributes: dict[str, str] | None = None
    # Of a run that stands for a step with limits.
    group: str | None = None

    @property
    def has_ended(self) -> bool:
        """Whether the status is final."""
        return self.status not in {"running", "paused"}

    @property
    def deadline(self) -> float | None:
        """When its time limit ends, in seconds since 1970. After a restart, it ends later."""
        return None if self.timeout_s is None else (self.started_at or 0.0) + self.timeout_s


class AttemptInfo(msgspec.Struct, frozen=True):
    """One attempt of a step. Times are in seconds since 1970, or None if they are not known."""

    number: int
    started_at: float | None
    ended_at: float | None = None
    error: Error | None = None
    traceback: str = ""


class StepInfo(msgspec.Struct, frozen=True):
    """The state of a step, or of another operation of a run."""

    path: str
    kind: Kind
    name: str
    # The type of its last event.
    status: EventType
    attempt: int
    # As plain JSON values.
    result: Any
    error: Error | None
    # In seconds since 1970. None if it has not ended, or if release 08a2ed9 has stored the event.
    started_at: float | None = None
    ended_at: float | None = None
    # Of a step or an undo step, oldest first.
    attempts: tuple[AttemptInfo, ...] = ()


def summarise(history: Iterable[Event]) -> list[StepInfo]:
    """Return the state of each operation, in the order in which they started."""
    by_path: dict[str, list[Event]] = {}
    for event in history:
        if event.path:
            by_path.setdefault(event.path, []).append(event)
    return [_summarise_one(events) for events in by_path.values()]


def _summarise_one(events: list[Event]) -> StepInfo:
    last, attempts = events[-1], list[AttemptInfo]()
    for event in events if last.kind in {"step", "undo"} else ():
        if event.type in {"started", "retried"}:
            attempts.append(AttemptInfo(len(attempts) + 1, event.at or None))
        elif event.type != "abandoned":
            if attempts[-1].ended_at or attempts[-1].error:  # a restart has kept only the outcome of this attempt
                attempts.append(AttemptInfo(len(attempts) + 1, None))
            ending = {"ended_at": event.at or None, "error": event.error, "traceback": event.traceback}
            attempts[-1] = msgspec.structs.replace(attempts[-1], **ending)
    result = decode_for_display(last.data, "a result") if last.type == "succeeded" else None
    ended_at = None if last.type in {"started", "delayed", "retried"} else last.at or None
    state = (last.path, last.kind, last.name, last.type, last.attempt, result, last.error)
    return StepInfo(*state, events[0].at or None, ended_at, tuple(attempts))


def to_data(value: object, what: str, kind: Any = UNKNOWN) -> msgspec.Raw:
    """Return a value as JSON."""
    return msgspec.Raw(encode_large(value, what, kind, size_max=LARGE_VALUE_BYTES_MAX))
