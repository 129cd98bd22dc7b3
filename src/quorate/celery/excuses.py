"""Decides whether PostgreSQL has caused the failure of a task, so that its message should return to the queue.

The rule is that of Quorate's own workers; see `tickets/outages.py`. It needs a connection of our own that is older than
the failure. A child of the pool opens that only for a task that is delivered again, so that most tasks need none.
"""

import contextlib
import time
from collections.abc import Iterator
from typing import Final

from celery.exceptions import SoftTimeLimitExceeded

from quorate.celery.executions import Execution
from quorate.services import tickets

Interruption: Final = tickets.Interruption
_LIMITS: Final = tickets.interruptions.ExcuseLimits(
    # A child keeps its connections from task to task, so one may still lead to the primary before a failover.
    free_counts={**tickets.interruptions.LIMITS.free_counts, Interruption.READ_ONLY: 2},
    # Any child may get the next run, which therefore does not wait for the end of the outage.
    while_down=Interruption.UNREACHABLE,
)
_of_process: Final = tickets.interruptions.Excuses(_LIMITS)


@contextlib.contextmanager
def witnessed(execution: Execution) -> Iterator[None]:
    """Keep connections of our own open during the run of a task that may have been interrupted before."""
    try:
        if execution.assignment.is_late and not execution.assignment.is_first:
            execution.broker.run(_greet(_witnesses_for(execution, None)))
            execution.begun_at = time.monotonic()
        yield
    finally:
        _dismiss_witnesses(execution)


def is_excused(
    execution: Execution, interruption: tickets.Interruption | None, source: tickets.TicketSource | None
) -> bool:
    """Record an interruption, and return whether the task runs again."""
    if interruption is None:
        return False
    broker = execution.broker
    db = broker.db._inner
    prefix = broker.key("")
    earlier = list(execution.witnesses.values())
    witnesses = _witnesses_for(execution, source)

    async def judge(suspected: tickets.Interruption) -> bool:
        await _greet(earlier)  # the loss of an old connection is not a server that is down now
        cause = await tickets.outages.find_cause(suspected, source, witnesses, since=execution.begun_at, limits=_LIMITS)
        return await _of_process.grant(db, prefix, execution.assignment.message_key, cause, source)

    try:
        return broker.run(judge(interruption))
    finally:
        _dismiss_witnesses(execution)


def is_excused_outage(execution: Execution) -> bool:
    """Like `is_excused`, for an outage of the result backend."""
    return is_excused(execution, Interruption.OUTAGE, None)


def is_over_time(error: BaseException | None) -> bool:
    """Return whether an error is or follows the soft time limit. During a query, that also breaks the connection."""
    while error is not None:
        if isinstance(error, SoftTimeLimitExceeded):
            return True
        error = error.__context__
    return False


def _witnesses_for(execution: Execution, source: tickets.TicketSource | None) -> list[tickets.gate.SourceGate]:
    """Return the gate of a database, or those of all primaries. They connect at their first use."""
    suspects = [source] if source else [other for other in tickets.registry.sources if not other.is_mirror]
    suspects = [suspect for suspect in suspects if suspect.is_postgresql and not suspect.is_off_limits]
    for suspect in suspects:
        if suspect not in execution.witnesses:
            link = tickets.links.LimitedLink(suspect)
            execution.witnesses[suspect] = tickets.gate.SourceGate(execution.broker.db._inner, suspect, link, None)
    return [execution.witnesses[suspect] for suspect in suspects]


async def _greet(witnesses: list[tickets.gate.SourceGate]) -> None:
    """Use some connections. One that fails notes the time in its source, and connects again at its next use."""
    for gate in witnesses:
        with contextlib.suppress(tickets.SourceError):
            await gate.link.fetch(tickets.statements.READ_WRITABLE)


def _dismiss_witnesses(execution: Execution) -> None:
    while execution.witnesses:
        _, gate = execution.witnesses.popitem()
        execution.broker.run(gate.link.close())
