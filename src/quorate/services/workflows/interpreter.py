"""Runs the code of a workflow against its history, without I/O and without an event loop.

A history contains inputs (the outcome of a step, a timer, a signal), each followed by the events that the code
produced in response. The interpreter applies one input at a time and then runs the branches in a fixed order until
all wait. So the same inputs produce the same events, also if branches race or share variables. Events that the history
already contains are compared; the others are appended. Every prefix of a history is a valid history.
"""

import asyncio
import contextlib
import contextvars
import itertools
import threading
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Sequence
from typing import Any, Final, TypeVar, cast

import msgspec

from quorate.kernel.errors import BadPayload, TooLarge, UsageError
from quorate.services.argument_digests import DigestMemory, context_digests
from quorate.services.isolation import use_of_asyncio, without_event_loop
from quorate.services.values import decode
from quorate.services.workflows.history import (
    INTERRUPTED,
    STOPPED,
    UNDO_FAILED,
    VALUE_BYTES_MAX,
    Error,
    Event,
    Failed,
    Status,
    to_data,
)
from quorate.services.workflows.markers import Markers
from quorate.services.workflows.observers import Observer
from quorate.services.workflows.operations import (
    Branch,
    Call,
    Condition,
    Continued,
    Operation,
    StepBase,
    Update,
    Wait,
    _current,
    running,
)
from quorate.services.workflows.replay_check import OTHER_ARGUMENTS, ReplayCheck, arguments_in
from quorate.services.workflows.tracebacks import place_of
from quorate.services.workflows.typed_functions import Definition

T_co = TypeVar("T_co", covariant=True)

# Release 08a2ed9 started no operations beyond these limits, and the events that it has stored are replayed that way.
EVENT_COUNT_MAX: Final = 10_000
HISTORY_BYTES_MAX: Final = 8 * 1024 * 1024
_TOO_LONG: Final = (
    f"a history may have at most {EVENT_COUNT_MAX:,} events and {HISTORY_BYTES_MAX:,} bytes; "
    "use continue_as_new or child workflows"
)

_CANCELLED: Final = Error("Cancelled", "the run was cancelled")


class WorkflowBase(Definition):
    """What the interpreter needs of a `Workflow`."""

    observers: Sequence[Observer]
    version: int
    _runs_sent_steps = False

    @property
    def _code_digest(self) -> str:
        raise NotImplementedError

    def _is_defect(self, error: Exception, *, ends_run: bool) -> bool:
        raise NotImplementedError


def current(*, only_reads: bool = False) -> "Interpreter":
    """Return the interpreter that runs the calling code."""
    return cast("Interpreter", running(only_reads=only_reads))


