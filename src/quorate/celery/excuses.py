"""Decides whether PostgreSQL has caused the failure of a task, so that its message should return to the queue.

Each process limits how often it repeats a message. That limit alone would never be reached in a pool that replaces its
children, as with `max_tasks_per_child`. So the cluster counts too, for all processes together.
"""

import math
from typing import Final

from celery.exceptions import SoftTimeLimitExceeded

from quorate.celery import counters
from quorate.celery.executions import Execution
from quorate.services import tickets

Interruption: Final = tickets.Interruption
# All processes together repeat a message as often as this many would alone.
_PROCESS_COUNT: Final = 4
_KEEP_S: Final = 86_400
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
    message_key = execution.assignment.message_key
    if not _of_process.grant(message_key, interruption, source):
        return False
    free_count = tickets.interruptions.FREE_COUNTS[interruption]
    if free_count == math.inf:
        return True
    counter = f"excuses:{interruption.name.lower()}:{message_key}"
    return counters.increment(execution.broker, counter, keep_s=_KEEP_S) <= _PROCESS_COUNT * free_count


def _is_down(source: tickets.TicketSource, *, needs_writes: bool) -> bool:
    try:
        [[is_writable]] = source.run_on_new_connection(tickets.statements.READ_WRITABLE)
    except Exception:  # noqa: BLE001  (of any driver)
        return True
    return needs_writes and not is_writable
