"""SQL inside the transaction of a job, a step, an event or `db.transaction()`.

SQLite's own commits stay in this process, and become one commit of the database when that transaction is applied.
Reads take no turn. The first write takes it, and moves to the current version if the reads are still valid there.
Otherwise the handler continues on its old version, and its transaction ends with Conflict, which repeats it.
"""

import contextlib
import sqlite3
import weakref
from collections.abc import Callable, Sequence
from typing import Final

from quorate.client import Transaction
from quorate.kernel import marks, seconds
from quorate.kernel.errors import Conflict, HistoryCollected, Refused, UsageError
from quorate.services import run_function
from quorate.sql.databases.commits import Commit
from quorate.sql.databases.keys import PASSING, Step, Write
from quorate.sql.databases.sessions import Runner, Session
from quorate.sql.databases.store import Store
from quorate.sql.databases.turn import Busy
from quorate.sqlcore import Changes, Head, View

_CONTENDED_FOR: Final = seconds(2)


class JoinedSession(Session):
    """The transactions of a connection that belongs to a transaction of the store."""

    is_joined = True

    def __init__(self, runner: Runner, store: Store, timeout_s: float) -> None:
        super().__init__(runner, store, timeout_s)
        self._head: Head | None = None
        self._changes: Changes | None = None
        self._steps: list[Step] = []
        self._is_doomed = self._is_over = False
        self._new_head: Head | None = None

    def _leave_parent(self) -> None:
        raise UsageError("this connection belongs to a transaction of the parent process")

    def _view(self) -> View:
        if self._is_over:
            raise UsageError(
                "the transaction of this connection has ended, timed out or was cancelled; use the connection only "
                "inside its handler or block"
            )
        assert self._head is not None, "the version was chosen"
        return View(self._head, () if self._changes is None else (self._changes,))

    def read_view(self) -> View:
        """See `Session`."""
        if self._head is None and not self._is_over:
            if self.store.pages.db.executor.env.clock.now() < self.store.contended_until_ns:
                self.runner.run(self._take_turn())
            self._head = (self.ticket.view if self.ticket else super().read_view()).head
        return self._view()

    def reserve(self) -> View | None:
        """See `Session`."""
        if self.ticket is None and not self._is_doomed and not self._is_over:
            self.runner.run(self._take_turn())
            self._is_doomed = self.ticket is None
        return None if self.ticket is None else self.ticket.view

    def adopt(self, view: View | None) -> None:
        """See `Session`."""
        if view is None:
            self._is_doomed = True
            super().stop_writing()
        else:
            self._head = view.head

    def write_view(self) -> View:
        """See `Session`. It never fails because of other writers."""
        if (current := self.reserve()) is not None:
            self.adopt(current if self._head is None or self._head.tag == current.head.tag else None)
        return self.read_view()

    read_view_with_turn = write_view

    async def _take_turn(self) -> None:
        with contextlib.suppress(Busy):
            await self._begin(is_alone=True)
        if self._is_over:
            super().stop_writing()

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

    def stop_writing(self) -> None:
        """Do nothing: the turn is needed until `finish`."""

    async def prepare(self) -> Transaction:
        """Return the commands that commit the changes, or that only confirm the reads. Raise Conflict."""
        pages, part = self.store.pages, self.store.pages.db.transaction()
        if self._head is None:
            return part
        if self.ticket is None or self.ticket.view.head.tag != self._head.tag:
            marks.hit("sql: a handler had a conflict")
            self.store.contended_until_ns = pages.db.executor.env.clock.now() + _CONTENDED_FOR
            raise Conflict(f"another transaction has written the database {self.store.name!r}; nothing was applied")
        if self._changes is None:
            self._new_head, write = self._head, Write({pages.layout.head: self._head.stamp})
        else:
            commit = Commit(pages, self._head, self._changes)
            await commit.prepare()
            self._new_head, write = commit.head, commit.write
        await pages.keys.add(write, part)
        for step in self._steps:
            await step(part)
        return part

    def finish(self, *, is_applied: bool) -> None:
        """Give up the turn and the version. Any thread may call it."""
        self._is_over, self._changes = True, None
        self.stop_reading()
        ticket, self.ticket = self.ticket, None
        if ticket is not None:
            head = ticket.view.head if self._new_head is None else self._new_head if is_applied else None
            self._call_soon(lambda: self.store.writers.end_after(ticket, head))


class Participant:
    """A database in a transaction of the store; see `quorate.client.Transaction.participants`."""

    def __init__(self, connection: sqlite3.Connection, session: JoinedSession, end: Callable[[], None]) -> None:
        self.connection = connection
        self._end = end
        self._session = session
        self._part: Transaction | None = None
        # A transaction that is dropped without an end must not keep the turn.
        weakref.finalize(self, session.finish, is_applied=False).atexit = False

    async def prepare(self) -> Transaction:
        """End the open transaction of SQLite, and return the commands for the database."""
        if self._part is None:
            try:
                if self.connection.in_transaction or self._session.ticket is None:
                    await run_function(self._end)
            except sqlite3.Error as cause:
                if isinstance(cause.__cause__, (*PASSING, HistoryCollected)):  # a read failed, and SQLite rolled back
                    self._session.adopt(None)
                    return await self._session.prepare()
                raise Refused(f"the SQL transaction was not committed: {cause}; nothing was applied") from cause
            self._part = await self._session.prepare()
        return self._part

    def finish(self, *, is_applied: bool) -> None:
        """Release the database."""
        self._session.finish(is_applied=is_applied)
