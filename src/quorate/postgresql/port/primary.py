"""The route to the server of this node. It runs the barriers, without which no reply of that server passes."""

import asyncio
import contextlib
import math
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from quorate.postgresql.channel import LEASE_S
from quorate.postgresql.port.admission import Newcomers, Verdict
from quorate.postgresql.port.barriers import look_and_commit
from quorate.postgresql.port.cancels import Cancels
from quorate.postgresql.port.client_handle import ClientHandle
from quorate.postgresql.port.context import Context, now_s, postpone
from quorate.postgresql.port.greetings import Condition
from quorate.postgresql.port.interrupts import Interrupts
from quorate.postgresql.port.leases import Leases
from quorate.postgresql.port.own_session import OwnSession
from quorate.postgresql.port.reads.choice import Choice
from quorate.postgresql.port.reads.questions import Answers
from quorate.postgresql.port.sessions import Sessions
from quorate.postgresql.session import SqlFailed

_BARRIER_INTERVAL_S: Final = LEASE_S / 4
_RETRY_INTERVAL_S: Final = 0.05
_REVIEW_INTERVAL_S: Final = 0.1
_READ_TIMEOUT_S: Final = 2.0


class Primary:
    """It begins without a lease."""

    def __init__(self, context: Context, leases: Leases, newcomers: Newcomers[ClientHandle]) -> None:
        # When a majority last acknowledged a barrier, or granted the lease.
        self.usable_at = -math.inf
        # When the last acknowledged barrier had begun, and when one last failed.
        self._confirmed_at = self._failed_at = -math.inf
        self._confirmed_lsn = 0
        self._context = context
        self._leases, self._gate, self._needs_barrier = leases, leases.gate, leases.needs_barrier
        self._error = ""
        # A barrier has no timeout: an abandoned commit would keep its backend until a standby returns.
        self._barrier_session, self._read_session = OwnSession(context, None), OwnSession(context, _READ_TIMEOUT_S)
        self._cancels = Cancels(context, leases, self._read_session)
        # If a relay cannot connect and the next barrier fails too, further connections are held.
        self.sessions = Sessions(
            context, newcomers, self._read_session, self._cancels.cancel, self._needs_barrier.set, self._amend
        )
        self.interrupts = Interrupts(context, leases, self._cancels, self._read_session, self.sessions.by_pid)
        self.answers = Answers(context, self._barrier_position)
        self.choice = Choice(context.limits.reader_offer_s)
        loops = self._run_barriers(), self._enforce_limits(), self._cancels.run()
        self._tasks = [context.start(loop) for loop in loops]

    @property
    def session_count(self) -> int:
        """The number of clients that have logged in, also through other ports."""
        return self.sessions.count

    @property
    def obstacle(self) -> str:
        """Why it is not ready."""
        return self._error or "the commits of the primary are not acknowledged by a majority"

    def is_ready(self) -> bool:
        """Return whether a new connection should be served now. Slow barriers give no lease, but let replies pass."""
        return not self._error and now_s() < self.usable_at + LEASE_S

    @property
    def is_draining(self) -> bool:
        """Whether only cancels are served now."""
        return self.sessions.drains.holds_connections

    @property
    def condition(self) -> Condition:
        """What the listener of this port must know."""
        return self.sessions.drain_condition(self._context.setup.address)

    def renew_lease(self, begun_at: float) -> None:
        """Handle the grants of a majority, whose WAL advances."""
        now = now_s()
        if now > self._failed_at + LEASE_S:  # since then, the next attempt has been waiting for the standbys
            self._error, self.usable_at = "", now
        self._leases.pass_on(self._gate.renew(begun_at, now))
        self._context.announce_change()

    def end_sessions(self) -> None:
        """Close all connections."""
        self.sessions.end_all()

    def close(self) -> None:
        """End the sessions and the barriers, and drop the held replies."""
        for task in self._tasks:
            task.cancel()
        self.interrupts.close()
        self._barrier_session.close()
        self._read_session.close()
        self._leases.reset()
        self.sessions.close()
        self.answers.close()

    def paused(self) -> contextlib.AbstractAsyncContextManager[None]:
        """Hold all replies during a block."""
        return self._leases.paused()

    async def wait_for_barrier(self, on_progress: Callable[[], None]) -> None:
        """Return when a majority has all WAL up to now. After `close`, that is never."""
        asked_at = progressed_at = now_s()
        while self._confirmed_at <= asked_at:
            if self.usable_at > progressed_at:
                progressed_at = self.usable_at
                on_progress()
            self._needs_barrier.set()
            await self._context.wait_for_change()

    async def _barrier_position(self, on_progress: Callable[[], None]) -> int:
        """Return the answer for a standby's readers. It lets their replies pass, so a cut holds it too."""
        await self.wait_for_barrier(on_progress)
        while self._gate.is_paused:  # a barrier follows the end of a cut
            await self._context.wait_for_change()
        return self._confirmed_lsn

    def _amend(self, condition: Condition) -> Condition:
        chosen = self.choice.chosen(self._context.spare_count, now_s())
        return replace(
            condition,
            standby_ports=self.answers.ports,
            chosen_ports=chosen.ports,
            refuses_readers=chosen.is_refused,
            holds_readers=chosen.is_held,
        )

    async def _run_barriers(self) -> None:
        while True:
            self._needs_barrier.clear()
            barrier = self._gate.begin_barrier(now_s())
            pids = [cancel.pid for cancel in barrier.cancels]
            try:
                backends, lsn = await self._barrier_session.run(look_and_commit, pids)
            except SqlFailed as cause:
                self._gate.shut()
                self._leases.pass_on()
                self._error, self._failed_at = f"the port cannot commit on the primary: {cause}", now_s()
                self._context.log("barrier", f"cannot commit: {cause}")
                await asyncio.sleep(_RETRY_INTERVAL_S)
                continue
            self._error, self.usable_at = "", now_s()
            self._confirmed_at, self._confirmed_lsn = barrier.begun_at, lsn
            self._leases.pass_on(self._gate.acknowledge(barrier, backends, self.usable_at))
            self._context.announce_change()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(barrier.begun_at + _BARRIER_INTERVAL_S - now_s()):
                    await self._needs_barrier.wait()

    async def _enforce_limits(self) -> None:
        limits = self._context.limits
        while True:
            await asyncio.sleep(_REVIEW_INTERVAL_S)
            now = now_s()
            # The oldest time of each client prevails.
            held_since = {client: held.held_at for held in reversed(self._gate.held) for client in held.need.clients}
            for client, held_at in held_since.items():
                self._limit_held_replies(client, held_at, now)
            for pid in self._gate.stalled_cancels(now - limits.cancel_s):
                if (record := self.sessions.by_pid.get(pid)) is not None:
                    record.end()
                    self._context.report_loss(f"their cancels had no effect within {limits.cancel_s:g} s")

    def _limit_held_replies(self, client: int, held_at: float, now: float) -> None:
        """A barrier takes as long as the WAL before it, so the limits count only the time without progress."""
        limits, record = self._context.limits, self.sessions.by_number.get(client)
        if record is None or record.verdict is Verdict.WAITING:  # it has ended, or is a cancel with its own limit
            return
        if now > max(held_at, self.usable_at) + limits.held_reply_s:
            record.end()
            self._context.report_loss(f"their replies have waited {limits.held_reply_s:g} s for a majority")
        elif record.login_deadline is not None and record.verdict is Verdict.ADMITTED and self.is_ready():
            postpone(record.login_deadline, limits.login_s)
