"""The one rule that finds out what PostgreSQL has done to a failed attempt. `interruptions.py` has its limits.

A lost connection alone proves no outage: the handler may have idled in its transaction for too long, and would do so in
each attempt. So the connections of our own are the witnesses. If the server has dropped them too, it was an outage.
"""

from quorate.services.running import OUTAGES
from quorate.services.tickets import statements
from quorate.services.tickets.gate import SourceGate
from quorate.services.tickets.interruptions import ExcuseLimits, Interruption
from quorate.services.tickets.sources import SourceError, TicketSource


async def find_cause(
    suspected: Interruption,
    source: TicketSource | None,
    witnesses: list[SourceGate],
    *,
    since: float,
    limits: ExcuseLimits,
) -> Interruption:
    """Ask our own connections whether a server has caused an interruption.

    Args:
        suspected: What the error of the handler shows.
        source: The database that the handler was writing to, if that is known. Any other one may be a replica.
        witnesses: The gates of the databases that may have failed.
        since: When the attempt began, by `time.monotonic`.
        limits: Those of the worker.
    """
    if suspected in (Interruption.CONFLICT, Interruption.OUTAGE, Interruption.FENCED) or not witnesses:
        return suspected
    if suspected == Interruption.UNREACHABLE and source is not None:
        return suspected
    for gate in witnesses:
        try:
            is_writable = await _is_writable(gate)
        except (SourceError, *OUTAGES):
            return limits.while_down
        if gate.source is source and not is_writable:
            return Interruption.UNREACHABLE
    if any(gate.source.failed_at >= since for gate in witnesses):
        return Interruption.OUTAGE
    # All are up, so the handler has tried to connect to something else.
    return Interruption.DISCONNECTED if suspected == Interruption.UNREACHABLE else suspected


async def _is_writable(gate: SourceGate) -> bool:
    if (binding := await gate.binding(0)) is not None:
        return binding.is_writable
    if gate.source.is_off_limits or not gate.source.is_postgresql:
        return True
    [[is_writable]] = await gate.link.fetch(statements.READ_WRITABLE)
    return bool(is_writable)
