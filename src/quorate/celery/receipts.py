"""Runs a task with `exactly_once`. Its receipt has all that a later delivery needs to continue without its function.

Each message has one outcome, and the receipt decides which attempt has it. A retry is an outcome too: it gets a receipt
without rows, and only then is the next message published. Otherwise a repetition could succeed beside the retry.
"""

import contextlib
import logging
import secrets
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

import msgspec
from celery.exceptions import Ignore, Reject
from kombu import serialization
from kombu.exceptions import EncodeError

from quorate.celery.broker import Outgoing
from quorate.celery.excuses import Interruption, is_excused, is_over_time
from quorate.celery.executions import Execution
from quorate.client import Transaction
from quorate.services import attempts, handler_calls, tickets

log = logging.getLogger("quorate.celery")


class _Result(msgspec.Struct, array_like=True):
    content_type: str
    content_encoding: str
    data: bytes


class _Outcome(msgspec.Struct, tag_field="celery", tag=1):
    """The result in a receipt, in MessagePack. The tag is the number of the format."""

    # Random. The keys of the following messages are derived from it, so they are new if PostgreSQL loses this commit.
    attempt_id: str
    has_returned: bool
    # None if no serializer of the task accepts it.
    result: _Result | None
    successors: list[Outgoing]


_decode_outcome: Final = msgspec.msgpack.Decoder(_Outcome).decode


@dataclass
class _Work:
    """Stands for a job in a `WorkAttempt`. Its transaction only collects the functions of `on_commit`."""

    tx: Transaction


def _encode_result(task: Any, result: object) -> _Result | None:
    for serializer in (task.serializer, task.app.conf.result_serializer):
        with contextlib.suppress(EncodeError):
            content_type, content_encoding, data = serialization.dumps(result, serializer)
            return _Result(content_type, content_encoding, data.encode() if isinstance(data, str) else bytes(data))
    return None


def _decode_result(result: _Result | None) -> Any:
    if result is None:
        return None
    return serialization.loads(result.data, result.content_type, result.content_encoding, accept=[result.content_type])


class _Attempt:
    """One call of the function of a task."""

    def __init__(self, execution: Execution, task: Any, source: tickets.TicketSource) -> None:
        assignment = execution.assignment
        self._execution = execution
        self._task = task
        self._source = source
        self._id = secrets.token_hex(16)
        self._successors: list[Outgoing] = []
        self._result: Any = None
        self._work = _Work(execution.broker.db._inner.transaction())
        self._duty = tickets.Duty(
            key=assignment.message_key,
            owner=tickets.calls.JobOwner(assignment.queue, assignment.job_id),
            is_over=lambda: False,  # the receipt alone decides between attempts
            has_used_tx=lambda: not self._work.tx.is_empty,
            encode=msgspec.msgpack.encode,
            decode=_decode_outcome,
            is_first=assignment.is_first,
            ticket_schema=assignment.schema,
        )
        if assignment.source_index is not None:
            self._duty.ticket_source = tickets.registry.sources[assignment.source_index]

    def run(self, call_with_rows: Callable[..., Any], call: Callable[[], Any]) -> Any:
        execution = self._execution
        execution.origin = self._id
        execution.held_successors = self._successors
        try:
            outcome = self._commit(call_with_rows, call)
        except Exception as error:
            interruption = None if is_over_time(error) else self._duty.interruption
            if is_excused(execution, interruption, self._duty.interrupted_source):
                raise Reject(f"it runs again, because of PostgreSQL: {error!r}", requeue=True) from error
            if not self._successors:
                execution.origin = self._duty.key
                raise
            outcome = self._store(_Outcome(self._id, has_returned=False, result=None, successors=self._successors))
            if outcome is not None and outcome.attempt_id == self._id:
                self._continue_from(outcome)
                raise
        else:
            if not self._duty.is_done:  # the function has rolled its block back, or a decorator has skipped it
                outcome = self._store(outcome)
        finally:
            execution.held_successors = None
        if outcome is not None:
            self._continue_from(outcome)
        if outcome is None or not outcome.has_returned:
            raise Ignore("an earlier delivery has handled this message")
        return self._result if outcome.attempt_id == self._id else _decode_result(outcome.result)

    def _commit(self, call_with_rows: Callable[..., Any], call: Callable[[], Any]) -> Any:
        def make_outcome() -> _Outcome:
            self._result = call()
            result = _encode_result(self._task, self._result)
            return _Outcome(self._id, has_returned=True, result=result, successors=self._successors)

        attempt = attempts.WorkAttempt(self._execution.broker.db._loop.event_loop, self._work)
        with contextlib.ExitStack() as stack:
            stack.callback(attempts.latest.reset, attempts.latest.set(attempt))
            stack.callback(tickets.duties.latest.reset, tickets.duties.latest.set(self._duty))
            outcome = attempt.call(call_with_rows, make_outcome)
        for function in self._work.tx._after_commit:
            try:
                function()
            except Exception:
                log.exception("%r has failed after the commit", function)
        return outcome

    def _store(self, outcome: _Outcome) -> _Outcome | None:
        """Write a receipt without rows. Return the outcome of the attempt that was first; None if that has none."""
        duty = self._duty
        run = self._source.run_on_new_connection
        try:
            schema = duty.ticket_schema if self._source is duty.ticket_source else self._source.require_schema(run)
            insert = tickets.statements.qualify(tickets.statements.INSERT_RECEIPT, schema)
            if run(insert, duty.key, msgspec.json.encode(duty.owner).decode(), msgspec.msgpack.encode(outcome)):
                return outcome
            [[stored, _]] = run(tickets.statements.qualify(tickets.statements.CONFIRM_RECEIPT, schema), duty.key)
        except Exception as error:
            if is_excused(self._execution, Interruption.DISCONNECTED, self._source):
                raise Reject(f"it runs again, because its receipt is not written: {error!r}", requeue=True) from error
            raise
        return _decode_outcome(bytes(stored)) if stored else None

    def _continue_from(self, outcome: _Outcome) -> None:
        self._execution.origin = outcome.attempt_id
        for successor in outcome.successors:
            self._execution.broker.send_patiently(successor)


def exactly_once_caller(task: Any, function: Callable[..., Any]) -> Callable[[Execution, Callable[[], Any]], Any]:
    """Return what makes a call of a task's function for an execution."""
    call_with_rows = handler_calls.with_atomic_rows(function, lambda make_outcome: make_outcome())

    def run(execution: Execution, call: Callable[[], Any]) -> Any:
        source = handler_calls.declared_source(function)
        assert source is not None, "the worker has checked that at its start"
        return _Attempt(execution, task, source).run(call_with_rows, call)

    return run
