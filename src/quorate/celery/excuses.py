"""Decides whether PostgreSQL has caused the failure of a task, so that its message should return to the queue."""

from typing import Final

from celery.exceptions import SoftTimeLimitExceeded

from quorate.celery.executions import Execution
from quorate.services import tickets

Interruption: Final = tickets.Interruption
_of_process: Final = tickets.interruptions.Excuses()


def is_excused(
    execution: Execution, interruption: tickets.Interruption | None, source: tickets.TicketSource | None
) -> bool:
    """Record an interruption, and return whether the task runs again."""
    if interruption is None:
        return False
    if interruption != Interruption.CONFLICT:
        suspects = [source] if source else [other for other in tickets.registry.sources if not other.is_mirror]
        if any(_is_down(suspect, needs_writes=suspect is source) for suspect in suspects if suspect.is_postgresql):
            interruption = Interruption.UNREACHABLE
        elif interruption in (Interruption.UNREACHABLE, Interruption.READ_ONLY):
            # It is back, or the task has connected to something else, such as the primary before a failover.
            interruption = Interruption.DISCONNECTED
    return _grant(execution, interruption, source)


def is_excused_outage(execution: Execution) -> bool:
    """Like `is_excused`, for an outage of the result backend."""
    return _grant(execution, Interruption.OUTAGE, None)


def is_over_time(error: BaseException | None) -> bool:
    """Return whether an error is or follows the soft time limit. During a query, that also breaks the connection."""
    while error is not None:
        if isinstance(error, SoftTimeLimitExceeded):
            return True
        error = error.__context__
    return False


def _grant(execution: Execution, interruption: tickets.Interruption, source: tickets.TicketSource | None) -> bool:
    broker = execution.broker
    key = execution.assignment.message_key
    return broker.run(_of_process.grant(broker.db._inner, broker.key(""), key, interruption, source))


def _is_down(source: tickets.TicketSource, *, needs_writes: bool) -> bool:
    try:
        [[is_writable]] = source.run_on_new_connection(tickets.statements.READ_WRITABLE)
    except Exception:  # noqa: BLE001  (of any driver)
        return True
    return needs_writes and not is_writable
