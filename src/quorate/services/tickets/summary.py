"""What `quorate cluster tickets` and `manage.py quorate_tickets` do."""

import asyncio
from collections.abc import Callable

from quorate.client import Database
from quorate.services.tickets import statements
from quorate.services.tickets.binding import bind, read_binding
from quorate.services.tickets.sources import SourceError, SourceLink, TicketSource


def summarize(source: TicketSource, write: Callable[[str], object], *, adopts: bool) -> None:
    """Write the numbers of tickets, the latest errors and the binding. Raise SourceError if the database is refused."""
    db, loop = source.cluster()
    asyncio.run_coroutine_threadsafe(_summarize(source, db, write, adopts=adopts), loop).result()


async def _summarize(source: TicketSource, db: Database, write: Callable[[str], object], *, adopts: bool) -> None:
    link = source.new_link()
    try:
        await _write_tickets(source, link, write)  # first, because it works while the cluster is down
        binding = await (bind(source, link, db, adopts=True) if adopts else read_binding(source, link, db))
        if binding is None:
            raise SourceError(f"{source.title} has no tables for tickets; run its migrations")
        write(f"{source.title}: {binding.stored if binding.stored.cluster else 'not used yet'}")
        if binding.stored.cluster and (refusal := binding.refusal(source)):
            raise SourceError(refusal)
    finally:
        await link.close()


async def _write_tickets(source: TicketSource, link: SourceLink, write: Callable[[str], object]) -> None:
    [[has_tables, _]] = await link.fetch(statements.PROBE if source.is_postgresql else statements.PROBE_MOVED)
    if not has_tables:
        return
    states = await link.fetch(statements.COUNT_STATES)
    write(f"tickets in {source.title}: {sum(count for _, count, _ in states):,}")
    for state, count, age_s in states:
        write(f"{count:,} {state}, the oldest made {age_s:,.0f} s ago")
    for ticket_id, state, error in await link.fetch(statements.READ_ERRORS):
        write(f"{ticket_id} ({state}): {error}")
