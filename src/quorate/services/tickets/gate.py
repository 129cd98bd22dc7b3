"""How the workers of one client look at the tables of a database. Handlers that run together share statements."""

import asyncio
import math
from collections import defaultdict
from collections.abc import Awaitable, Callable
from typing import Final

from quorate.client import Database
from quorate.services.running import RETRY_S
from quorate.services.tickets import statements
from quorate.services.tickets.binding import SourceBinding, read_binding
from quorate.services.tickets.sources import Rows, SourceError, SourceLink, TicketSource

# For this time after a failure, callers get the same error. Otherwise each would wait in turn for a silent server.
_FAILURE_KEEP_S: Final = 0.4
# The least time between two statements for work that holds no place while it waits. Only an acknowledgement waits for
# a receipt, and nothing for a removal.
_CLOSE_GAP_S: Final = 0.05
_REMOVAL_GAP_S: Final = 0.5


class _SharedStatement:
    """Runs a statement for the keys of all callers that have come since its last run began."""

    def __init__(self, db: Database, run: Callable[[list[str]], Awaitable[Rows]], *, gap_s: float = 0) -> None:
        self._db = db
        self._gap_s = gap_s
        self._begun_at = -math.inf
        self._run = run
        self._turn = asyncio.Lock()
        self._keys: list[str] = []
        self._next: asyncio.Task[dict[str, Rows] | SourceError] | None = None

    async def rows_of(self, key: str) -> Rows:
        self._keys.append(key)
        if self._next is None:
            self._next = self._db.spawn(self._run_next(), "look at tickets")
        rows = await asyncio.shield(self._next)
        if isinstance(rows, SourceError):
            raise rows
        return rows.get(key, ())

    async def _run_next(self) -> dict[str, Rows] | SourceError:
        async with self._turn:
            if self._gap_s:
                now = asyncio.get_running_loop().time
                await asyncio.sleep(max(0, self._begun_at + self._gap_s - now()))
                self._begun_at = now()
            keys = self._keys
            self._keys = []
            self._next = None
            try:
                rows = await self._run(keys)
            except SourceError as error:  # as a result, because all callers may have been cancelled
                return error
        by_key = defaultdict(list)
        for row in rows:
            by_key[row[0]].append(row)
        return dict(by_key)


class SourceGate:
    """The tables in one schema of a database; without a name, in the schema of the source itself."""

    def __init__(self, db: Database, source: TicketSource, link: SourceLink, schema: str | None) -> None:
        self.source = source
        self.link = link
        self.is_own_schema = schema is None
        self.look_up = _SharedStatement(db, lambda keys: self.fetch(statements.LOOK_UP, keys, keys)).rows_of
        self.close = _SharedStatement(db, self._close).rows_of
        self.close_soon = _SharedStatement(db, self._close, gap_s=_CLOSE_GAP_S).rows_of
        self.remove_soon = _SharedStatement(db, self._remove, gap_s=_REMOVAL_GAP_S).rows_of
        self.known: SourceBinding | None = None
        # Whether it has ever been writable. If not, it may be a replica that is never promoted.
        self.was_primary = False
        self._db = db
        self._schema = schema
        self._turn = asyncio.Lock()
        self._read_at = -math.inf
        self._failure = ""
        self._failed_at = -math.inf
        # The tickets for the next call of `_check_later`.
        self._unchecked_ids: list[str] = []

    @property
    def schema(self) -> str:
        """The schema in which the binding was last read. Raise SourceError if it had no tables."""
        if self.known is None:
            raise SourceError(f"{self.source.title} has lost its tables for tickets")
        return self.known.schema

    @property
    def is_replica(self) -> bool:
        """Whether the settings or all its answers so far say that it is not a primary."""
        return self.source.is_mirror or (self.known is not None and not self.was_primary)

    async def fetch(self, statement: str, *parameters: object) -> Rows:
        """Run a statement on its tables."""
        return await self.link.fetch(statement, *parameters, schema=self.schema)

    async def _close(self, keys: list[str]) -> Rows:
        return await self.fetch(statements.CLOSE_TICKETS, b"", keys)

    async def _remove(self, keys: list[str]) -> Rows:
        return await self.fetch(statements.REMOVE_RELEASED, keys)

    def check_soon(self, ticket_id: str) -> None:
        """Have the relay look at a ticket when the cluster knows its ending, together with those of the same turn."""
        if not self._unchecked_ids:
            asyncio.get_running_loop().call_soon(self._check_later)
        self._unchecked_ids.append(ticket_id)

    def _check_later(self) -> None:
        asyncio.get_running_loop().call_later(RETRY_S, self.source.wake, self._unchecked_ids)
        self._unchecked_ids = []

    async def binding(self, age_s_max: float = statements.GRACE_S) -> SourceBinding | None:
        """Return the binding, as it was at most this long ago."""
        now = asyncio.get_running_loop().time
        oldest = now() - age_s_max
        async with self._turn:
            if now() < self._failed_at + _FAILURE_KEEP_S:
                raise SourceError(self._failure)
            if self._read_at <= oldest:
                started_at = now()
                try:
                    self.known = await read_binding(self.source, self.link, self._db, self._schema)
                except SourceError as error:
                    self._failure = f"{self.source.title}: {error}"
                    self._failed_at = now()
                    self._read_at = -math.inf
                    raise SourceError(self._failure) from error
                self._read_at = started_at
                self.was_primary |= self.known is not None and self.known.is_writable
        return self.known

    async def require_up(self) -> None:
        """Raise SourceError if the server is down now, has become read-only, or is a restored dump."""
        binding = await self.binding(0)
        if binding is not None and (binding.is_restored_dump or (self.was_primary and not binding.is_writable)):
            raise SourceError(binding.refusal(self.source))
