"""SQL inside the transaction of a job, a step, an event or `db.transaction()`.

SQLite's own commits stay in this process, and become one commit of the database when that transaction is applied.
Reads take no turn. The first write takes it, and moves to the current version if no block that was read has changed.
Otherwise the handler continues on its old version, and its transaction ends with Conflict, which repeats it.
"""

import itertools
import sqlite3
from collections.abc import Sequence
from typing import Final

from quorate.client import Transaction
from quorate.kernel import marks, seconds
from quorate.kernel.errors import Conflict, HistoryCollected, Refused, UsageError
from quorate.services import run_function
from quorate.sql.databases.changes import Changes, View
from quorate.sql.databases.commits import PART_PAGE_COUNT, Commit
from quorate.sql.databases.keys import Step, Write
from quorate.sql.databases.layout import Head
from quorate.sql.databases.sessions import Runner, Session
from quorate.sql.databases.store import Store
from quorate.sql.databases.turn import Busy

_CONTENDED_FOR: Final = seconds(2)
_USER_VERSION: Final = slice(60, 64)


class JoinedSession(Session):
    """The transactions of a connection that belongs to a transaction of the store."""

    def __init__(self, runner: Runner, store: Store, timeout_s: float) -> None:
        super().__init__(runner, store, timeout_s)
        self._head: Head | None = None
        self._changes: Changes | None = None
        self._steps: list[Step] = []
        self._read_numbers: set[int] = set()
        self._is_doomed = self._is_over = False
        self._new_head: Head | None = None

    def _leave_parent(self) -> None:
        raise UsageError("this connection belongs to a transaction of the parent process")

    def _view(self) -> View:
        if self._is_over:
            raise UsageError("the transaction of this connection has ended; use it only inside its handler or block")
        assert self._head is not None, "the version was chosen"
        return View(self._head, () if self._changes is None else (self._changes,))

    def read_view(self) -> View:
        """See `Session`."""
        if self._head is None and not self._is_over:
            if self.store.pages.db.executor.env.clock.now() < self.store.contended_until_ns:
                return self.write_view(may_move=True)
            self._head = super().read_view().head
        return self._view()

    def write_view(self, *, may_move: bool) -> View:
        """See `Session`. Without `may_move`, SQLite is in the middle of a read and cannot change its version."""
        if self.ticket is None and not self._is_doomed and not self._is_over:
            self.runner.run(self._take_turn(may_move=may_move))
        return self._view()

    async def _take_turn(self, *, may_move: bool) -> None:
        try:
            head = (await self._begin(is_alone=True)).view.head
        except Busy:
            self._head, self._is_doomed = self._head or await self.store.pages.read_head(), True
            return
        is_valid = False
        try:
            old = self._head or head
            is_valid = old.tag == head.tag or (may_move and await self._has_same_reads(old, head))
            self._is_doomed = not is_valid
        finally:
            if is_valid and not self._is_over:
                self._head = head
            else:
                super().stop_writing()

    async def _has_same_reads(self, old: Head, new: Head) -> bool:
        if old.schema != new.schema or old.header[_USER_VERSION] != new.header[_USER_VERSION]:
            return False
        numbers, pages = iter(sorted(self._read_numbers)), self.store.pages
        try:
            while some := list(itertools.islice(numbers, PART_PAGE_COUNT)):
                if await pages.tags(old, 0, some) != await pages.tags(new, 0, some):
                    return False
        except HistoryCollected:
            return False
        marks.hit("sql: a handler moved to a newer version")
        return True

    def block(self, head: Head, number: int) -> bytes:
        """See `Session`."""
        if self.ticket is None:
            self._read_numbers.add(number)
        return super().block(head, number)

    def commit(self, view: View, changes: Changes | None, steps: Sequence[Step]) -> View:
        """Add a transaction of SQLite to the changes of the handler."""
        self._steps += steps
        if changes is not None:
            changes.tag = self.store.pages.new_tag()
            if self._changes is None:
                self._changes = changes
            else:
                self._changes.absorb(changes)
        return self._view()

    def keep(self, head: Head) -> None:
        """See `Session`. The age counts from the first statement."""
        if self.store.collector.reading.get(self, (None,))[0] != head.sequence:
            super().keep(head)

    def stop_reading(self) -> None:
        """Do nothing: the version is needed until `finish`."""

    def stop_writing(self) -> None:
        """Do nothing: the turn is needed until `finish`."""

    async def prepare(self) -> Transaction:
        """Return the commands that commit the changes, or that only confirm the reads. Raise Conflict."""
        pages, part = self.store.pages, self.store.pages.db.transaction()
        if self._head is None:
            return part
        if self.ticket is None and not self._is_doomed and not self._is_over:
            await self._take_turn(may_move=True)
        if self.ticket is None:
            marks.hit("sql: a handler had a conflict")
            self.store.contended_until_ns = pages.db.executor.env.clock.now() + _CONTENDED_FOR
            raise Conflict(f"another transaction has written the database {self.store.name!r}; nothing was applied")
        if self._changes is None:
            self._new_head, write = self._head, Write({pages.layout.head: self._head.stamp})
        else:
            commit = Commit(pages, self._head, self._changes)
            await commit.prepare()
            self._new_head, write = commit.head, commit.write
        write.add_to(part)
        for step in self._steps:
            await step(part)
        return part

    def finish(self, *, is_applied: bool) -> None:
        """Give up the turn and the version. Any thread may call it."""
        self._is_over, self._changes = True, None
        super().stop_reading()
        ticket, self.ticket = self.ticket, None
        if ticket is not None:
            head = ticket.view.head if self._new_head is None else self._new_head if is_applied else None
            self._call_soon(lambda: self.store.writers.end_after(ticket, head))


class Participant:
    """A database in a transaction of the store; see `quorate.client.Transaction.participants`."""

    def __init__(self, connection: sqlite3.Connection, session: JoinedSession) -> None:
        self.connection = connection
        self._session = session
        self._part: Transaction | None = None

    async def prepare(self) -> Transaction:
        """End the open transaction of SQLite, and return the commands for the database."""
        if self._part is None:
            if self.connection.in_transaction:
                try:
                    await run_function(self.connection.execute, "COMMIT")
                except sqlite3.Error as cause:
                    raise Refused(f"the SQL transaction was not committed: {cause}; nothing was applied") from cause
            self._part = await self._session.prepare()
        return self._part

    def finish(self, *, is_applied: bool) -> None:
        """Release the database."""
        self._session.finish(is_applied=is_applied)
