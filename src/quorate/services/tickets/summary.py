"""What `quorate cluster tickets`, `manage.py quorate_tickets` and Django's admin show and do."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple, TypeVar

from quorate.client import Database
from quorate.kernel.errors import Denied
from quorate.services.tickets import destinations, statements
from quorate.services.tickets.binding import SourceBinding, TicketHome, bind, find_tables, read_binding
from quorate.services.tickets.calls import Destination
from quorate.services.tickets.links import LimitedLink, PatientLink
from quorate.services.tickets.schemas import SchemaLink, ask_schemas, other_schemas
from quorate.services.tickets.sources import SourceError, SourceLink, TicketSource

T = TypeVar("T")

_REPORT_TTL_S: Final = 86_400


class TicketCounts(NamedTuple):
    """The tickets that the cluster has not taken."""

    waiting_count: int
    oldest_age_s: float | None
    refused_count: int
    # Of one that waits; empty if none has an error.
    error: str


def count_tickets(source: TicketSource) -> TicketCounts | None:
    """Return None for a replica, or a database without tickets. This needs no cluster, and has a time limit."""

    async def count(link: SourceLink, _db: Database) -> TicketCounts | None:
        tables = await find_tables(source, link)
        if tables is None or not tables.is_writable:
            return None
        [row] = await link.fetch(statements.COUNT_WAITING, schema=tables.schema)
        return TicketCounts(*row)

    return _run(source, LimitedLink, count)


def summarize(
    source: TicketSource,
    write: Callable[[str], object],
    *,
    adopts: bool,
    runs_refused: bool = False,
    discards: bool = False,
) -> None:
    """Write the numbers of tickets, the latest errors and the binding. Raise SourceError if the database is refused.

    Args:
        source: The database.
        write: Gets each line.
        adopts: Bind it to the cluster and the name of this process.
        runs_refused: Also run the tickets that other deployments have written.
        discards: End the starts and signals that have failed.
    """

    async def work(link: SourceLink, db: Database) -> None:
        await _write_tickets(source, link, write)  # first, because it works while the cluster is down
        before = await read_binding(source, link, db)
        binding = await bind(source, link, db, adopts=True) if adopts else before
        if source.is_postgresql:
            await _visit_other_schemas(source, link, db, write, former=before if adopts else None)
        if binding is None:
            raise SourceError(f"{source.title} has no tables for tickets; {source.tables_remedy}")
        write(f"{source.title}: {binding.stored if binding.stored.cluster else 'not used yet'}")
        if (binding.stored.cluster or adopts) and (refusal := binding.refusal(source)):
            raise SourceError(refusal)
        if runs_refused:
            await _take_refused(SchemaLink(link, binding.schema), source.destination(db))
        if discards:
            tables = SchemaLink(link, binding.schema)
            write(f"discarded starts and signals: {len(await tables.fetch(statements.DISCARD_UNDELIVERED)):,}")
            await report_undelivered(tables, db, binding.undelivered_key)

    _run(source, PatientLink, work)


def _run(
    source: TicketSource,
    connect: Callable[[TicketSource], SourceLink],
    work: Callable[[SourceLink, Database], Awaitable[T]],
) -> T:
    db, loop = source.cluster()

    async def connected() -> T:
        link = connect(source)
        try:
            return await work(link, db)
        finally:
            await link.close()

    return asyncio.run_coroutine_threadsafe(connected(), loop).result()


async def _write_tickets(source: TicketSource, link: SourceLink, write: Callable[[str], object]) -> None:
    tables = await find_tables(source, link)
    if tables is None:
        return
    states = await link.fetch(statements.COUNT_STATES, schema=tables.schema)
    write(f"tickets in {source.title}: {sum(count for _, count, _ in states):,}")
    for state, count, age_s in states:
        write(f"{count:,} {state}, the oldest made {age_s:,.0f} s ago")
    for ticket_id, state, error in await link.fetch(statements.READ_ERRORS, schema=tables.schema):
        write(f"{ticket_id} ({state}): {error}")


async def _visit_other_schemas(
    source: TicketSource,
    link: SourceLink,
    db: Database,
    write: Callable[[str], object],
    *,
    former: SourceBinding | None,
) -> None:
    """Show the open tickets in other schemas. With a former binding, adopt those that no other deployment has."""
    schemas = await other_schemas(link, source.schema)
    counts = await ask_schemas(link, schemas, statements.COUNT_OPEN)
    bindings = await ask_schemas(link, schemas, statements.READ_BINDING)
    for schema, (_, *stored) in bindings.items():
        home = TicketHome(*stored)
        [count] = counts[schema]
        is_stranded = count > 0 and not home.cluster
        is_shared = former is not None and bool(home.cluster) and home == former.stored
        if former is not None and (is_stranded or is_shared):
            adopted = await bind(source, link, db, adopts=True, schema=schema)
            home = home if adopted is None else adopted.stored
        if count:
            note = str(home) if home.cluster else f"no process offers them; to run them: `{source.adopt_command}`"
            write(f"{count:,} open in the schema {schema!r}: {note}")


async def _take_refused(tables: SchemaLink, own: Destination) -> None:
    async for page in destinations.unoffered_pages(tables):
        await destinations.readdress(tables, page, own, own.__ne__)
    await tables.fetch(statements.REOPEN_REFUSED)


async def report_undelivered(link: SchemaLink, db: Database, key: bytes) -> None:
    """Tell the cluster how many failed starts and signals wait for a person, for its status."""
    [[count]] = await link.fetch(statements.COUNT_UNDELIVERED)
    with contextlib.suppress(Denied):  # tickets need no permission beyond those for their queues
        if count:
            await db.put(key, count, ttl=_REPORT_TTL_S)
        elif await db.get(key) is not None:
            await db.delete(key)
