"""Connects the thread that runs SQLite with the store on the event loop."""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Protocol, TypeVar

from quorate.client import fork_count
from quorate.kernel.errors import Refused, UsageError
from quorate.sql.databases.attendance import Attendance
from quorate.sql.databases.conflicts import ConnectionConflicts
from quorate.sql.databases.keys import Step, Write, repeated
from quorate.sql.databases.read_ahead import ReadAhead
from quorate.sql.databases.store import Store, store_of
from quorate.sql.databases.turn import Busy
from quorate.sql.databases.writers import Ticket
from quorate.sqlbase.core import Changes, Head, View, messages

T = TypeVar("T")


class Runner(Protocol):
    """An event loop in another thread."""

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on it, and return the result."""

    def run_direct(self, work: Coroutine[Any, Any, T]) -> T:
        """Like `run`, for a coroutine that may begin in the calling thread."""

    def call_soon(self, function: Callable[[], object]) -> None:
        """Call a function on it."""


class Session:
    """The transactions of one connection. Each commit goes to the cluster."""

    is_joined = False

    def __init__(self, runner: Runner, store: Store, timeout_s: float) -> None:
        self.runner = runner
        self.store = store
        self.timeout_s = timeout_s
        self.ticket: Ticket | None = None
        # The ticket of the current transaction, while the version that it began on is not known to be committed.
        self.unconfirmed: Ticket | None = None
        self.attendance = Attendance(store.presence, runner.call_soon)
        # See `messages.ADVISORY`.
        self.advisory_keys: messages.Keys = {}
        self._borrowed: Ticket | None = None
        self._conflicts = ConnectionConflicts()
        self._now = store.pages.db.executor.env.clock.now
        # When the current transaction began to read, and how much later it first asked for the turn.
        self._read_at_ns = self._read_for_ns = 0
        self._loop: asyncio.AbstractEventLoop | None = None
        self._earlier: asyncio.Event | None = None
        # The client of ranges needs the loop.
        self.read_ahead = ReadAhead(store.pages, runner.run if store.pages.keys.name else runner.run_direct)

    def _leave_parent(self) -> None:
        pages = self.store.pages
        self._earlier = self.unconfirmed = self._borrowed = None
        if self.ticket is not None:
            raise UsageError("this transaction began before fork(), and belongs to the parent process")
        self.store = store_of(pages.db, pages.keys.name, self.store.name)
        self.attendance.replace(None)
        self.attendance.presence = self.store.presence
        self.read_ahead.pages = self.store.pages

    def cluster_format(self) -> int:
        """Ask for the format of the cluster, which must be at least 4."""
        request = repeated(self.store.pages.db, lambda: self.store.presence.ask(messages.Heartbeat([])))
        return messages.HEARTBEAT_ANSWERS.decode(self.runner.run(request)).cluster_format

    def read_view(self) -> View:
        """Return the state for a transaction that begins."""
        return self.latest_view()

    def latest_view(self) -> View:
        """Return the current committed state."""
        if self.store.fork_count != fork_count():
            self._leave_parent()
        self.settle()
        self.unconfirmed = None
        pages = self.store.pages
        run = self.runner.run if pages.keys.name else self.runner.run_direct  # the client of ranges needs the loop
        return View(run(self._read_head()))

    async def _read_head(self) -> Head:
        return await self.store.pages.read_head()

    def deferred_view(self) -> View:
        """Like `read_view`, for a transaction that may write later. See `conflicts.py`."""
        loan_s = self._conflicts.next_loan_s()
        return self._view_with_loan(loan_s, min(self._conflicts.wait_s, self.timeout_s))

    def _view_with_loan(self, loan_s: float, wait_s: float) -> View:
        if loan_s and self.store.fork_count == fork_count():
            self.runner.run(self._borrow(loan_s, wait_s))
        self._read_at_ns, self._read_for_ns = self._now(), 0
        return self.latest_view()

    async def _borrow(self, loan_s: float, wait_s: float) -> None:
        self._loop = asyncio.get_running_loop()
        with contextlib.suppress(Busy):
            ticket = self._borrowed = await self._queue(wait_s, is_alone=True)
            self.store.writers.limit(ticket, loan_s)

    def require_right_to_write(self) -> None:
        """Delete a key of the database that never exists. Unlike a statement, that waits for no session's locks."""
        pages = self.store.pages
        self.runner.run(pages.keys.write(Write(deletes=[pages.layout.page(b"")])))

    def note_conflict(self) -> None:
        """Note that the transaction cannot write, because what it has read has changed."""
        self._conflicts.note(self._read_for_ns)

    def settle(self) -> None:
        """Wait for the commits on top of which the last writer began, so that what it has seen is visible to all."""
        if self._earlier is not None:
            earlier, self._earlier = self._earlier, None
            if not earlier.is_set() and self.store.fork_count == fork_count():
                self.runner.run(earlier.wait())

    def has_committed_base(self, ticket: Ticket) -> bool:
        """Wait for the commits on top of which a transaction began, and return whether they have happened."""
        if (after := ticket.after) is None:
            return True
        if not after.done.is_set() and self.store.fork_count == fork_count():
            self.runner.run(after.done.wait())
        return after.is_committed

    def write_view(self) -> View:
        """Wait for the turn, and return the state that a writer must begin with."""
        if self.store.fork_count != fork_count():
            self._leave_parent()
        return (self.ticket or self.runner.run(self._begin(is_alone=False))).view

    def reserve(self) -> View | None:
        """Wait for the turn, and return the current state; None if this session can no longer write."""
        return self.write_view()

    def adopt(self, view: View | None) -> None:
        """Note that the reads so far are valid for the state from `reserve`; None: that they were lost."""

    async def _begin(self, *, is_alone: bool, wait_s: float = 0.0) -> Ticket:
        self._loop = asyncio.get_running_loop()
        self._read_for_ns = self._read_for_ns or max(1, self._now() - self._read_at_ns)
        writers, ticket, self._borrowed = self.store.writers, self._borrowed, None
        attendee = self.attendance.attend()
        if ticket is None or not writers.claim(ticket):
            try:
                ticket = await self._queue(wait_s or self.timeout_s, is_alone=is_alone)
            except Busy as busy:
                raise await self.store.presence.with_holder(busy, attendee.id) from None
        self.ticket, attendee.end_turn = ticket, partial(writers.revoke, ticket)
        self._earlier = None if self.ticket.after is None else self.ticket.after.done
        self.unconfirmed = None if self.ticket.after is None else self.ticket
        return self.ticket

    async def _queue(self, wait_s: float, *, is_alone: bool) -> Ticket:
        """Wait for the turn. Raise Busy, or Refused if the transaction is ended meanwhile."""
        attendee = self.attendance.attend()
        try:
            if not attendee.refusal:
                attendee.wait_began_ns = self._now()
                async with asyncio.timeout(None) as attendee.wait:
                    ticket = await self.store.writers.begin(wait_s, is_alone=is_alone)
                if not self.attendance.refusal:
                    return ticket
                self.store.writers.end(ticket)
        except TimeoutError:
            if not attendee.refusal:
                raise
        finally:
            attendee.wait = None
        raise Refused(attendee.refusal)

    def keep(self, head: Head) -> None:
        """Keep the pages of a version until `stop_reading`."""
        self.keep_since(head, self.store.pages.db.executor.env.clock.now())

    def keep_since(self, head: Head, since_ns: int) -> None:
        """Like `keep`, for a version that it has been reading since some time.

        Only a slow reader has a note. If it counted as new, collectors would remove what is already due.
        """
        self.attendance.attend()
        collector = self.store.collector
        collector.reading[self] = (head.sequence, since_ns)
        if not collector.is_running:
            self.runner.call_soon(lambda: collector.start(has_work=False))

    def stop_reading(self) -> None:
        """End `keep`."""
        self.store.collector.reading.pop(self, None)
        if self.ticket is None:
            self.attendance.leave()
        self.read_ahead.forget()

    def block(self, head: Head, number: int) -> bytes:
        """Return a block of a version."""
        return self.read_ahead.block(head, number)

    def commit(self, view: View, changes: Changes | None, steps: Sequence[Step]) -> View:
        """Commit what was written on top of a view, and return the state right after it."""
        if self.store.fork_count != fork_count():
            self._leave_parent()
        ticket, writers = self.ticket, self.store.writers
        if ticket is None and changes is None and not steps:  # it was confirmed before a local file was written
            return view
        assert ticket is not None, "SQLite locks a file before it commits"
        self.unconfirmed = None  # the commit fails if its base does
        if changes is None and not steps:
            self.runner.run(writers.confirm(ticket))
            self.ticket = None
            return view
        changes = changes or Changes(view.top.size_bytes, view.top.header)
        head = self.runner.run(writers.commit(ticket, changes, steps))
        self.ticket = ticket.after = None
        return View(head) if head.tag == changes.tag else View(view.head, (changes, *view.layers))

    def pass_turn(self, other: "Session") -> None:
        """Give the turn to the next transaction of another session of this client. No writer can come in between."""
        assert other.store is self.store, "a ticket belongs to the writers of one client"
        other._loop = self._loop
        other._borrowed = self.ticket
        self.ticket = None
        self.give_up_turn()

    def stop_writing(self) -> None:
        """Note that SQLite no longer needs the turn."""
        self.give_up_turn()

    def give_up_turn(self) -> None:
        """Give up the turn. It does not wait, because the garbage collector may call it in any thread."""
        ticket, self.ticket, self._borrowed = self.ticket or self._borrowed, None, None
        if ticket is not None:
            self._call_soon(lambda: self.store.writers.end(ticket))
        if (attendee := self.attendance.current) is not None:
            attendee.end_turn = None
            if self not in self.store.collector.reading:
                self.attendance.leave()

    def _call_soon(self, function: Callable[[], object]) -> None:
        if self._loop is not None and self.store.fork_count == fork_count():
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(function)
