"""Serves readers from the server of this node, for as long as it follows the primary of one epoch."""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from quorate.postgresql.channel import Route
from quorate.postgresql.port.admission import Newcomers
from quorate.postgresql.port.client_handle import ClientHandle
from quorate.postgresql.port.context import Context, now_s
from quorate.postgresql.port.greetings import Condition
from quorate.postgresql.port.messages import CancelKey
from quorate.postgresql.port.own_session import OwnSession
from quorate.postgresql.port.reads.gate import ReadGate
from quorate.postgresql.port.reads.needs import Held, ReadNeeds
from quorate.postgresql.port.reads.questions import Asker
from quorate.postgresql.port.sessions import Sessions
from quorate.postgresql.positions import parse_lsn
from quorate.postgresql.session import Session, SqlFailed

# Without readers, questions only measure the lag.
_IDLE_INTERVAL_S: Final = 0.5
_RETRY_INTERVAL_S: Final = 0.1
_LOOK_INTERVAL_S_MIN: Final = 0.001
_LOOK_INTERVAL_S_MAX: Final = 0.05
_READ_TIMEOUT_S: Final = 2.0


class Standby:
    """`may_ask` returns whether the primary's port is there, and of a release that answers questions."""

    def __init__(
        self,
        context: Context,
        route: Route,
        needs: ReadNeeds,
        newcomers: Newcomers[ClientHandle],
        may_ask: Callable[[], bool],
    ) -> None:
        self._context, self._needs, self._may_ask = context, needs, may_ask
        self._gate: ReadGate[Held] = ReadGate()
        needs.reset(self._gate)
        self._asker = Asker(context, route)
        self._session = OwnSession(context, _READ_TIMEOUT_S)
        self._has_position = asyncio.Event()
        self._is_server_up = False
        self.sessions = Sessions(
            context, newcomers, self._session, self._signal, self._note_unreachable, self._amend, is_standby=True
        )
        self._tasks = [context.start(loop) for loop in (self._ask_questions(), self._follow_replay())]

    @property
    def heard_at(self) -> float:
        """When the primary has last shown that it has a majority."""
        return self._asker.heard_at

    @property
    def takes_readers(self) -> bool:
        """Whether a new session should be served here."""
        is_fresh = self._is_server_up and self._gate.lag_s(now_s()) < self._context.limits.reader_lag_s
        return is_fresh and not self.sessions.drains.holds_connections

    async def cancel(self, key: CancelKey) -> bool:
        """Pass a cancel request. Return False if its session is not here.

        The server drops a signal that comes before its statement. So another one follows a request that is held.
        """
        if (record := self.sessions.find(key)) is None:
            return False
        client = record.client
        has_requests = self._needs.has_requests(client.number)
        await self._signal(key)
        if has_requests and (relay := client.relay) is not None:
            await self._needs.wait_for_requests(client.number)
            await relay.catch_up()  # it has then written the request
            await self._signal(key)
        return True

    def close(self) -> None:
        """End the sessions and the questions."""
        for task in self._tasks:
            task.cancel()
        self._asker.close()
        self._session.close()
        self.sessions.close()
        self._needs.reset(None)

    def _amend(self, condition: Condition) -> Condition:
        return replace(condition, is_draining=not self.takes_readers)

    def _note_unreachable(self) -> None:
        self._is_server_up = False

    async def _signal(self, key: CancelKey) -> None:
        """A standby has no commits, so a cancel needs no care."""
        try:
            server = await self._context.hosts.connect(self._context.server_address)
        except OSError as cause:
            self._context.log("cancel", f"cannot pass a cancel request to the server: {cause}")
            return
        with contextlib.closing(server):
            server.write(key.request())
            await server.pump(lambda _answer: None)

    async def _ask_questions(self) -> None:
        gate, needs_question = self._gate, self._needs.needs_question
        while True:
            needs_question.clear()
            gate.ask(now_s())
            if (lsn := await self._ask()) is None:
                gate.abandon_question()
                await asyncio.sleep(_RETRY_INTERVAL_S)
                continue
            self._needs.pass_on(gate.note_answer(lsn))
            self._has_position.set()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_IDLE_INTERVAL_S):
                    await needs_question.wait()

    async def _ask(self) -> int | None:
        with contextlib.suppress(OSError):  # the probes report a primary that is not usable
            if self._may_ask():
                return await self._asker.ask()
        return None

    async def _follow_replay(self) -> None:
        """The looks become rarer the longer the replay has not reached a position."""
        while await self._has_position.wait():
            self._has_position.clear()
            reached_at = now_s()
            while self._gate.awaits_replay:
                if await self._look():
                    reached_at = now_s()
                if self._gate.awaits_replay:
                    await asyncio.sleep(
                        min(max((now_s() - reached_at) / 4, _LOOK_INTERVAL_S_MIN), _LOOK_INTERVAL_S_MAX)
                    )

    async def _look(self) -> bool:
        """Return whether requests have passed."""
        took_readers = self.takes_readers
        try:
            lsn = await self._session.run(_replayed_lsn)
        except SqlFailed:  # it is starting, or the supervisor reports why not
            self._is_server_up = False
            await asyncio.sleep(_RETRY_INTERVAL_S)
            return False
        self._is_server_up = True
        self._needs.pass_on(requests := self._gate.note_replay(lsn, now_s()))
        if self.takes_readers != took_readers:
            self.sessions.announce_condition()
        return bool(requests)


def _replayed_lsn(session: Session) -> int:
    """A server that has not been in recovery has none."""
    return parse_lsn(session.value("SELECT coalesce(pg_last_wal_replay_lsn(), '0/0')"))
