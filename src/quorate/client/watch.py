"""Watches report every change of a range of keys. They raise an error if changes may have been missed."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from types import TracebackType
from typing import Self

from msgspec.structs import replace

from quorate.client.executor import Executor, KeyChange
from quorate.kernel.errors import ConnectionLost

BACKLOG_COUNT_MAX = 100_000
"""Maximum number of changes that wait for a slow caller. The watch fails above it."""


class Watch:
    """Reports every change of the keys with a prefix. For one task at a time.

    Entering the block starts the watch, so reads inside it miss no change:

        async with db.watch("config:") as changes:
            colour = await db.get("config:colour")
            async for change in changes:
                colour = await db.get("config:colour")

    Without `async with`, the first step of the iteration starts the watch, and changes before it are not reported.

    Raises:
        ConnectionLost: Raised by the iteration if changes may have been missed: the node was unreachable, lost its
            majority or installed a snapshot, a range had no leader, a flush removed thousands of watched keys,
            or more than `BACKLOG_COUNT_MAX` changes waited. Start a new watch, then read again.
    """

    def __init__(self, executor: Executor, prefix: bytes, hidden_prefix: bytes = b"") -> None:
        self._executor = executor
        self._prefix, self._hidden_bytes = hidden_prefix + prefix, len(hidden_prefix)
        # None at the end means that changes were missed.
        self._changes: deque[KeyChange | None] = deque()
        self._arrived = asyncio.Event()
        self._end: Callable[[], None] | None = None
        self._is_closed = False

    @property
    def is_started(self) -> bool:
        """Whether the watch has started."""
        return self._end is not None

    async def start(self) -> None:
        """Start the watch: every change after this call returns is reported. A second call does nothing."""
        if self._end is None and not self._is_closed:
            self._end = await self._executor.watch(self._prefix, self._take)

    def _take(self, change: KeyChange | None) -> None:
        if self._changes and self._changes[-1] is None:
            return
        if len(self._changes) >= BACKLOG_COUNT_MAX:
            self._changes.clear()
            change = None
        self._changes.append(change)
        self._arrived.set()

    async def aclose(self) -> None:
        """End the watch and any iteration over it."""
        self._is_closed = True
        self._arrived.set()
        if self._end is not None:
            self._end()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.aclose()

    def __aiter__(self) -> AsyncIterator[KeyChange]:
        return self if self.is_started else self._iterate()

    async def _iterate(self) -> AsyncIterator[KeyChange]:
        """Start the watch; close it when the iteration ends."""
        async with self:
            async for change in self:
                yield change

    async def __anext__(self) -> KeyChange:
        await self.start()
        while not self._changes and not self._is_closed:
            self._arrived.clear()
            await self._arrived.wait()
        if self._is_closed:
            raise StopAsyncIteration
        change = self._changes[0]
        if change is None:  # stays in the queue, so that every later call raises too
            assert self._end is not None, "only a started watch gets changes"
            self._end()
            raise ConnectionLost("changes may have been missed: start a new watch, then read again")
        self._changes.popleft()
        return replace(change, key=change.key[self._hidden_bytes :]) if self._hidden_bytes else change
