"""SQL inside the transaction of a job, a step, an event or `db.transaction()`.

SQLite's own commits stay in this process, and become one commit of the database when that transaction is applied.
Reads take no turn. The first write takes it, and moves to the current version if the reads are still valid there.
Otherwise the handler continues on its old version, and its transaction ends with Conflict, which repeats it.
A handler waits for the turn without a time limit of its own, unless that could be a deadlock.
"""

import sqlite3
import weakref
from collections.abc import Callable, Sequence
from typing import Final

from quorate.client import Transaction
from quorate.client.lock_cycles import enclosing_names
from quorate.kernel import marks
from quorate.kernel.errors import Conflict, HistoryCollected, Refused, UsageError
from quorate.services import run_function
from quorate.sql.databases.commits import Commit
from quorate.sql.databases.keys import PASSING, Step, Write
from quorate.sql.databases.sessions import Runner, Session
from quorate.sql.databases.store import Store
from quorate.sql.databases.turn import Busy, turn_name
from quorate.sql.databases.writers import Ticket
from quorate.sqlbase.core import Changes, Head, View

OVER: Final = (
    "the transaction of this connection has ended, timed out or was cancelled; use the connection only inside its "
    "handler or block"
)
_FOREVER_S: Final = 1e9


class JoinedSession(Session):
    """The transactions of a connection that belongs to a transaction of the store."""

    is_joined = True

    def __init__(self, runner: Runner, store: Store, timeout_s: float, tx: Transaction) -> None:
        super().__init__(runner, store, timeout_s)
        self._tx = weakref.ref(tx)
        self._busy = ""
        self._head: Head | None = None
        self._changes: Changes | None = None
        self._steps: list[Step] = []
        self._is_doomed = self._is_over = False
        self._new_head: Head | None = None

    def _leave_parent(self) -> None:
        raise UsageError("this connection belongs to a transaction of the parent process")

    def _view(self) -> View:
        if self._is_over:
            raise UsageError(OVER)
        assert self._head is not None, "the version was chosen"
        return View(self._head, () if self._changes is None else (self._changes,))

    def read_view(self) -> View:
        """See `Session`."""
        if self._head is None and not self._is_over:
            self._head = self._view_with_loan(self.store.conflicts.loan_s, self._wait_s()).head
        return self._view()

    deferred_view = read_view

    def reserve(self) -> View | None:
        """See `Session`."""
        if self.ticket is None and not self._is_doomed and not self._is_over:
            self.runner.run(self._take_turn(self._wait_s()))
            self._is_doomed = self.ticket is None
        return None if self.ticket is None else self.ticket.view

    def adopt(self, view: View | None) -> None:
        """See `Session`."""
        if view is None:
            self._is_doomed = True
            self.give_up_turn()
        else:
            self._head = view.head

    def write_view(self) -> View:
        """See `Session`. It never fails because of other writers."""
        if (current := self.reserve()) is not None:
            self.adopt(current if self._head is None or self._head.tag == current.head.tag else None)
        return self.read_view()

    def _wait_s(self) -> float:
        """Return how long to wait for the turn. Transactions that take turns in the order of names form no cycle."""
        tx = self._tx()
        if tx is None or tx._handler_lock is None or enclosing_names() - {tx._handler_lock}:
            return self.timeout_s
        name = turn_name(self.store.pages)
        is_in_order = all(
            isinstance(one, Participant) and (one._session.ticket is None or turn_name(store.pages) < name)
            for store, one in list(tx.participants.items())
            if isinstance(store, Store)
        )
        return _FOREVER_S if is_in_order else self.timeout_s

    async def _take_turn(self, wait_s: float) -> None:
        try:
            await self._begin(is_alone=True, wait_s=wait_s)
        except Busy as busy:
            self._busy = str(busy)
        if self._is_over:
            self.give_up_turn()

    async def _queue(self, wait_s: float, *, is_alone: bool) -> Ticket:
        if self._is_over:
            self.attendance.leave()
            raise UsageError(OVER)
        return await super()._queue(wait_s, is_alone=is_alone)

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
        if why := self.attendance.refusal:
            raise Refused(f"{why}; nothing was applied")
        if self._head is None:
            return part
        if self.ticket is None or self.ticket.view.head.tag != self._head.tag:
            marks.hit("sql: a handler had a conflict")
            if not self._busy:
                self.store.conflicts.note(self._read_for_ns if self._read_at_ns else 0)
            cause = self._busy or f"another transaction has written the database {self.store.name!r}"
            raise Conflict(f"{cause}; nothing was applied")
        self.ticket.is_committing = True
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
        attendee = self.attendance.current
        self.stop_reading()
        ticket, self.ticket = self.ticket, None
        if ticket is not None:
            head = ticket.view.head if self._new_head is None else self._new_head if is_applied else None
            self._call_soon(lambda: self.store.writers.end_after(ticket, head))
        elif attendee is not None:
            self._call_soon(lambda: attendee.refuse(OVER))
        self.give_up_turn()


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
