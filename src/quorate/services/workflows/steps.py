"""Runs one attempt of a step."""

import asyncio
import contextvars
import inspect
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, Generic, NamedTuple, TypeVar, cast

import msgspec

from quorate.client import Database, Transaction
from quorate.client.transaction import current_work
from quorate.kernel.errors import BadPayload, TooLarge, UsageError
from quorate.services.executor_calls import ExecutorCalls
from quorate.services.handler_calls import with_atomic_rows
from quorate.services.running import is_final, run_function
from quorate.services.telemetry import observe
from quorate.services.tickets import duties
from quorate.services.tickets.duties import with_rows
from quorate.services.values import decode
from quorate.services.workflows.arguments import copied
from quorate.services.workflows.history import Address, Error, Event, Undo, to_data
from quorate.services.workflows.operations import Call
from quorate.services.workflows.outputs import Emitter
from quorate.services.workflows.pulse import Pulse, StepCancelled
from quorate.services.workflows.records import Records, key_of, log
from quorate.services.workflows.retry_after import RetryAfter
from quorate.services.workflows.tracebacks import traceback_of

Tx = TypeVar("Tx")

_current: contextvars.ContextVar["Attempt[Transaction]"] = contextvars.ContextVar("step")


class Original(NamedTuple):
    """The step that an undo step undoes."""

    key: str
    # If False, its transaction was not applied, and its other effects may have happened.
    has_succeeded: bool
    result: Any


@dataclass(frozen=True)
class Attempt(Generic[Tx]):
    """What a step knows about itself."""

    run_id: str
    # The idempotency key: the same in every attempt, and different for every other step of every run.
    key: str
    # The first attempt is 1.
    number: int
    # Applied atomically with the record that the step has succeeded.
    tx: Tx
    # None unless this is an undo step.
    undoes: Original | None
    # The event loop of the worker, for steps that run in a thread.
    loop: asyncio.AbstractEventLoop
    # None in an attempt that a test has made.
    _pulse: Pulse | None = field(default=None, repr=False)
    _db: Database | None = field(default=None, repr=False)
    _emit: Callable[[object], None] | None = field(default=None, repr=False)

    def tx_in(self, keyspace: object) -> Any:
        """Return the part of `tx` in a keyspace in ranges, given the keyspace or its name."""
        return cast("Any", self.tx).tx_in(keyspace)

    @property
    def is_cancelled(self) -> bool:
        """Whether the step should end: it is no longer needed or has timed out, or its worker must give it up."""
        return self._pulse is not None and self._pulse.stop_reason is not None

    def heartbeat(self, progress: object = None) -> None:
        """Report that the step is alive, and optionally how far it is. It needs no `await`, and sends no request.

        Raises:
            StepCancelled: The step should end; see `is_cancelled`.
        """
        if self._pulse is not None:
            self._pulse.beat(progress)

    def emit(self, value: object) -> None:
        """Add a value to the output of the run, for `Run.follow`. It needs no `await`; the end of the step waits.

        Raises:
            TooLarge: It has more than 256 KiB as JSON.
            Overloaded: 16 MiB of this attempt's output are not stored yet.
        """
        if self._emit is not None:
            self._emit(value)

    def progress(self, kind: Any = Any) -> Any:
        """Return the last progress that earlier attempts have reported, as this type; None if there is none."""
        data = self._pulse and self._pulse.inherited
        return decode(data, kind, "the progress of an earlier attempt") if data else None


class _ThreadTransaction:
    """The transaction of a plain `def` step. It notes its coroutines, which do nothing unless the loop gets them."""

    def __init__(self, inner: Transaction) -> None:
        self._inner = inner
        self._calls: list[Any] = []

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._inner, name)
        if not inspect.iscoroutinefunction(member):
            return member

        def call(*args: object, **options: object) -> Any:
            self._calls.append(member(*args, **options))
            return self._calls[-1]

        return call

    def require_awaited(self) -> None:
        """Raise UsageError if a call has not run."""
        unused = [call for call in self._calls if inspect.getcoroutinestate(call) == inspect.CORO_CREATED]
        for call in unused:
            call.close()
        if unused:
            raise UsageError(
                f"tx.{unused[0].__name__}() was never awaited; a plain `def` step gets a transaction that needs no "
                "`await` from quorate.sync.current_step()"
            )


def current_step() -> Attempt[Transaction]:
    """Return the attempt of the step that calls it."""
    if (attempt := _current.get(None)) is None:
        raise UsageError("only a @step that a worker runs can call current_step()")
    return attempt


