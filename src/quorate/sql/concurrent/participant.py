"""Commits the rows of a transaction with row locks together with a job, a step, an event or `db.transaction()`."""

import sqlite3
import weakref
from collections.abc import Callable

from quorate.client import Transaction
from quorate.kernel.errors import Conflict, HistoryCollected, Refused
from quorate.services import run_function
from quorate.sql.concurrent.commits import ATTEMPT_COUNT_MAX
from quorate.sql.concurrent.driver import Driver
from quorate.sql.databases.commits import Commit, _has_happened
from quorate.sql.databases.errors import SerializationFailure
from quorate.sql.databases.joined import OVER
from quorate.sql.databases.keys import PASSING


class RowParticipant:
    """A database in a transaction of the store; see `quorate.client.Transaction.participants`."""

    def __init__(
        self, connection: sqlite3.Connection, driver: Driver, build: Callable[[], Callable[[], Commit]]
    ) -> None:
        assert driver.tx is not None, "its transaction is open from the start"
        self.connection = connection
        self._driver, self._tx, self._build = driver, driver.tx, build
        self._store = driver.space.session.store
        # Other commits wait from `prepare` on. So it comes last, and databases come in one order for all.
        self.rank = (self._store.pages.keys.name, self._store.name)
        self._part: Transaction | None = None
        self._make: Callable[[], Commit] | None = None
        self._version: Commit | None = None
        self._attempt_count = 0
        weakref.finalize(self, driver.abandon, OVER).atexit = False

    async def prepare(self) -> Transaction:
        """Return the commands that write the pages, and those of the services that have joined the connection."""
        if self._part is None:
            pages, tx = self._store.pages, self._tx
            part = pages.db.transaction()
            if (
                tx.space.log
                or tx.writes_pages
                or tx.read_tables
                or tx.failure
                or tx.refusal
                or self.connection.in_transaction
                or (tx.holder and tx.holder.refusal)
            ):
                self._make = self._make or await self._built()
                self._version = self._make()
                await self._version.prepare()
                await pages.keys.add(self._version.write, part)
            for step in tx.steps:
                await step(part)
            self._part = part
        return self._part

    async def _built(self) -> Callable[[], Commit]:
        try:
            built: Callable[[], Commit] = await run_function(self._build)
        except sqlite3.Error as cause:
            if isinstance(cause.__cause__, PASSING):
                raise cause.__cause__ from None
            is_conflict = isinstance(cause, SerializationFailure) or isinstance(cause.__cause__, HistoryCollected)
            text = f"the SQL transaction was not committed: {cause}; nothing was applied"
            raise (Conflict if is_conflict else Refused)(text) from cause
        return built

    async def maybe_begin_again(self) -> bool:
        """Return whether another commit has taken the place of this one. Then `prepare` builds on that."""
        pages, version = self._store.pages, self._version
        self._attempt_count += 1
        if version is None or self._tx.has_turn or self._attempt_count >= ATTEMPT_COUNT_MAX:
            return False
        is_sent = self._part is not None
        if (await pages.read_head()).tag == version._base.tag or (is_sent and await _has_happened(pages, version.head)):
            return False
        self._part = self._version = self._make = None
        return True

    def finish(self, *, is_applied: bool) -> None:
        """Release the locks."""
        session, version, self._version = self._driver.space.session, self._version, None
        head = version.head if version is not None and is_applied else None
        if version is not None and (ticket := session.ticket) is not None:
            session.ticket = None
            session._call_soon(lambda: self._store.writers.end_after(ticket, head))
        if head is not None:
            self._store.latest = (head, self._store.presence.now())
            self._store.note_commit(session.runner.call_soon)
        self._driver.abandon(OVER)
