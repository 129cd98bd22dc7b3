"""Requests that overlap, so that the command and the cluster work at the same time."""

import asyncio
from collections import deque
from collections.abc import Coroutine
from typing import Any, Final, Self

_COUNT_MAX: Final = 4


class InFlight:
    """A block with tasks. Its end waits for them. After an error none is left, and the error is raised unchanged."""

    def __init__(self) -> None:
        self._tasks: deque[asyncio.Task[None]] = deque()

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        """Add a task. It runs only while the caller awaits something."""
        self._tasks.append(asyncio.create_task(work))

    async def make_room(self, left_count: int = _COUNT_MAX - 1) -> None:
        """Wait for the oldest tasks, until this many are left."""
        for _ in range(2):  # in one turn of the loop a new task makes its request, and in the next one it is sent
            await asyncio.sleep(0)
        while len(self._tasks) > left_count:
            await self._tasks.popleft()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_cause: object) -> None:
        try:
            if kind is None:
                await self.make_room(0)
        finally:
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)
            self._tasks.clear()