async def _with_output(function: Awaitable[Any], emitter: Emitter) -> Any:
    """Store the output of a function before its rows commit. After that, no attempt would emit it again."""
    try:
        result = await function
    except Exception:
        await emitter.flush(is_complete=False)
        raise
    has_receipt = (duty := duties.latest.get()) is not None and bool(duty.found_owner)
    await emitter.flush(is_complete=not has_receipt)
    return result


async def run_attempt(
    records: Records, run: Address, path: str, call: Call[Any], tx: Transaction, pulse: Pulse
) -> Event:
    """Run the current attempt of a call, and return its outcome."""
    step, undone = call.step, call.undoes
    emitter = Emitter(
        records, run, path, step.name, call._attempt, is_first=call._attempt == 1 and not pulse.is_repeated
    )
    original = Original(key_of(run, undone.path), undone.has_succeeded, undone._value) if undone else None
    watched = _ThreadTransaction(tx)
    own = tx if inspect.iscoroutinefunction(step.function) else cast("Transaction", watched)
    loop = asyncio.get_running_loop()
    _current.set(
        Attempt(run.id, key_of(run, path), call._attempt, own, original, loop, pulse, records.db, emitter.emit)
    )
    current_work.set(f"workflow {run.workflow}")
    args, options = copied(*call.arguments)  # a replay would not repeat the step's changes to them
    calls = ExecutorCalls(loop, _current.get(), step.timeout_s)
    calls.hang_key, calls.held, pulse.attempt = pulse.attempt.hang_key, pulse.attempt.held, calls
    try:
        with observe(f"workflow.{call.kind}", step.name):
            # A thread runs on after its time limit. Its writes are not applied, so SQL writers must not wait for it.
            async with pulse.limit(step, None if own is tx else tx.leave), calls:
                try:
                    running = calls.droppable(run_function(with_atomic_rows(step.function), *args, **options))
                    result = await with_rows(_with_output(running, emitter))
                except Exception:
                    watched.require_awaited()  # it is the likely cause
                    raise
        watched.require_awaited()
    except Exception as error:  # noqa: BLE001  (recorded as the outcome)
        if isinstance(error, StepCancelled) and pulse.stop_reason:
            return cancellation(call, pulse.stop_reason) if call.is_done else failure(call, error)
        if tx._maybe_note_conflict(error):  # the activation repeats it
            return failure(call, error)
        is_interrupted = (duty := duties.latest.get()) is not None and duty.interruption is not None
        if not (is_interrupted or isinstance(error, Undo)):
            calls.scope.report(error, f"step {step.name}", run=run.id, attempt=call._attempt)
        log.warning("attempt %d of %s in run %r failed", call._attempt, step.name, run.id, exc_info=True)
        return _failure_after(call, error, records.now())
    finally:
        emitter.close()
    what = f"the result of {step.name!r}"
    try:
        data = to_data(result, what, step.result_type)
        decode(data, step.result_type, what)
    except (UsageError, TooLarge, BadPayload, TypeError) as error:
        # A model or a stream may end within a character once. A result of the wrong type would come again.
        return failure(call, error, may_retry=isinstance(error.__cause__, UnicodeEncodeError))
    return call._event("succeeded", data=data)


def _failure_after(call: Call[Any], error: Exception, now: float) -> Event:
    """Return the event for an attempt whose function has raised an error."""
    may_retry = isinstance(error, call.step.retry_on) and not isinstance(error, Undo) and not is_final(error)
    event = failure(call, error, may_retry=may_retry or isinstance(error, RetryAfter))
    if isinstance(error, RetryAfter) and event.type == "delayed":
        event = msgspec.structs.replace(event, delay_s=error.delay_s(now))
    return msgspec.structs.replace(event, traceback=traceback_of(error))


def cancellation(call: Call[Any], reason: str) -> Event:
    """Return the event for an attempt that has ended because its result was no longer needed."""
    return call._event("failed", error=Error("Cancelled", reason))


def failure(call: Call[Any], error: Exception, *, may_retry: bool = True) -> Event:
    """Return the event for an attempt that has failed."""
    if may_retry and call.used_count < call.step.attempts:
        delay_s = call.step.delays_s[: call.used_count][-1]
        return call._event("delayed", error=Error.from_exception(error), delay_s=delay_s)
    return call._event("failed", error=Error.from_exception(error))
