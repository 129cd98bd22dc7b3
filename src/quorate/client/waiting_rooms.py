"""Keeps most of a client's waiters for one lock in its own process.

Each waiter in the cluster renews its place, and each renewal costs the node time for all waiters. A thousand of them
would leave no time for anything else.
"""

import asyncio
import contextlib
from collections import Counter
from collections.abc import AsyncIterator
from typing import Final

ASKING_COUNT_MAX: Final = 64


class WaitingRooms:
    """The waiters of one client, by their event loop and the name of their lock."""

    def __init__(self) -> None:
        self._doors: dict[tuple[object, bytes], asyncio.Semaphore] = {}
        self._counts: Counter[tuple[object, bytes]] = Counter()

    @contextlib.asynccontextmanager
    async def turn_to_ask(self, name: bytes) -> AsyncIterator[None]:
        """Enter the block, in the order of the calls, when few others of this event loop are in it."""
        key = (asyncio.get_running_loop(), name)
        if key not in self._doors:
            self._doors[key] = asyncio.Semaphore(ASKING_COUNT_MAX)
        self._counts[key] += 1
        try:
            async with self._doors[key]:
                yield
        finally:
            self._counts[key] -= 1
            if not self._counts[key]:
                del self._counts[key], self._doors[key]
