"""What happens around Celery's tracer and around the function of a task, in the process that runs them."""

import contextlib
import functools
import logging
import secrets
import time
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from billiard.einfo import ExceptionInfo
from celery import current_app
from celery.app import trace
from celery.exceptions import ChordError, Ignore, Reject, Retry, TaskPredicate

from quorate.celery import chords, crashes, excuses, receipts, start_requests
from quorate.celery.bridge import reception_of
from quorate.celery.broker import Broker, broker_at
from quorate.celery.deliveries import Ending, StartPermit, record_start
from quorate.celery.executions import Assignment, Execution, Phase, current_execution
from quorate.celery.start_requests import StartAnswer
from quorate.kernel.errors import Fenced, QuorateError
from quorate.services import OUTAGES, RETRY_S, handler_calls

log = logging.getLogger("quorate.celery")

# On a backend without counters, this task polls for the end of a chord's header, and publishes its body.
_CHORD_UNLOCK: Final = "celery.chord_unlock"
_PREPARED: Final = "_is_prepared_for_quorate"


class NotStarted(Reject):  # type: ignore[misc]
    """The function of a task has not begun, so its message returns to the queue even after an early acknowledgement."""


class TracerCall(NamedTuple):
    """The function that a pool calls in place of Celery's own. It is pickled for a child process."""

    target: Callable[..., Any]
    url: str
    key_prefix: str
    # See `Execution.task_name`.
    own_name: str
    assignment: Assignment
    is_current: bool
    # For a task that runs at most once.
    permit: StartPermit | None
    # In `start_requests.by_worker`.
    requests_number: int
    lease_s: float

    def __call__(self, task_name: str, task_id: str, request: dict[str, Any], *args: object, **options: object) -> Any:
        """Run the tracer, unless another worker may have got the message."""
        broker = broker_at(self.url, self.key_prefix)
        try:
            self._require_start(broker, request)
        except NotStarted:
            return _as_failure()
        _prepare_in_spawned_process(task_name)
        execution = Execution(broker, self.assignment, self.own_name, request, origin=self.assignment.message_key)
        try:
            with (
                crashes.counted_run(broker, self.assignment) as crash_count,
                excuses.witnessed(execution),
                executing(execution),
            ):
                execution.crash_count = crash_count
                outcome = self.target(task_name, task_id, request, *args, **options)
        except Exception as error:
            # The tracer could not even store a failure. Celery would acknowledge the task, and its chord would hang.
            if self.assignment.is_late and excuses.is_excused_outage(execution):
                log.warning("%s[%s] runs again, because its result is not stored: %r", task_name, task_id, error)
                return _as_failure_with(Reject(repr(error), requeue=True))
            if (reception := reception_of(request.get("properties"))) is not None:  # only prefork has a callback
                reception.end(Ending.DEAD_LETTER, f"{type(error).__name__}: {error}")
            raise
        if not execution.chord_error:
            return outcome
        log.error("%s[%s] becomes a dead letter: %s", task_name, task_id, execution.chord_error)
        return _as_failure_with(ChordError(execution.chord_error))

    def _require_start(self, broker: Broker, request: dict[str, Any]) -> None:
        reception = reception_of(request.get("properties"))  # a pool of threads keeps its tasks through a restart
        if not self.is_current or (reception is not None and reception.is_abandoned):
            raise NotStarted("the message was cancelled, or the worker has lost its lease", requeue=True)
        if self.permit is None:
            return
        requests = start_requests.by_worker.get(self.requests_number)
        answer = StartAnswer.UNKNOWN if requests is None else requests.ask(self.permit)
        if answer == StartAnswer.RECORDED:
            return
        if answer == StartAnswer.HELD:
            raise NotStarted("a move is switching its database", requeue=True)
        deadline = time.monotonic() + self.lease_s
        while True:
            try:
                broker.db._loop.run_direct(record_start(broker.db._inner, self.permit))
            except QuorateError as error:
                if not isinstance(error, (*OUTAGES, Fenced)):
                    log.exception("the cluster refuses the start of a task")
                if not isinstance(error, OUTAGES) or time.monotonic() >= deadline:
                    raise NotStarted(f"its start was not recorded: {error}", requeue=True) from error
                time.sleep(RETRY_S)
            else:
                return


def _as_failure() -> tuple[int, Any, float]:
    """Return the exception that is being handled, as a tracer does."""
    return 1, ExceptionInfo(internal=True), 0.0


