"""The connection on which a standby's port asks the primary's port for barriers. `gate` says what an answer proves.

standby  a greeting with the purpose QUESTIONS
primary  ACCEPTED, if it serves that epoch
standby  QUESTION
primary  PROGRESS at intervals, while the standbys receive the WAL before the barrier
primary  ANSWER and the position; the next question may follow
"""

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable
from typing import Final

from quorate.base.env import parse_address
from quorate.postgresql.channel import Route
from quorate.postgresql.port import messages
from quorate.postgresql.port.approach import greet
from quorate.postgresql.port.context import Context, now_s, postpone
from quorate.postgresql.port.greetings import Greeting, Purpose
from quorate.postgresql.port.link import Link

_QUESTION: Final = b"?"
_ANSWER: Final = b"="
_POSITION_BYTES: Final = 8
# A new connection finds a healed network sooner than TCP's next attempt.
_SILENCE_S_MAX: Final = 3.0


class Asker:
    """The standby's side. It connects at its first question, and again after a failure."""

    def __init__(self, context: Context, route: Route) -> None:
        # When the primary has last answered, or reported progress.
        self.heard_at = -math.inf
        self._context, self._route = context, route
        self._link: Link | None = None

    async def ask(self) -> int:
        """Return the position of a barrier that begins after this call. Raise OSError."""
        try:
            async with asyncio.timeout(_SILENCE_S_MAX) as deadline:
                link = self._link = self._link or await self._connect()
                link.write(_QUESTION)
                while (kind := await link.take(1)) == messages.PROGRESS:
                    self.heard_at = now_s()
                    postpone(deadline, _SILENCE_S_MAX)
                if kind != _ANSWER:
                    raise ConnectionError("the answer is malformed")
                lsn = int.from_bytes(await link.take(_POSITION_BYTES))
        except BaseException:
            self.close()  # a late answer must not be taken for that of the next question
            raise
        self.heard_at = now_s()
        return lsn

    def close(self) -> None:
        """Close the connection."""
        if self._link is not None:
            self._link.abort()
            self._link = None

    async def _connect(self) -> Link:
        context, address = self._context, parse_address(self._route.address, "the address of the primary")
        greeting = Greeting(self._route.epoch, Purpose.QUESTIONS, context.setup.address, "", context.certificate_digest)
        try:
            link, answer = await greet(context, address, greeting)
        except UnicodeError as cause:  # a malformed name of a host
            raise ConnectionError(cause) from cause
        if answer != messages.ACCEPTED:
            link.abort()
            raise ConnectionError("it does not answer questions")
        return link


class Answers:
    """The primary's side, for one epoch.

    Args:
        context: that of the port.
        barrier_position: returns an answer. It calls its argument whenever the standbys advance meanwhile.
    """

    def __init__(self, context: Context, barrier_position: Callable[[Callable[[], None]], Awaitable[int]]) -> None:
        self._context, self._barrier_position = context, barrier_position
        self._asked_at: dict[str, float] = {}
        self._tasks: set[asyncio.Task[object]] = set()
        self._is_closed = False

    @property
    def ports(self) -> tuple[str, ...]:
        """The ports that may have readers. One that has asked nothing for `outage_s` has ended them."""
        limits = self._context.limits
        return tuple(sorted(port for port, moment in self._asked_at.items() if now_s() < moment + limits.outage_s))

    async def serve(self, link: Link, port: str) -> None:
        """Answer the questions of a port until it closes the connection. Raise OSError."""
        if self._is_closed or (task := asyncio.current_task()) is None:
            return

        def report_progress() -> None:
            self._asked_at[port] = now_s()
            link.write(messages.PROGRESS)

        with contextlib.ExitStack() as cleanup:
            self._tasks.add(task)
            cleanup.callback(self._tasks.discard, task)
            while await link.take(1) == _QUESTION:
                self._asked_at[port] = now_s()
                lsn = await self._barrier_position(report_progress)
                link.write(_ANSWER + lsn.to_bytes(_POSITION_BYTES))

    def close(self) -> None:
        """End all connections."""
        self._is_closed = True
        for task in self._tasks:
            task.cancel()