class Interpreter:
    """The state of one run. Creating it replays the history, unless that is deferred; `close` must follow."""

    def __init__(
        self, workflow: WorkflowBase, history: Sequence[Event], *, is_silent: bool = False, is_deferred: bool = False
    ) -> None:
        self.workflow = workflow
        self.history = list(history)
        self._code_digest = workflow._code_digest  # before the code runs and can change its global variables
        self._check = ReplayCheck(self.history)
        self._is_silent = is_silent
        self.is_replaying = is_silent or len(history) > 1
        self.queries: dict[str, Callable[..., Any]] = {}
        # By name, what makes the branch of an update; and those branches that have not ended.
        self.update_handlers: dict[str, Callable[[Event], Update]] = {}
        self.updates: dict[Operation[Any], None] = {}
        # The arguments with which the run begins again, and the inputs that arrived too late for this history.
        self._next_arguments: msgspec.Raw | None = None
        self._late_inputs: list[Event] = []
        self.forgets_signal_keys = False
        # Paths differ between the histories of one run, so its old timers and keys match no new operation.
        self._path_prefix = f"{history[0].attempt}/" if history[0].attempt > 1 else ""
        self._markers = Markers()
        self.digest_memory = DigestMemory()
        self.operations: dict[str, Operation[Any]] = {}
        # Operations that wait for an input. Steps and children stay here after they were abandoned, until they end.
        self.pending: dict[str, Operation[Any]] = {}
        # Those of them that are steps with a running attempt, and those that wait for a signal, by its name.
        self.running: dict[Call[Any], None] = {}
        self._signal_waits: defaultdict[str, dict[Operation[Any], None]] = defaultdict(dict)
        self._conditions: dict[Condition, None] = {}
        self.child_counts: Counter[str] = Counter()
        # By path, the first event of each pending wait that has a timer, and its end in seconds since 1970.
        self.timers: dict[str, tuple[Event, float]] = {}
        # Where the code's response to the latest input begins, unless the stored history had some of it.
        self.response_index = 0
        # Why the code cannot continue this history. Nothing is appended after it is set.
        self.defect: Error | None = None
        # Whether the defect is in code that no worker has run before, so that another worker would not do better.
        self.is_defect_new = False
        # What a defect leaves of the history: all up to the last input, so that corrected code is free to differ.
        self._kept_count = len(history)
        self._cursor = 1
        self.history_bytes = len(history[0].data)
        self._end_count = self._wait_count = 0
        self._signals: defaultdict[str, deque[Event]] = defaultdict(deque)
        self._signal_keys: set[str] = set()
        # Of the latest signal or update that the code has got.
        self._received_key = ""
        self._is_cancelled = self._is_closed = self._is_checking = False
        # While a failed undo step waits for a person: why, and what `resume` completes.
        self._pause: tuple[Error, Operation[bool]] | None = None
        # What a step would see if the workflow set no context variable.
        self._base_context = contextvars.copy_context()
        self._base_context.run(_current.set, None)
        self._main = Branch("workflow", workflow.name, lambda: self._run_workflow(workflow))
        self._saga = Branch("workflow", workflow.name, self._run_saga)
        for branch in (self._main, self._saga):
            branch.context.run(_current.set, self)
        self._branch: Branch[Any] = self._main
        self._ready: deque[Branch[Any]] = deque([self._saga, self._main])
        self._note_response()
        if not is_deferred:
            self.replay()

    @property
    def is_cancellable(self) -> bool:
        """Whether a cancellation would end the code of the workflow."""
        return not self._main.is_done

    @property
    def awaits_signal(self) -> bool:
        """Whether a signal or an update could end a wait."""
        return bool(self._conditions) or any(self._signal_waits.values())

    def extend(self, events: Sequence[Event]) -> None:
        """Add events that another worker has stored. `replay` must follow."""
        self.history += events
        self._check.note_acceptance(len(self.history) - len(events))
        self._kept_count = len(self.history)
        self.is_replaying = True

    def replay(self, input_count_max: int | None = None) -> bool:
        """Run the code through the recorded inputs, or through some of them. Return whether none is left."""
        self._run_ready()
        for count in itertools.count():
            if self.defect or (event := self._next_recorded()) is None:
                break
            if count == input_count_max:
                return False
            if self.accepts(event):
                self.apply(event)
            else:
                self._report("Mismatch", f"event {self._cursor + 1} is: {event}; the code does not get there")
        self._require_patches()
        self.is_replaying = self._is_silent
        return True

    def outcome(self) -> tuple[Status, msgspec.Raw | None, Error | None]:
        """Return the status of the run, its result and its error."""
        if reason := self.defect or (self._pause[0] if self._pause else None):
            return "paused", None, reason
        if not self._saga.is_done or self._next_arguments is not None:
            return "running", None, None
        if self.workflow._runs_sent_steps and (done := [one for one in self.history if one.type == "succeeded"]):
            return "succeeded", done[0].data, None  # also after a cancellation, because its transaction was applied
        if self._main.error is None:
            return "succeeded", self._main._value, None
        return "cancelled" if self._is_cancelled else "failed", None, Error.from_exception(self._main.error)

    def continuation(self) -> tuple[Event, list[Event]] | None:
        """If the run must begin again now, return the first event of its next history, and the unused inputs."""
        if self._next_arguments is None or not self._saga.is_done or self.defect:
            return None
        unused = [event for events in self._signals.values() for event in events] + self._late_inputs
        first = self.history[0]
        return msgspec.structs.replace(first, data=self._next_arguments, attempt=first.attempt + 1), unused

    def close(self) -> None:
        """Discard the suspended code. Its `finally` blocks run, but cannot start operations."""
        self.is_replaying = self._is_closed = True
        for branch in (self._saga, self._main, *self.operations.values()):
            if isinstance(branch, Branch):
                with contextlib.suppress(Exception, Continued):
                    branch.context.run(branch.code.close)

    # Inputs

    def accepts(self, event: Event) -> bool:
        """Return whether the run can use an input. Timers and messages may arrive late or twice."""
        if event.type == "signalled" and event.kind == "update":
            return self._next_arguments is not None if self._main.is_done else event.name in self.update_handlers
        if event.type in {"signalled", "cancelled"}:
            return (not self._main.is_done or self._next_arguments is not None) and event.key not in self._signal_keys
        if event.type == "resumed":
            return self._pause is not None
        operation = self.pending.get(event.path)
        if isinstance(operation, Condition):
            return event.type == "expired"
        if isinstance(operation, Call) and not operation.is_running:
            if event.type == "retried":
                return event.attempt == operation._attempt + 1
            # A restart keeps only the outcome of a later attempt.
            return event.type in {"succeeded", "failed"} and event.attempt > operation._attempt
        return operation is not None and event.type in {"succeeded", "failed", "delayed", "expired"}

    def refusal(self, update: Event) -> Error:
        """Return why the run does not accept an update. That is not recorded, so that later code may handle it."""
        if self._main.is_done:
            return Error("Refused", "the run is ending, and takes no more updates")
        return Error("Refused", f"the run handles the updates {sorted(self.update_handlers)}, not {update.name!r}")

    def apply(self, event: Event) -> None:
        """Record an input, and run the code until it waits again."""
        assert self.accepts(event), "the caller has checked the input"
        self._record(event)
        self._kept_count = len(self.history)
        if event.type != "cancelled":
            self._note_response()
        if event.type == "signalled" and self._is_overtaken():
            return
        if event.type in {"signalled", "cancelled"} and self._main.is_done:
            self._late_inputs.append(event)
        elif event.type == "signalled" and event.kind == "update":
            self._branch = self._main
            self._received_key = event.key
            self.updates[self.start(self.update_handlers[event.name](event))] = None
        elif event.type == "signalled":
            self._on_signal(event)
        elif event.type == "cancelled":
            self._is_cancelled = event.error is None  # the time limit has an error
            self._end_branch(self._main, None, (event.error or _CANCELLED).to_exception())
        elif self._pause and event.type == "resumed":
            self._end(self._pause[1], msgspec.json.decode(event.data), None)
            self._pause = None
        else:
            self._on_progress(self.pending[event.path], event)
        self._run_ready()

    def _on_progress(self, operation: Operation[Any], event: Event) -> None:
        if isinstance(operation, Call):
            operation._attempt = event.attempt
            operation.is_running = event.type == "retried"
            if operation.is_running:
                self.running[operation] = None
            else:
                self.running.pop(operation, None)
            operation.has_succeeded = event.type == "succeeded"
            operation.loss_count += event.error == INTERRUPTED
            operation.stop_count += event.error == STOPPED
        if event.type in {"delayed", "retried"} and not operation.is_done:  # an abandoned step is not retried
            return
        self._forget(operation)
        value = False if isinstance(operation, Condition) else None
        if event.type == "succeeded":
            try:
                value = decode(event.data, operation._result_type, f"the result of {operation.name!r}")
            except BadPayload as error:
                self._report("BadPayload", str(error))
        if sent := operation._sent:
            sent.path, sent.has_succeeded, sent._value = operation.path, event.type == "succeeded", value
        self._end(operation, value, event.error.to_exception() if event.error else None)

    def _forget(self, operation: Operation[Any]) -> None:
        self.pending.pop(operation.path, None)
        self.timers.pop(operation.path, None)
        if operation.kind == "signal":
            self._signal_waits[operation.name].pop(operation, None)
        elif isinstance(operation, Condition):
            del self._conditions[operation]
        elif operation.kind == "child":
            self.child_counts[operation._queue_name] -= 1

    def _on_signal(self, event: Event) -> None:
        if event.key:
            self._signal_keys.add(event.key)
        self._signals[event.name].append(event)
        waiting = self._signal_waits[event.name]
        if self._is_full():
            self._end_branch(self._main, None, TooLarge(_TOO_LONG))
            return
        # In histories of release 08a2ed9, a wait that has lost a race may take the signal.
        recorded = self._next_recorded()
        old_path = recorded.path if recorded and recorded.type in {"succeeded", "failed"} else None
        if operation := next((each for each in waiting if not each._has_lost or each.path == old_path), None):
            self._receive(operation)

    def _receive(self, operation: Operation[Any]) -> None:
        signal = self._signals[operation.name].popleft()
        self._received_key = signal.key
        error = signal.error
        try:
            decode(signal.data, operation._result_type, f"the signal {signal.name!r}")
        except BadPayload as cause:
            error = error or Error.from_exception(cause)
        event = operation._event("failed" if error else "succeeded", data=signal.data, error=error)
        self._record(event)
        self._on_progress(operation, event)

    # Calls of the workflow's code

    def start(self, operation: Operation[T_co], digest: str = "", **fields: Any) -> Operation[T_co]:
        """Start an operation in the current branch. The digest of its arguments and the fields go into its event."""
        if isinstance(operation, Call):
            digest += context_digests(operation.context, self._base_context)
        fields["fingerprint"] = digest and f"{self._code_digest}:{digest}"
        if self._branch.is_done:
            raise Failed("Cancelled", "this branch was abandoned")
        if self._is_full():
            raise TooLarge(_TOO_LONG)
        self._branch.started.append(operation)
        parent = f"{self._branch.path}." if self._branch.path else self._path_prefix
        recorded = self._next_recorded()  # notes a restart
        if isinstance(operation, Call) and operation.undoes is None:
            # Other code may pass other arguments to a later attempt, but it stays the call that was recorded.
            fingerprint = fields["fingerprint"] if recorded is None else recorded.fingerprint
            operation.inputs = (arguments_in(fingerprint), self._received_key)
        path = f"{parent}{len(self._branch.started)}{self._markers.path_suffix}"
        kept = self._markers.take_kept(path, recorded or operation._event("started", **fields))
        self._start_at(kept.key if kept else path, operation, **fields)  # an undo step needs the former key
        if kept:
            self._record(outcome := operation._event("succeeded", data=kept.data))
            self._on_progress(operation, outcome)
        elif recorded and recorded.at and recorded.delay_s is not None and path in self.pending:
            self.timers[path] = recorded, recorded.at + recorded.delay_s
        return operation

    def _start_at(self, path: str, operation: Operation[T_co], **fields: Any) -> Operation[T_co]:
        operation.path = path
        self.operations[path] = operation
        self._record(operation._event("started", **fields))
        if isinstance(operation, Branch):
            self._ready.append(operation)
        else:
            self.pending[path] = operation
        if isinstance(operation, Call):
            self.running[operation] = None
        elif operation.kind == "signal":
            self._signal_waits[operation.name][operation] = None
        elif isinstance(operation, Condition):
            self._conditions[operation] = None
        elif operation.kind == "child":
            self.child_counts[operation._queue_name] += 1
        if operation.kind == "signal" and self._signals[operation.name]:
            self._receive(operation)
        return operation

    def require(self, check: Callable[[], object]) -> None:
        """Pause the run if the check of an annotation fails. Raising its error would undo the earlier steps."""
        try:
            if self._next_recorded() is None:
                check()
        except UsageError as error:
            self._report_new("UsageError", str(error))

    def checked(self, data: msgspec.Raw, what: str) -> msgspec.Raw:
        """Return a value of the workflow's code. Raise TooLarge where release 08a2ed9 has done so in this history."""
        if len(data) > VALUE_BYTES_MAX and (recorded := self._next_recorded()) is not None and not recorded.at:
            raise TooLarge(f"{what} may have at most {VALUE_BYTES_MAX:,} bytes as JSON, got {len(data):,}")
        return data

    def race(self, operations: Sequence[Operation[Any]]) -> None:
        """Note that the operations that have not ended have lost a race, unless another branch waits for them."""
        for operation in operations:
            operation._has_lost = not (operation._waiters or operation._pool)

    def rejoin(self, operations: Sequence[Operation[Any]]) -> bool:
        """Note that a branch is about to wait for operations. Return whether one took a signal that it had missed."""
        for operation in operations:
            had_lost, operation._has_lost = operation._has_lost, False
            if had_lost and operation.kind == "signal" and self._signals[operation.name]:
                self._receive(operation)
                return True
        return False

    def abandon(self, operation: Operation[Any]) -> None:
        """End an operation, and all that it has started, unless it has ended."""
        if operation.is_done:
            return
        for started in operation.started if isinstance(operation, Branch) else ():
            self.abandon(started)
        self._record(operation._event("abandoned"))
        if operation.kind != "child" and not (isinstance(operation, Call) and operation.is_running):
            self._forget(operation)
        self._end(operation, None, Failed("Cancelled", f"{operation.kind} {operation.name!r} was abandoned"))

    def patched(self, name: str, *, is_required: bool = True) -> bool:
        """Return whether the history has this marker here, or ends here and gets it now."""
        markers = self._markers
        if self._next_recorded() is None and name not in markers.patches and not self.defect:
            self.history.append(Event("patched", name=name, is_required=is_required))
            markers.patches[name] = True
        markers.unasked.pop(name, None)
        return markers.patches.setdefault(name, False)

    # The history

    def _next_recorded(self) -> Event | None:
        """Return the next event to replay, and note the markers in front of it."""
        while self._cursor < len(self.history):
            if not self._markers.maybe_note(event := self.history[self._cursor]):
                return event
            self._cursor += 1
        return None

    def _require_patches(self) -> None:
        for name in self._markers.unasked:
            self.response_index = 0
            advice = f"to remove the patch, call retire_patch({name!r}) in its place"
            self._report(
                "Mismatch", f"the run has taken the patch {name!r}, but the code does not ask for it; {advice}"
            )

    def _note_response(self) -> None:
        if self._next_recorded() is None and not self._markers.unasked and not self._main.is_done:
            self.response_index = len(self.history)

    def _is_overtaken(self) -> bool:
        return (recorded := self._next_recorded()) is not None and recorded.is_early

    def _record(self, event: Event) -> None:
        old = self._next_recorded()
        self._require_patches()
        if self.defect:
            return
        if old and (old.type, old.path, old.kind, old.name) != (event.type, event.path, event.kind, event.name):
            self._report("Mismatch", f"event {self._cursor + 1} is: {old}; the code produces: {event}")
        elif event.fingerprint and (problem := self._check.problem(event, self._cursor, self.operations[event.path])):
            self._report(OTHER_ARGUMENTS, problem)
            return
        elif old is None:
            self.history.append(event)
        self.history_bytes += len(self.history[self._cursor].data)
        self._cursor += 1

    def _is_full(self) -> bool:
        if self._cursor < EVENT_COUNT_MAX and self.history_bytes < HISTORY_BYTES_MAX:
            return False
        return (recorded := self._next_recorded()) is not None and not recorded.at

    def _report(self, error_type: str, message: str) -> None:
        """Note a defect. It is not raised, because the workflow could catch it."""
        self.defect = self.defect or Error(error_type, message)
        del self.history[self._kept_count :]

    def _report_new(self, error_type: str, message: str) -> None:
        self.is_defect_new |= not self.defect
        self._report(error_type, message)

    # Branches

    def _run_ready(self) -> None:
        if self._is_overtaken():
            return
        while not self.defect and (self._ready or any(map(self._maybe_end_condition, list(self._conditions)))):
            if self._ready:
                self._branch = self._ready.popleft()
                if not self._branch.is_done:
                    self._continue(self._branch)

    def _maybe_end_condition(self, condition: Condition) -> bool:
        """Only one ends at a time, because the branch that continues may make the others false again."""
        error, self._is_checking = None, True
        try:
            if not condition.is_true():
                return False
        except Exception as cause:  # noqa: BLE001  (raised again where the condition is awaited)
            error = cause
        finally:
            self._is_checking = False
        stored = None if error is None else Error.from_exception(error)
        self._record(condition._event("failed" if stored else "succeeded", error=stored))
        self._forget(condition)
        self._end(condition, error is None, error)
        return True

    def _continue(self, branch: Branch[Any]) -> None:
        def on_asyncio(use: str) -> None:
            self._report_new("UsageError", f"{branch.name!r} {use}")

        try:
            # What the history has recorded is replayed as it ran, also if it used the event loop.
            with contextlib.nullcontext() if self._next_recorded() else without_event_loop(on_asyncio):
                wait = branch.context.run(next, branch.code)
        except StopIteration as stop:
            self._end_branch(branch, stop.value, None)
        except Continued as continued:
            self._next_arguments = continued.arguments
            self.forgets_signal_keys = continued.forgets_signal_keys
            self._end_branch(self._main, None, None)
        except (asyncio.CancelledError, SystemExit) as error:
            if isinstance(error, SystemExit) and threading.current_thread() is threading.main_thread():
                raise  # it may come from a signal handler
            self._report_new("UsageError", f"{branch.name!r} raised {error!r}; to end a run, return or raise Undo")
        except Exception as error:  # noqa: BLE001  (raised again where the branch is awaited)
            if not self._next_recorded() and (use := use_of_asyncio(error)):
                on_asyncio(use)
            elif not self._next_recorded() and self.workflow._is_defect(error, ends_run=branch is self._main):
                stored = Error.from_exception(error)
                self._report_new(stored.type, f"{stored.message} (at {place_of(error)})")
            self._end_branch(branch, None, error)
        else:
            if not isinstance(wait, Wait):
                self._report("UsageError", f"{branch.name!r} awaits asyncio or I/O; move that into a @step")
                return
            self._wait_count += 1
            branch.awaited, branch.wait_index = wait.operations, self._wait_count
            for operation in wait.operations:
                operation._waiters[branch] = None

    def _end_branch(self, branch: Branch[Any], value: object, error: Exception | None) -> None:
        for operation in branch.started:
            self.abandon(operation)
        stored = None if error is None else Error.from_exception(error)
        if branch is not self._saga:
            self._record(branch._event("failed" if stored else "succeeded", error=stored))
        elif stored:
            self._report(stored.type, f"the steps cannot be undone: {stored.message}")
        self._end(branch, value, error)

    def _end(self, operation: Operation[Any], value: object, error: Exception | None) -> None:
        operation._value = value  # also of an abandoned step, for its undo step
        self.updates.pop(operation, None)
        if not operation.is_done:
            self._end_count += 1
            operation._end_index, operation.error = self._end_count, error
        self._ready += operation._release_waiters()

    async def _run_workflow(self, workflow: WorkflowBase) -> msgspec.Raw:
        try:
            args, kwargs = workflow._decode_call(self.history[0].data)
        except Exception as error:
            self._report(type(error).__name__, str(error))
            raise
        self.require(workflow._check_result_type)
        what = f"the result of {workflow.name!r}"
        result = self.checked(to_data(await workflow.function(*args, **kwargs), what, workflow.result_type), what)
        decode(result, workflow.result_type, what)  # a run whose result cannot be read must not succeed
        return result

    async def _run_saga(self) -> None:
        """Wait for the workflow. If it fails, undo every step that has started, newest first."""
        if not self._main.is_done:
            await Wait([self._main])
        while self.pending:  # an undo step must not overtake a step that is still running
            await Wait([next(iter(self.pending.values()))])
        if self._main.error is not None and not self.workflow._runs_sent_steps:
            for call in [one._sent or one for one in reversed(self.operations.values())]:
                if isinstance(call, Call) and call.step.undo:
                    await self._undo(call, call.step.undo)

    async def _undo(self, call: Call[Any], undo: StepBase) -> None:
        for count in itertools.count():
            operation, data = undo._place(Call(undo, call.arguments, call))
            again = f"-{count}" if count and operation._sent else ""  # the run of the child that has failed is kept
            try:
                await self._start_at(f"{call.path}-undo{again}", operation, data=data)
            except Failed as error:
                is_skipped: Operation[bool] = Operation("undo", undo.name)
                self._pause = Error(UNDO_FAILED, f"{undo.name!r} failed with {error}"), is_skipped
                if not await is_skipped:
                    continue
            return
