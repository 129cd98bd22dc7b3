"""Decides how the message of a task reaches the cluster."""

import contextlib
import contextvars
import functools
import sys
from collections.abc import Iterator
from typing import Final

from quorate.celery import waits
from quorate.celery.broker import Broker, OpenTransaction, Outgoing
from quorate.celery.executions import Execution, current_execution
from quorate.celery.own_tickets import write_own_ticket
from quorate.kernel.errors import UsageError
from quorate.services import tickets

_is_immediate: Final = contextvars.ContextVar("publish_now", default=False)
_choice: Final[contextvars.ContextVar[object]] = contextvars.ContextVar("commit_with", default=None)
_SEVERAL: Final = (
    "several transactions are open, and a task can commit with only one; publish it in "
    "`with quorate.celery.commit_with(session)`"
)


@contextlib.contextmanager
def publish_now() -> Iterator[None]:
    """Publish the tasks of a block at once, so that they run even if the open transaction rolls back."""
    token = _is_immediate.set(True)
    try:
        yield
    finally:
        _is_immediate.reset(token)


@contextlib.contextmanager
def commit_with(alias: object) -> Iterator[None]:
    """Make the tasks of a block follow one transaction.

    Args:
        alias: That of a database of Django; or a session or connection of SQLAlchemy, also an asynchronous one.
    """
    token = _choice.set(alias)
    try:
        yield
    finally:
        _choice.reset(token)


def publish_task(broker: Broker, outgoing: Outgoing, *, is_ticket_required: bool | None = None) -> None:
    """Publish a task: with the open transaction, or else now."""
    if (collected := tickets.collected_tickets.get()) is not None:  # the fallback of a commit hook
        collected.append(_ticket_of(broker, outgoing))
        return
    if (hold := tickets.hold_for(outgoing.message.task)) is not None:
        hold.take_over(_ticket_of(broker, outgoing.with_exact_key(hold.ticket_ids[0])))
        return
    execution = current_execution.get()
    if execution is not None and execution.is_successor(outgoing):
        successor = execution.with_derived_key(outgoing)
        if execution.held_successors is None:
            broker.send_patiently(successor)
        else:
            execution.held_successors.append(successor)
        return
    if outgoing.channel and outgoing.retry_count:  # a broadcast has no execution, but its retry is a successor too
        broker.send_patiently(outgoing)
        return
    if not _is_immediate.get():
        for framework in broker.frameworks:
            framework.report_if_in_hook(outgoing.message.task)
    if (transaction := _find_transaction(broker, execution, is_required=is_ticket_required)) is not None:
        send = functools.partial(broker.send, outgoing)
        is_pending = transaction.add(_ticket_of(broker, outgoing), send, is_required=is_ticket_required)
        waits.note_pending(outgoing.message.id, is_pending)
        _report_if_dropped(transaction, outgoing.message.task)
    elif execution is not None and execution.has_function_ended:
        broker.send_patiently(execution.with_derived_key(outgoing))
    elif is_ticket_required and not (broker.frameworks or _is_immediate.get()):
        raise UsageError(
            "require_tickets is set, but this process sees no transactions; call django.setup() or "
            "quorate.celery.use_sqlalchemy() before it publishes"
        )
    elif outgoing.channel or not _commit_alone(broker, outgoing):
        send_now = broker.send if execution is None else broker.send_patiently
        send_now(outgoing)


def _report_if_dropped(transaction: OpenTransaction, task_name: str) -> None:
    """Log a rollback that the program may not expect to drop its task, which on Redis would run.

    That is the one of `except: alert.delay(); raise`, and that of a session which is only closed.
    """
    trace = sys.exc_info()[2]
    if trace is not None:
        place = f"{trace.tb_frame.f_code.co_filename}:{trace.tb_frame.f_lineno}"
        text = (
            f"{place}: the task {task_name} was published while an exception was handled, and a rollback has dropped "
            "it; if it must run anyway, publish it in `with quorate.celery.publish_now()`"
        )
        transaction.on_rollback(functools.partial(tickets.warn_once, text))
    elif transaction.is_implicit:
        transaction.on_rollback(functools.partial(_report_missing_commit, task_name))


def _report_missing_commit(task_name: str) -> None:
    if sys.exception() is None:
        tickets.warn_once(
            f"the task {task_name} was dropped, because its session had changes or locks, and has ended without a "
            "commit. If it must run, commit that session, or publish it in `with quorate.celery.publish_now()`"
        )


def _ticket_of(broker: Broker, outgoing: Outgoing) -> tickets.NewTicket:
    """Return a ticket whose delay does not depend on the time of its insert."""
    return broker.ticket_of(outgoing)._replace(due_at=outgoing.due_at)


def _find_transaction(
    broker: Broker, execution: Execution | None, *, is_required: bool | None
) -> OpenTransaction | None:
    if _is_immediate.get():
        return None
    ignored = [] if execution is None else execution.left_open
    choice = _choice.get()
    frameworks = broker.frameworks
    if not (isinstance(choice, str | None) or any(framework.can_follow(choice) for framework in frameworks)):
        raise UsageError(f"commit_with needs an alias, or a session for an engine of use_sqlalchemy, got {choice!r}")
    found = [one for framework in frameworks for one in framework.find_transactions(choice, ignored)]
    if len(found) > 1:
        if is_required is not False:
            raise UsageError(_SEVERAL)
        tickets.warn_once(_SEVERAL)
    return found[0] if found else None


def _commit_alone(broker: Broker, outgoing: Outgoing) -> bool:
    """Write a ticket if there is a database, so that the caller does not depend on the cluster."""
    alias = choice if isinstance(choice := _choice.get(), str) else None
    for framework in broker.frameworks:
        if (source := framework.source_for(alias)) is not None:
            ticket = _ticket_of(broker, outgoing)
            return framework.commit_alone(ticket, alias) or write_own_ticket(broker, source, ticket)
    return False
