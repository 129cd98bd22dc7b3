"""Ties a database to one cluster and name. A copy of it must neither offer its tickets nor judge the real jobs."""

import contextlib
import hashlib
from typing import NamedTuple

from quorate.base.common.ticket_reports import REPORT_PREFIX, UNDELIVERED_PREFIX
from quorate.client import Database
from quorate.kernel.errors import Denied
from quorate.kernel.processes import hooks
from quorate.services.scopes import project_of
from quorate.services.tickets import destinations, originals, statements
from quorate.services.tickets.calls import Destination
from quorate.services.tickets.links import LimitedLink
from quorate.services.tickets.marks import SOURCE_ID_LENGTH
from quorate.services.tickets.schemas import SchemaLink
from quorate.services.tickets.sources import SourceError, SourceLink, TicketSource, known_cluster_id, registry


class TicketHome(NamedTuple):
    """Where a database is used. All is empty before its first use."""

    cluster: str
    name: str
    database: str

    def __str__(self) -> str:
        return f"cluster {self.cluster}, name {self.name!r}, database {self.database!r}"


class SourceBinding(NamedTuple):
    """The stored home of the tables in one schema, and the one that this process gives them."""

    # The label of a job names it. It is usually unique, but a copy on another server has that of its original.
    source_id: str
    stored: TicketHome
    actual: TicketHome
    # False for a replica, which may lack the latest tickets.
    is_writable: bool
    schema: str
    # It differs from `source_id` until the first use.
    stored_id: str
    # Whether another server has its original.
    is_restored_dump: bool = False

    @property
    def is_copy(self) -> bool:
        """Whether this process has the URL of another deployment, and a copy of its database."""
        has_same_url = (self.stored.cluster, self.stored.name) == (self.actual.cluster, self.actual.name)
        return self.is_restored_dump or (has_same_url and self.stored.database != self.actual.database)

    @property
    def report_key(self) -> bytes:
        """The key in the cluster that names its oldest waiting ticket."""
        key = REPORT_PREFIX + f"{self.actual.database}/{self.stored_id}".encode()
        return key + b"/copy" if self.is_restored_dump else key

    @property
    def undelivered_key(self) -> bytes:
        """The key in the cluster with the number of its failed starts and signals."""
        return UNDELIVERED_PREFIX + f"{self.actual.database}/{self.source_id}".encode()

    def refusal(self, source: TicketSource) -> str:
        """Return why the tickets must not be used; empty if they may."""
        if not self.is_writable:
            return f"{source.title} is read-only"
        if not self.stored.cluster:
            return f"{source.title} is not bound to a cluster yet"
        if self.is_restored_dump:
            return (
                f"{source.title} is a copy of a database that another server has for this cluster and name; give it "
                f"its own name in the URL of the cluster. If it replaces that database, run `{source.adopt_command}`"
            )
        if self.stored == self.actual:
            return ""
        return (
            f"the tickets of {source.title} belong to ({self.stored}), but it is used with ({self.actual}); "
            f"if its open tickets should run here, adopt it with `{source.adopt_command}`"
        )


class _Tables(NamedTuple):
    schema: str
    is_writable: bool
    # None for tables that have moved into Quorate.
    database: str | None


async def cluster_id_of(db: Database, expected: str = "") -> str:
    """Return the id of a cluster. An embedded store has "0", as a cluster that was founded before format 4.

    A client that knows another id than `expected` asks again, because it may not have noticed a restore yet.
    """
    if not (known := known_cluster_id(db)) or expected not in ("", known):
        with contextlib.suppress(Denied):  # the greeting has the id
            await db.executor.admin([b"STATUS"])
    return known_cluster_id(db)


async def find_tables(source: TicketSource, link: SourceLink, schema: str | None = None) -> _Tables | None:
    """Return the tables in a schema, by default that of the source; None if it has none."""
    if not source.is_postgresql:
        [[has_tables, _]] = await link.fetch(statements.PROBE_MOVED)
        return _Tables("", is_writable=True, database=None) if has_tables else None
    if schema is None and source.schema is None:
        [[located, _, _]] = await link.fetch(statements.LOCATE)
        source.schema = source.schema or located  # another thread may have been first
    chosen = schema or source.schema
    if chosen is None:
        return None
    [[has_tables, is_writable, database, has_fence]] = await link.fetch(statements.PROBE, chosen)
    if has_tables:
        source.is_in_move |= has_fence
        return _Tables(chosen, is_writable, database)
    if chosen == source.schema:
        source.schema = None
    return None


async def read_binding(
    source: TicketSource, link: SourceLink, db: Database, schema: str | None = None, *, renews: bool = False
) -> SourceBinding | None:
    """Return the binding in a schema, by default that of the source; None if it has no tickets.

    With `renews`, as the relay does regularly, also tell the cluster that a known original is still in use.
    """
    if source.is_off_limits or (tables := await find_tables(source, link, schema)) is None:
        return None
    rows = await link.fetch(statements.READ_BINDING, schema=tables.schema)
    if not rows and tables.is_writable and source.is_postgresql:
        await link.fetch(statements.CREATE_BINDING, schema=tables.schema)
        rows = await link.fetch(statements.READ_BINDING, schema=tables.schema)
    if not rows:
        return None
    stored_id, *home = rows[0]
    stored = TicketHome(*home)
    actual = TicketHome(await cluster_id_of(db, stored.cluster), source.name, tables.database or stored.database)
    source_id = stored_id if stored.cluster else _derived_id(stored_id, actual.database, tables.schema)
    found = SourceBinding(source_id, stored, actual, tables.is_writable, tables.schema, stored_id)
    server = await _server_of(source, link, db, found)
    if server is None or (server.system == source.original_system and not renews):
        return found
    is_copy = await _record_of(source, db, found).is_copy(server)
    source.original_system = "" if is_copy else server.system
    return found._replace(is_restored_dump=is_copy)