def _as_failure_with(error: Exception) -> tuple[int, Any, float]:
    try:
        raise error
    except type(error):
        return _as_failure()


@contextlib.contextmanager
def executing(execution: Execution) -> Iterator[None]:
    """Make an execution the current one during a block."""
    token = current_execution.set(execution)
    try:
        yield
    finally:
        current_execution.reset(token)


def _prepare_in_spawned_process(task_name: str) -> None:
    """Do what a child inherits from fork(). A tracer keeps the function that it has found when it was built."""
    task = current_app.tasks.get(task_name)
    if task is not None and prepare_task(task):
        task.__trace__ = trace.build_tracer(task_name, task, app=task.app)


def prepare_task(task: Any) -> bool:
    """Wrap the function of a task, as Celery's own `autoretry_for` does. Return False if it was wrapped before.

    Celery has no signal between the end of that function and the publication of its callbacks.
    """
    if vars(task).get(_PREPARED):
        return False
    function = task.run
    caller: Callable[[Execution, Callable[[], Any]], Any] = _call_plainly
    if handler_calls.is_declared(function):
        caller = receipts.exactly_once_caller(task, function)
        task.acks_late = True
        task.reject_on_worker_lost = True
        task.retry_on_worker_lost = False  # the retry would be another message, which does not find the receipt
    elif task.name == _CHORD_UNLOCK:
        caller = _call_chord_unlock

    @functools.wraps(function)
    def run(*args: object, **options: object) -> Any:
        execution = current_execution.get()
        if execution is None or execution.phase != Phase.BEFORE or execution.task_name != task.name:
            return function(*args, **options)  # a direct or eager call
        execution.phase = Phase.FUNCTION
        ending = Phase.RAISED
        try:
            crashes.require_few_crashes(execution.crash_count)
            result = caller(execution, functools.partial(function, *args, **options))
        except Retry, Ignore:  # its successor is a new message, which is not checked
            execution.chord_error = chords.describe_lost_chord(execution, task)
            raise
        except Reject:  # no callback follows, so what its signals publish is not repeated by the next run
            execution.origin = secrets.token_hex(16)
            raise
        else:
            ending = Phase.RETURNED
            execution.chord_error = chords.describe_lost_chord(execution, task)
            return result
        finally:
            execution.phase = ending
            for framework in execution.broker.frameworks:
                execution.left_open += framework.open_transactions()

    wrappers = {
        "run": run,
        "on_replace": _as_replacing(task.on_replace),
        "signature_from_request": _as_retrying(task.signature_from_request),
    }
    vars(task).update({**wrappers, _PREPARED: True})
    return True


def _as_retrying(signature_from_request: Callable[..., Any]) -> Callable[..., Any]:
    """`Task.retry` makes its message with this method, and so do programs that retry without counting."""

    def call(*args: object, **options: object) -> Any:
        signature = signature_from_request(*args, **options)
        if (execution := current_execution.get()) is not None:
            execution.retry_ids.add(str(signature.id))
        return signature

    return call


def _as_replacing(on_replace: Callable[[Any], Any]) -> Callable[[Any], Any]:
    def call(signature: Any) -> Any:
        execution = current_execution.get()
        if execution is None or execution.phase != Phase.FUNCTION:
            return on_replace(signature)
        execution.phase = Phase.REPLACING
        try:
            return on_replace(signature)
        finally:
            execution.phase = Phase.FUNCTION

    return call


def _call_plainly(execution: Execution, call: Callable[[], Any]) -> Any:
    """Run a function. A task that is acknowledged late may run again, so an outage of PostgreSQL does not fail it."""
    token = handler_calls.undeclared_task.set(execution.task_name)
    try:
        return call()
    except TaskPredicate:
        raise
    except Exception as error:
        if execution.assignment.is_late and not excuses.is_over_time(error):
            for framework in execution.broker.frameworks:
                interruption = framework.interruption_of(error)
                # Only the main database must be writable. Another one may be a replica.
                source = framework.source_for(None) if interruption == excuses.Interruption.READ_ONLY else None
                if excuses.is_excused(execution, interruption, source):
                    raise Reject(f"it runs again, because of PostgreSQL: {error!r}", requeue=True) from error
        raise
    finally:
        handler_calls.undeclared_task.reset(token)


def _call_chord_unlock(execution: Execution, call: Callable[[], Any]) -> Any:
    """Treat the body of the chord as a follow-up, with the same key in all retries."""
    execution.origin = execution.request["id"]
    execution.phase = Phase.RETURNED
    return call()
