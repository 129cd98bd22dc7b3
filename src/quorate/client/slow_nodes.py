"""Decides whether a client should leave a node that answers, but slowly.

Slow requests only raise the question, because they may be expensive or wait for something. The client then times the
same cheap request on its node and on others. It moves if another node is much faster every time, or if its own says
that it is unhealthy. A client that has moved has no slow requests, and so never returns by itself.
"""

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from quorate.base.env import Address, Clock
from quorate.client.wire import Connection
from quorate.kernel import milliseconds, seconds
from quorate.kernel.errors import IndefiniteError, QuorateError, Unreachable

SLOW: Final = milliseconds(50)
"""Faster requests are not counted, and a smaller difference between nodes is not worth a move."""
_SLOW_COUNT_MIN: Final = 3
_FACTOR: Final = 3
_PROBE_COUNT: Final = 3
_PROBE_TIMEOUT_S: Final = 1.0
# Between two comparisons. It doubles while they find no better node.
_PAUSE_MIN, _PAUSE_MAX = seconds(1), seconds(8)


class SlowNodeWatch:
    """The slow requests of one client in one process."""

    def __init__(self, clock: Clock, connect: Callable[[Address], Awaitable[Connection]]) -> None:
        self.is_due = False
        self._clock = clock
        self._connect = connect
        self._slow_count = self._noted_at = 0
        self._pause: int = _PAUSE_MIN
        self._next_at: float = -math.inf

    def note_slow(self) -> None:
        """Count a slow request. Any thread may call this."""
        now = self._clock.now()
        if now - self._noted_at > _PAUSE_MAX:
            self._slow_count, self._pause = 0, _PAUSE_MIN
        self._slow_count, self._noted_at = self._slow_count + 1, now
        self.is_due = self._slow_count >= _SLOW_COUNT_MIN and now >= self._next_at

    async def find_better(self, current: Address, others: Sequence[Address]) -> Connection | None:
        """Return a connection to a node that is much faster than the current one; None if there is none."""
        try:
            # A new connection, because the probe must not wait behind the client's own requests.
            with contextlib.suppress(QuorateError), contextlib.closing(await self._connect(current)) as own:
                for address in others if await self._time(own) > SLOW else ():
                    with contextlib.suppress(QuorateError), contextlib.ExitStack() as failed:
                        other = failed.enter_context(contextlib.closing(await self._connect(address)))
                        if await self._is_faster(other, own):
                            failed.pop_all()
                            return other
            return None
        finally:
            self._slow_count, self._next_at = 0, self._clock.now() + self._pause
            self._pause, self.is_due = min(2 * self._pause, _PAUSE_MAX), False

    async def _is_faster(self, other: Connection, own: Connection) -> bool:
        for _ in range(_PROBE_COUNT):
            # At the same time, so that a pause of the cluster or of this process delays both.
            other_ns, own_ns = await asyncio.gather(self._time(other), self._time(own))
            if own_ns <= max(_FACTOR * other_ns, other_ns + SLOW):
                return False
        return True

    async def _time(self, connection: Connection) -> float:
        """Return the duration of a probe, ns."""
        began_at = self._clock.now()
        try:
            async with asyncio.timeout(_PROBE_TIMEOUT_S):
                await connection.request([b"QUORATE.PROBE"])
        except TimeoutError:
            pass
        except Unreachable, IndefiniteError:
            return math.inf
        return self._clock.now() - began_at