async def _server_of(
    source: TicketSource, link: SourceLink, db: Database, found: SourceBinding
) -> originals.Server | None:
    """Return None unless the server could be mistaken for another one. No simulated one can."""
    is_bound = found.is_writable and found.stored == found.actual and found.schema == source.schema
    if not (is_bound and source.is_postgresql) or hooks.redirect(project_of(db).cluster):
        return None
    return await originals.read_server(link, found.schema, source.address)


def _record_of(source: TicketSource, db: Database, found: SourceBinding) -> originals.OriginalRecord:
    """Shards may have the same binding, so the name that the settings give the database counts too."""
    return originals.OriginalRecord(db, f"{found.actual.name}/{found.actual.database}/{found.stored_id}/{source.title}")


async def bind(
    source: TicketSource, link: SourceLink, db: Database, *, adopts: bool = False, schema: str | None = None
) -> SourceBinding | None:
    """Like `read_binding`, but first store the home of a database that has none, or that is adopted."""
    found = await _bind_home(source, link, db, schema, adopts=adopts)
    if (
        found is not None
        and found.is_restored_dump
        and adopts
        and (server := await _server_of(source, link, db, found))
    ):
        await _record_of(source, db, found).adopt(server)
        return found._replace(is_restored_dump=False)
    return found


async def _bind_home(
    source: TicketSource, link: SourceLink, db: Database, schema: str | None, *, adopts: bool
) -> SourceBinding | None:
    found = await read_binding(source, link, db, schema, renews=True)
    if found is None or not found.is_writable or found.stored == found.actual:
        return found
    tables = SchemaLink(link, found.schema)
    if not found.stored.cluster:
        await tables.fetch(statements.BIND, found.source_id, *found.actual, "")
    elif adopts or source.may_adopt(found.stored.name):
        await _adopt(source, tables, db, found)
    else:
        return found
    with contextlib.suppress(Denied):  # the id in its key may have changed
        await db.delete(found.report_key)
    found = await read_binding(source, link, db, schema)
    if found is not None and not found.stored.cluster:
        raise SourceError(f"{source.title} was emptied while it was being bound")
    return found


def _derived_id(source_id: str, database: str, schema: str) -> str:
    """Return an id that differs among the copies of one template, and is the same after a restore of one of them."""
    return hashlib.blake2b(f"{source_id}\0{database}\0{schema}".encode()).hexdigest()[:SOURCE_ID_LENGTH]


async def _adopt(source: TicketSource, tables: SchemaLink, db: Database, found: SourceBinding) -> None:
    """Change the home. The binding changes last, so an adoption that is interrupted can be repeated.

    A database that takes the place of another one keeps its id, because jobs name it. A shard that was copied from a
    database which is still in use gets its own, and leaves the tickets that it has inherited to that original.
    """
    has_original = await _leave_tickets_to_original(source, tables, db, found)
    former = Destination(found.stored.name, found.stored.cluster, "")
    own = source.destination(db)
    async for page in destinations.unoffered_pages(tables):
        await destinations.readdress(tables, page, own, lambda recorded: destinations.is_for(recorded, former))
    await tables.fetch(statements.REOPEN_REFUSED)
    await tables.fetch(statements.MAKE_DUE)
    source_id = found.source_id
    if has_original:
        source_id = _derived_id(source_id, found.actual.database, found.schema)
    await tables.fetch(statements.BIND, source_id, *found.actual, found.stored.cluster)


async def _leave_tickets_to_original(
    source: TicketSource, tables: SchemaLink, db: Database, found: SourceBinding
) -> bool:
    """Remove the tickets that the original of a copy also has, or has finished. Return whether there is an original."""
    for other in registry.sources:
        if other is source or not other.is_postgresql:
            continue
        async with contextlib.AsyncExitStack() as stack:
            link = LimitedLink(other)
            stack.push_async_callback(link.close)
            try:
                original = await read_binding(other, link, db)
            except SourceError:  # if that was the original, workers still find each ticket; see `search.py`
                continue
            if original is None or original.refusal(other):
                continue
            if (original.source_id, original.stored) != (found.source_id, found.stored):
                continue
            last_id = ""
            while page := await tables.fetch(statements.READ_CALLS_AFTER, last_id):
                ticket_ids = [row[0] for row in page]
                last_id = ticket_ids[-1]
                rows = await link.fetch(statements.LOOK_UP, ticket_ids, ticket_ids, schema=original.schema)
                await tables.fetch(statements.WITHDRAW, [row[0] for row in rows])
            return True
    return False
