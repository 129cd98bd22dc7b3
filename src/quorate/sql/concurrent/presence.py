"""Reports the open transactions of one client to the coordinator of their database.

A heartbeat renews their leases, and shows them to operators. Its answer tells which ones have lost their locks in an
election; those are taken again at once, although the application may be busy elsewhere. Short transactions need none.
"""

import asyncio
import contextlib
import os
import socket
from collections import deque
from collections.abc import Callable
from typing import Final

from quorate.base.env import restarted
from quorate.kernel import SECOND, marks, seconds
from quorate.kernel.errors import Denied, QuorateError, Refused
from quorate.sql.concurrent.lines import lines_of
from quorate.sql.concurrent.packs import Packs
from quorate.sql.databases.keys import PASSING, RETRY_S
from quorate.sql.databases.pages import Pages
from quorate.sql.databases.turn import Busy, Grants
from quorate.sqlbase.core import describe_holder, messages, without_literals

BEAT_S: Final = 0.25
BLOCKING_IDLE_S: Final = 60.0
"""By default, a transaction may be idle for this long while others wait for it."""
_TIMEOUT_S: Final = 1.0
# A transaction without locks is reported once in this many beats, as are slow statements.
_RARE_COUNT: Final = 8
# After a refusal, as by a cluster of format 3, only transactions with row locks are reported for this long.
_QUIET_FOR: Final = seconds(60)
_READ_LENGTH: Final = 2_000
ENDED_BY_OPERATOR: Final = "an operator has ended the transaction"


class Attendee:
    """What the heartbeats know about one transaction. Its own thread keeps that up to date."""

    def __init__(self, presence: "Presence", *, work: str = "", idle_timeout_s: float | None = None) -> None:
        self.id = presence.pages.new_tag()
        self.origin = messages.Origin(presence.host, os.getpid(), work[: messages.TEXT_LENGTH_MAX])
        self.statement = ""
        self.began_ns = presence.now()
        # None while a statement runs.
        self.idle_since_ns: int | None = None
        # None: see BLOCKING_IDLE_S.
        self.idle_timeout_s = idle_timeout_s
        # Takes the turn from it for a reason, while it has that.
        self.end_turn: Callable[[str], None] | None = None
        # Set while it waits for the turn.
        self.wait: asyncio.Timeout | None = None
        self.wait_began_ns = 0
        # Why it was ended from outside.
        self.refusal = ""
        # Its locks, and the fields of the same names in `LockRequest`.
        self.held: messages.Keys = {}
        self.number = self.held_at = 0
        self.packs = Packs()
        # Whether its locks are being taken again in the background.
        self.is_reclaiming = False
        # The registration under which that has last happened, until its own thread has made a request.
        self.reclaimed_as = 0
        # Until this time, its own requests renew its lease.
        self.heard_until_ns = 0

    def needs_beat(self, now_ns: int) -> bool:
        """Return whether it has to be in every heartbeat."""
        is_delayed = self.wait and now_ns - self.wait_began_ns > SECOND  # busy writers wait for less in every round
        return bool(self.end_turn or is_delayed or (self.number and now_ns >= self.heard_until_ns))

    def refuse(self, why: str) -> None:
        """End its turn or its wait for that, and fail its further statements. It runs on the event loop."""
        self.refusal = why
        if (end_turn := self.end_turn) is not None:
            end_turn(why)
        if self.wait is not None and not self.wait.expired():
            self.wait.reschedule(0)


