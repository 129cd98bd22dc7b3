"""RangeSubscription: follows the changes of a span of keys, with one waiting request for each of its ranges.

The span is cut into stretches, each with the time up to which its changes were reported. That time is valid on every
replica, and for both halves of a split, so a request can be repeated wherever the keys are now. The changes of a range
are reported in the order of their commit times. There is no order between ranges.

Each request is renewed every two election timeouts. An idle watch reads no keys, and its ranges sleep, apart from one
log entry in each half of `history_s`. If keys change while a watch starts, or while their range is reshaped or elects a
leader, the watch reads its keys in that range once.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from quorate.kernel.errors import HistoryCollected, OperationError, Unreachable
from quorate.node.server.ranges.clients import Clients
from quorate.node.server.ranges.exchange import Follow, Write
from quorate.node.server.ranges.host import Shared
from quorate.node.store import Change
from quorate.protocols.transactions import Span

FORMAT: Final = 3
"""The cluster format from which all nodes know `Follow`."""
_BEHIND_COUNT_MAX: Final = 100_000


@dataclass(eq=False, slots=True)
class _Stretch:
    start: bytes
    end: bytes
    since: int


class RangeSubscription:
    """Passes each change to a listener, or None once if changes may have been missed."""

    def __init__(
        self, shared: Shared, clients: Clients, span: Span, listener: Callable[[Change | None], None], since: int = 0
    ) -> None:
        self._shared = shared
        self._clients = clients
        self._span = span
        self._listener = listener
        self._database, self._prefix = shared.keyspace.database or 0, shared.keyspace.prefix.encode()
        self._starting = asyncio.Lock()
        self._is_ended = span[0] >= span[1]
        # By their starts.
        self._stretches: dict[bytes, _Stretch] = {}
        if since and not self._is_ended:
            self._begin(_Stretch(*span, since))

    async def start(self) -> None:
        """Wait until every later change will be reported. Raise Unreachable. Idempotent."""
        try:
            async with asyncio.timeout(2 * self._shared.context.config.request_timeout / 1e9), self._starting:
                if not self._stretches and not self._is_ended:
                    await self._clients.wait_for_clock()
                    since = await self._clients.gateway.close_time(self._span)
                    if not self._is_ended:
                        self._begin(_Stretch(*self._span, since))
        except TimeoutError:
            raise Unreachable("a range did not answer, so the watch has not started") from None

    def end(self) -> None:
        """Report nothing more."""
        self._is_ended = True
        self._stretches.clear()

    def _begin(self, stretch: _Stretch) -> None:
        self._stretches[stretch.start] = stretch
        self._shared.spawn(self._follow(stretch))

    def _is_current(self, stretch: _Stretch) -> bool:
        return self._stretches.get(stretch.start) is stretch

    async def _follow(self, stretch: _Stretch) -> None:
        try:
            while self._is_current(stretch):
                await self._advance(stretch)
        except OperationError:
            if self._is_current(stretch):
                self.end()
                self._listener(None)

    async def _advance(self, stretch: _Stretch) -> None:
        """Report the next changes of a stretch, and adapt it to the borders of its range."""
        gateway, since = self._clients.gateway, stretch.since
        first = page = await gateway.follow(Follow(stretch.start, stretch.end, since))
        if self._is_current(stretch) and first.end < stretch.end:
            self._begin(_Stretch(first.end, stretch.end, since))
            stretch.end = first.end
        writes: list[Write] = list(page.writes)
        while page.resume[0] < stretch.end and self._is_current(stretch):
            page = await gateway.follow(Follow(page.resume[0], stretch.end, since, first.at, page.resume[1]))
            writes += page.writes
            await asyncio.sleep(0)  # a copy on this node answers at once
            if len(writes) > _BEHIND_COUNT_MAX:
                raise HistoryCollected("the watch is too far behind")
        for time, key, kind in sorted(writes):
            if self._is_current(stretch):
                self._listener(Change(time, self._database, self._prefix + key, kind))
        stretch.since = first.at
        right = self._stretches.get(stretch.end)
        if right is not None and right.since == first.at and right.end <= first.end and self._is_current(stretch):
            stretch.end = self._stretches.pop(right.start).end
