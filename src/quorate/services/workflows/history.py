"""What is stored about a run, and the errors of workflows."""

from collections.abc import Iterable
from typing import Any, Final, Literal, Self, TypeAlias

import msgspec

from quorate.kernel.errors import QuorateError, TooLarge
from quorate.services.payloads import UNKNOWN, decode_for_display
from quorate.services.values import encode

Status: TypeAlias = Literal["running", "paused", "succeeded", "failed", "cancelled"]
Kind: TypeAlias = Literal["workflow", "step", "undo", "sleep", "signal", "child", "branch"]
EventType: TypeAlias = Literal[
    "started",
    "succeeded",
    "failed",
    "delayed",  # an attempt of a step failed, and another one follows
    "retried",  # that attempt begins
    "expired",  # no signal arrived in time
    "abandoned",  # the workflow no longer needs the operation
    "patched",
    "signalled",
    "cancelled",
    "resumed",
]

VALUE_BYTES_MAX: Final = 512 * 1024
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
        name, text = (error.error_type, error.message) if isinstance(error, Failed) else (type(error).__name__, error)
        return cls(name, str(text)[:_MESSAGE_LENGTH_MAX].encode(errors="replace").decode())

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
    # Of the signals with one key, only the first counts.
    key: str = ""

    def __str__(self) -> str:
        text = " ".join(filter(None, (self.kind, self.path, self.name and repr(self.name), self.type)))
        return f"{text} ({self.error})" if self.error else text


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

    @property
    def has_ended(self) -> bool:
        """Whether the status is final."""
        return self.status not in {"running", "paused"}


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


def summarise(history: Iterable[Event]) -> list[StepInfo]:
    """Return the state of each operation, in the order in which they started."""
    steps = []
    for event in {event.path: event for event in history if event.path}.values():
        result = decode_for_display(event.data, "a result") if event.type == "succeeded" else None
        steps.append(StepInfo(event.path, event.kind, event.name, event.type, event.attempt, result, event.error))
    return steps


def to_data(value: object, what: str, kind: Any = UNKNOWN) -> msgspec.Raw:
    """Return a value as JSON. The limit leaves room for the job or the transaction that carries it."""
    data = encode(value, what, kind)
    if len(data) > VALUE_BYTES_MAX:
        raise TooLarge(f"{what} may have at most {VALUE_BYTES_MAX:,} bytes as JSON, got {len(data):,}")
    return msgspec.Raw(data)