class Presence:
    """The heartbeats for one database."""

    def __init__(self, pages: Pages, grants: Grants) -> None:
        self.pages = pages
        self.lines = lines_of(pages.db)
        self.turn = pages.layout.turn(pages.keys.name)
        self.now = pages.db.executor.env.clock.now
        self.host = socket.gethostname()
        # Any thread changes it.
        self.attendees: dict[bytes, Attendee] = {}
        self._grants = grants
        # Statements with their milliseconds that are still to be reported, and the transactions that were.
        self._slow: deque[tuple[str, int]] = deque(maxlen=messages.SLOW_COUNT_MAX)
        self._reported: dict[bytes, None] = {}
        self._quiet_until_ns = 0
        self._is_running = False
        self._loop: asyncio.AbstractEventLoop | None = None

    def enter(self, attendee: Attendee, call_soon: Callable[[Callable[[], object]], None]) -> None:
        """Report a transaction from now on."""
        self.attendees[attendee.id] = attendee
        if not self._is_running:
            call_soon(self._start)

    def note_slow(self, statement: str, took_ns: int, call_soon: Callable[[Callable[[], object]], None]) -> None:
        """Report a slow statement within a few seconds. Any thread may call this."""
        self._slow.append((_shown(statement), took_ns // 1_000_000))
        if not self._is_running:
            call_soon(self._start)

    async def with_holder(self, busy: Busy, asker: bytes) -> Busy:
        """Return the error for a transaction that did not get the turn."""
        return Busy(f"{busy} by {await self._find_holder(asker)}")

    async def _find_holder(self, asker: bytes) -> str:
        """Describe the transaction that has the turn, as well as the cluster can within a moment."""
        with contextlib.suppress(QuorateError, TimeoutError):
            async with asyncio.timeout(_TIMEOUT_S):
                with contextlib.suppress(QuorateError):
                    own = [one for one in self.attendees.copy().values() if one.end_turn]
                    if holder := (await self._send(own, asker)).holder:
                        return holder
                if holders := await self.pages.db.executor.read([b"QUORATE.HOLDERS", self.turn], "linearizable"):
                    return describe_holder(holders[0][0])
        return "another transaction"

    async def _send(self, attendees: list[Attendee], asker: bytes = b"") -> messages.HeartbeatAnswer:
        """Send a heartbeat. What it says about the past is not sent again after a failure."""
        finished = [one for one in self._reported if one not in self.attendees]
        slow = [self._slow.popleft() for _ in range(len(self._slow))]
        for transaction in finished:
            del self._reported[transaction]
        if self.now() < self._quiet_until_ns and not any(one.number for one in attendees):
            return messages.HeartbeatAnswer([], [], [])
        self._reported |= {one.id: None for one in attendees if not one.number}
        heartbeat = messages.Heartbeat(list(map(self._report, attendees)), self._grants.client, finished, slow, asker)
        try:
            return messages.HEARTBEAT_ANSWERS.decode(await self.ask(heartbeat))
        except Refused, Denied:
            self._quiet_until_ns = self.now() + _QUIET_FOR
            raise

    def end_soon(self, attendee: Attendee) -> None:
        """Release the locks of a transaction in the background. Any thread may call this."""

        def spawn() -> None:
            if not self.pages.db.is_closed:
                self.pages.db.spawn(self._end(attendee), "release row locks")

        self.attendees.pop(attendee.id, None)
        if self._loop is not None:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(spawn)

    async def _end(self, attendee: Attendee) -> None:
        with contextlib.suppress(QuorateError):  # then its lease ends
            await self.ask(messages.End(attendee.id, attendee.number))

    async def ask(self, request: messages.Request) -> bytes:
        """Make one request."""
        name = b"QUORATE.SQL" if isinstance(request, messages.LockRequest) else b"QUORATE.SQLINFO"
        line = self.lines.take()
        try:
            return await line.request([name, self.turn, messages.encode(request)], _TIMEOUT_S)
        finally:
            self.lines.give_back(line)

    def _start(self) -> None:
        if not self._is_running and not self.pages.db.is_closed:
            self._is_running, self._loop = True, asyncio.get_running_loop()
            self.pages.db.spawn(self._beat_often(), "report open transactions")

    @restarted
    async def _beat_often(self) -> None:
        pause_s = BEAT_S
        while True:
            for count in range(_RARE_COUNT):
                await asyncio.sleep(pause_s)
                try:
                    await self._beat(with_readers=count == _RARE_COUNT - 1)
                    pause_s = BEAT_S
                except QuorateError as cause:
                    pause_s = RETRY_S if isinstance(cause, PASSING) else BEAT_S
            # In this order, a thread that enters either is seen here, or sees that it has to start this.
            self._is_running = False
            if not (self.attendees or self._slow or self._reported):
                return
            self._is_running = True

    async def _beat(self, *, with_readers: bool) -> None:
        reported, now = {}, self.now()
        for one in self.attendees.copy().values():
            if one.idle_timeout_s is not None and self._idle_s(one) > one.idle_timeout_s:
                self._expel(
                    one, f"the transaction was ended after {one.idle_timeout_s:g} s of idle time (idle_timeout)"
                )
            elif now - one.began_ns > BEAT_S * SECOND and (with_readers or one.needs_beat(now)):
                reported[one.id] = one
        if not (reported or (self._slow and with_readers) or any(one not in self.attendees for one in self._reported)):
            return
        answer = await self._send(list(reported.values()))
        for one in map(reported.__getitem__, answer.ended):
            self._expel(one, ENDED_BY_OPERATOR)
        for one in map(reported.__getitem__, answer.blocking):
            if one.idle_timeout_s is None and self._idle_s(one) > BLOCKING_IDLE_S:
                why = f"it was idle for {BLOCKING_IDLE_S:g} s, and others waited for it (idle_timeout)"
                self._expel(one, f"the transaction was ended, because {why}")
        for one in map(reported.__getitem__, answer.unlocked):
            if one.number and not one.is_reclaiming:  # millions of locks take longer than the leases of the others
                one.is_reclaiming = True
                self.pages.db.spawn(self._reclaim(one), "take row locks again")

    def _idle_s(self, one: Attendee) -> float:
        return 0.0 if (since := one.idle_since_ns) is None else (self.now() - since) / SECOND

    def _report(self, one: Attendee) -> messages.Report:
        age_ms, idle_ms = (self.now() - one.began_ns) // 1_000_000, int(self._idle_s(one) * 1000)
        wait_ms = None if one.wait is None else (self.now() - one.wait_began_ns) // 1_000_000
        return messages.Report(one.id, one.origin, _shown(one.statement), age_ms, idle_ms, bool(one.end_turn), wait_ms)

    def _expel(self, one: Attendee, why: str) -> None:
        if one.id in self.attendees:
            one.refuse(f"{why}; roll it back")
            self.end_soon(one)

    async def _reclaim(self, one: Attendee) -> None:
        """Keep others from the rows of a transaction. Its own next request finds out whether that was in time."""
        # Once the transaction has made a later request, the coordinator refuses this number. So a lock that it has
        # released meanwhile is not taken again.
        number = one.number
        with contextlib.suppress(QuorateError):
            for request in one.packs.reclaims(one.held, one.held_at):
                if one.id not in self.attendees or one.end_turn or not request.keys:
                    break
                marks.hit("sql: a heartbeat took locks again")
                request.transaction = one.id
                request.number = number
                request.patience = messages.Patience.NOWAIT
                one.reclaimed_as = messages.LOCK_ANSWERS.decode(await self.ask(request)).registration
        one.is_reclaiming = False
        if one.id not in self.attendees:
            await self._end(one)


def _shown(statement: str) -> str:
    return without_literals(statement[:_READ_LENGTH])
