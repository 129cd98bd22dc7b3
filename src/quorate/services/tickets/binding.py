"""Ties a database to one cluster and name. A copy of it must neither offer its tickets nor judge the real jobs."""

import contextlib
from typing import NamedTuple

from quorate.client import Database, RemoteExecutor
from quorate.kernel.errors import Denied
from quorate.services.tickets import statements
from quorate.services.tickets.sources import SourceError, SourceLink, TicketSource


class TicketHome(NamedTuple):
    """Where a database is used. All is empty before its first use."""

    cluster: str
    name: str
    database: str

    def __str__(self) -> str:
        return f"cluster {self.cluster}, name {self.name!r}, database {self.database!r}"


class SourceBinding(NamedTuple):
    """The stored home of a database, and the one that this process gives it."""

    # Random, and the same in all copies. The label of a job names it.
    source_id: str
    stored: TicketHome
    actual: TicketHome
    # False for a replica, which may lack the latest tickets.
    is_writable: bool

    def refusal(self, source: TicketSource) -> str:
        """Return why the tickets must not be used; empty if they may."""
        if not self.is_writable:
            return f"{source.title} is read-only"
        if not self.stored.cluster:
            return f"{source.title} is not bound to a cluster yet"
        if self.stored == self.actual:
            return ""
        return (
            f"the tickets of {source.title} belong to ({self.stored}), but it is used with ({self.actual}); "
            f"if its open tickets should run here, adopt it with `{source.adopt_command}`"
        )


async def cluster_id_of(db: Database) -> str:
    """Return the id of a cluster. An embedded store has "0", as a cluster that was founded before format 4."""
    if not isinstance(db.executor, RemoteExecutor):
        return "0"
    if not db.executor._identity._id:
        with contextlib.suppress(Denied):  # the greeting has the id
            await db.executor.admin([b"STATUS"])
    return db.executor._identity._id.decode()


async def read_binding(source: TicketSource, link: SourceLink, db: Database) -> SourceBinding | None:
    """Return the binding of a database; None if it has no tickets."""
    if source.is_off_limits:
        return None
    [[has_tables, is_writable]] = await link.fetch(statements.PROBE if source.is_postgresql else statements.PROBE_MOVED)
    if not has_tables:
        return None
    rows = await link.fetch(statements.READ_BINDING)
    if not rows and is_writable and source.is_postgresql:
        await link.fetch(statements.CREATE_BINDING)
        rows = await link.fetch(statements.READ_BINDING)
    if not rows:
        return None
    source_id, cluster, name, database = rows[0]
    stored = TicketHome(cluster, name, database)
    if source.is_postgresql:
        [[database]] = await link.fetch(statements.READ_DATABASE)
    return SourceBinding(source_id, stored, TicketHome(await cluster_id_of(db), source.name, database), is_writable)


async def bind(source: TicketSource, link: SourceLink, db: Database, *, adopts: bool = False) -> SourceBinding | None:
    """Like `read_binding`, but first store the home of a database that has none, or that is adopted."""
    found = await read_binding(source, link, db)
    if found is None or not found.is_writable or found.stored == found.actual:
        return found
    if found.stored.cluster:
        if not (adopts or source.may_adopt(found.stored.name)):
            return found
        await link.fetch(statements.MAKE_DUE)
    await link.fetch(statements.BIND, *found.actual, found.stored.cluster)
    found = await read_binding(source, link, db)
    if found is not None and not found.stored.cluster:
        raise SourceError(f"{source.title} was emptied while it was being bound")
    return found
