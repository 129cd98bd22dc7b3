"""The writers of one database in one client: their queue, and their commits.

They share the turn of the client. A client that writes without pause keeps the turn for a short time, so that each
commit is one request. A writer does not wait for the commit of the one before it: it begins on top of its changes, and
all small transactions that end while a commit is in progress share the next one. If a commit fails, so does everything
that was built on it.

Such a writer gets no row, count or error until the commit before it has happened.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from quorate.kernel import marks
from quorate.kernel.errors import Conflict, DiskFull, Refused, Stopped
from quorate.sql.databases.commits import Commit
from quorate.sql.databases.keys import Step, Unexpected
from quorate.sql.databases.pages import Pages
from quorate.sql.databases.turn import WAIT_S_MIN, Busy, Grants, Turn
from quorate.sqlbase.core import Changes, Head, View

# A busy client queues again after about 50 commits, within these bounds; sooner if a round of all writers is long.
_TURN_COMMIT_COUNT: Final = 50
_TURN_NS_MIN: Final = 50_000_000
_TURN_NS_MAX: Final = 150_000_000
_ROUND_NS: Final = 1_500_000_000
# A client gives up the turn if its next transaction does not begin within half of the time of a commit, or this time.
_PAUSE_NS_MIN: Final = 3_000_000
_SHORT_NS: Final = 10_000_000_000
_SHARING_COUNT_MAX: Final = 32
EARLIER_FAILED: Final = "it was built on an earlier transaction, whose commit has failed"
LOST_TURN: Final = (
    "another client has written the database, because this one did not renew its turn for some seconds, or the "
    "database was restored"
)


@dataclass(eq=False, slots=True)
class Ticket:
    """The right of one transaction to write."""

    view: View
    # The number of failures before it began.
    failure_count: int
    # Whether the cluster has confirmed its version since it asked.
    is_confirmed: bool
    # The last of the commits that it builds on.
    after: "_Batch | None"
    # Ends a ticket that is only borrowed.
    expiry: asyncio.TimerHandle | None = None
    # Why it was taken away. That is no longer possible once its commit has begun.
    refusal: str = ""
    is_committing: bool = False


@dataclass(eq=False, slots=True)
class _Batch:
    """Transactions that share a commit."""

    members: list[Changes]
    steps: Sequence[Step]
    is_open: bool
    done: asyncio.Event = field(default_factory=asyncio.Event)
    outcome: Head | Exception | None = None

    @property
    def is_committed(self) -> bool:
        return isinstance(self.outcome, Head)

    def finish(self, outcome: Head | Exception) -> None:
        self.outcome = outcome
        self.done.set()


class Writers:
    """See the module. All methods run on the event loop."""

    def __init__(self, pages: Pages, on_commit: Callable[[], None]) -> None:
        self._pages = pages
        self._on_commit = on_commit
        self._now = pages.db.executor.env.clock.now
        self._queue = asyncio.Lock()
        self._user_count = 0
        self._owner: Ticket | None = None
        self._turn: Turn | None = None
        # The latest turn. If its release is still in progress, the request for the next one includes it.
        self._last_turn: Turn | None = None
        self._turn_ends_ns = 0
        self._turn_ns = _TURN_NS_MIN
        # The time that the last commit took, up to a limit.
        self._commit_ns = 0
        # Until then the disks count as short of space. A refused INSERT must not take a DELETE with it.
        self._short_until_ns = 0
        # The current version while the client has the turn, and the commits that will follow it.
        self._head = Head()
        self._batches: deque[_Batch] = deque()
        self._failure_count = 0
        self.grants = Grants(pages)
        self._idle_since: int | None = None
        self._is_busy = False
        self._timer: asyncio.TimerHandle | None = None

    async def begin(self, timeout_s: float, *, is_alone: bool = False) -> Ticket:
        """Wait until a transaction may write. With `is_alone`, also until earlier commits have ended. Raise Busy."""
        began = self._now()
        self._is_busy = self._idle_since is not None and began - self._idle_since < self._pause_ns
        if self._timer is not None:
            self._timer.cancel()
        if self._owner is not None and self._owner.expiry is not None:
            timeout_s = max(timeout_s, WAIT_S_MIN)
        self._user_count += 1
        try:
            try:
                async with asyncio.timeout(timeout_s if self._user_count > 1 else None):
                    await self._queue.acquire()
            except TimeoutError:
                raise Busy("database is locked") from None
            try:
                self._owner = await self._next_ticket(timeout_s - (self._now() - began) / 1e9, is_alone=is_alone)
            except BaseException:
                self._queue.release()
                raise
        except BaseException:
            self._user_count -= 1
            self._rest()
            raise
        return self._owner

    @property
    def is_releasing(self) -> bool:
        """Whether the client may still have the turn of a transaction that has ended. Any thread may read this."""
        return self._owner is None and (self._turn is not None or bool(self._pages.db.releases))

    @property
    def _pause_ns(self) -> int:
        return max(_PAUSE_NS_MIN, self._commit_ns // 2)

    def _has_time(self) -> bool:
        return self._turn is not None and self._now() < self._turn_ends_ns

    async def _next_ticket(self, timeout_s: float, *, is_alone: bool) -> Ticket:
        has_time = self._has_time()
        if self._batches and (is_alone or not has_time):
            await self._batches[-1].done.wait()
            has_time = self._has_time()
        if has_time:
            layers = tuple(changes for batch in reversed(self._batches) for changes in reversed(batch.members))
            last = self._batches[-1] if self._batches else None
            return Ticket(View(self._head, layers), self._failure_count, is_confirmed=False, after=last)
        asked_ns = self._now()
        previous, self._turn, turn = self._last_turn, None, Turn(self._pages, self.grants)
        self._last_turn = turn
        try:
            self._head = await turn.take(previous, timeout_s)
        except BaseException:
            turn.end()
            raise
        wanted_ns = min(max(_TURN_COMMIT_COUNT * self._commit_ns, _TURN_NS_MIN), _TURN_NS_MAX)
        self._turn_ns = min(wanted_ns, 1_000_000 + self._turn_ns * _ROUND_NS // max(1, self._now() - asked_ns))
        self._turn, self._turn_ends_ns = turn, self._now() + self._turn_ns
        return Ticket(View(self._head), self._failure_count, is_confirmed=True, after=None)

    def limit(self, ticket: Ticket, span_s: float) -> None:
        """End a ticket after some time, unless `claim` comes first."""
        ticket.expiry = asyncio.get_running_loop().call_later(span_s, self.end, ticket)

    def claim(self, ticket: Ticket) -> bool:
        """Take back `limit`, and return whether the ticket is still valid."""
        if ticket.expiry is not None:
            ticket.expiry.cancel()
            ticket.expiry = None
        return self._owner is ticket

    def revoke(self, ticket: Ticket, why: str) -> None:
        """Take the right to write from a transaction whose thread may still use it. Its commit will fail."""
        if not ticket.is_committing:
            ticket.refusal = why
            self.end(ticket)

    def end(self, ticket: Ticket) -> None:
        """Pass the right to write to the next transaction. A second call does nothing."""
        if self.claim(ticket):
            self._owner = None
            self._user_count -= 1
            self._queue.release()
            self._rest()

    def end_after(self, ticket: Ticket, head: Head | None) -> None:
        """Like `end`, for a transaction that has sent its own commit. None: it may have failed."""
        if self._owner is ticket:
            if head is None:
                self._drop_turn()
            else:
                self._head = head
                self._on_commit()
            self.end(ticket)

    def _rest(self) -> None:
        if not self._user_count and not self._batches:
            self._idle_since = self._now()
            if self._timer is not None:
                self._timer.cancel()
            if self._turn is not None:
                self._timer = asyncio.get_running_loop().call_later(self._pause_ns / 1e9, self._drop_turn)

    def _drop_turn(self) -> None:
        if self._turn is not None:
            self._turn.end()
            self._turn = None

    async def confirm(self, ticket: Ticket) -> None:
        """End a transaction that has written nothing. Raise Conflict unless what it has read was committed."""
        try:
            if ticket.after is not None:
                await ticket.after.done.wait()
            if ticket.after is not None or ticket.refusal:
                self._check(ticket)
            if not ticket.is_confirmed and (await self._pages.read_head()).tag != ticket.view.top.tag:
                self._drop_turn()
                raise Conflict(LOST_TURN)
        finally:
            self.end(ticket)

    def has_failed_since(self, ticket: Ticket) -> bool:
        """Return whether a commit that a transaction may have seen has failed. Any thread may call it."""
        return ticket.failure_count != self._failure_count

    def _check(self, ticket: Ticket) -> None:
        if ticket.refusal:
            raise Refused(ticket.refusal)
        if self.has_failed_since(ticket):
            raise Conflict(EARLIER_FAILED)

    async def commit(self, ticket: Ticket, changes: Changes, steps: Sequence[Step] = ()) -> Head:
        """Commit a transaction, and return a version that includes it. The class of an error tells the outcome."""
        try:
            self._check(ticket)
            ticket.is_committing, changes.tag = True, self._pages.new_tag()
            # A step can be refused, as by a full queue. That must not fail other transactions.
            may_share = changes.is_small and not steps and self._now() >= self._short_until_ns
            batch = self._batches[-1] if self._batches else None
            if may_share and batch is not None and batch.is_open and len(batch.members) < _SHARING_COUNT_MAX:
                marks.hit("sql: transactions shared a commit")
                batch.members.append(changes)
            else:
                if not self._batches:
                    self._pages.db.spawn(self._send_all(), "commit to a database")
                self._batches.append(batch := _Batch([changes], steps, may_share))
            if may_share:
                self.end(ticket)
            await batch.done.wait()
        except asyncio.CancelledError:
            self._turn_ends_ns = 0  # so that the next transaction waits for this commit
            raise
        finally:
            self.end(ticket)
        assert batch.outcome is not None, "the commit has ended"
        if isinstance(batch.outcome, Exception):
            raise batch.outcome
        return batch.outcome

    async def _send_all(self) -> None:
        try:
            while self._batches:
                began = self._now()
                self._head = await self._send(self._batches[0])
                self._commit_ns = min(self._now() - began, _TURN_NS_MIN)
                self._batches.popleft().finish(self._head)
                self._on_commit()
        except Exception as error:  # noqa: BLE001  (the callers raise it)
            self._fail(Conflict(LOST_TURN) if isinstance(error, Unexpected) else error)
        except asyncio.CancelledError:
            self._fail(Stopped("the client was closed during the commit"))
            raise
        self._rest()

    def _fail(self, error: Exception) -> None:
        if isinstance(error, DiskFull):
            self._short_until_ns = self._now() + _SHORT_NS
        self._failure_count += 1
        self._drop_turn()
        while self._batches:
            self._batches.popleft().finish(error)
            error = Conflict(EARLIER_FAILED)

    async def _send(self, batch: _Batch) -> Head:
        waiting_count = 0 if batch.is_open else 1  # the writer of a commit that is not shared is still a user
        batch.is_open, changes = False, batch.members[0]
        if len(batch.members) > 1:
            changes = Changes(self._head.size_bytes, self._head.header)
            for member in batch.members:
                changes.absorb(member)
        commit = Commit(self._pages, self._head, changes)
        await commit.prepare()
        is_idle = self._user_count <= waiting_count and not self._is_busy
        has_follower = self._owner is not None and self._owner.after is batch
        is_last = len(self._batches) == 1 and not has_follower and (is_idle or not self._has_time())
        if not is_last or self._turn is None or self._pages.keys.name:
            await commit.send(batch.steps)
            return commit.head
        turn, self._turn = self._turn, None
        try:
            await commit.send([*batch.steps, turn.release_in])
            turn.end(is_released=True)
        finally:
            turn.end()
        return commit.head
