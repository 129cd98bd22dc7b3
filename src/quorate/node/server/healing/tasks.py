"""The background tasks of healing, at most one of each name at a time."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from quorate.base.env import Background
from quorate.kernel.errors import OperationError

log = logging.getLogger("quorate.healing")

_RETRY_AFTER_S: Final = 0.5


class Repairs:
    """Runs work that can be repeated, and remembers why it has not succeeded."""

    def __init__(self, background: Background) -> None:
        self._background = background
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._obstacles: dict[str, str] = {}

    def begin(self, name: str, work: Callable[[], Awaitable[None]]) -> None:
        """Start work, unless it runs or has just failed. The name completes the sentence "cannot …"."""
        if name not in self._tasks or self._tasks[name].done():
            self._tasks[name] = self._background.keep(lambda: self._attempt(name, work), name)

    async def _attempt(self, name: str, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        except OperationError as cause:
            if self._obstacles.get(name) != (text := f"cannot {name} yet: {cause}"):
                log.warning("%s", text)
                self._obstacles[name] = text
            await asyncio.sleep(_RETRY_AFTER_S)
        else:
            self._obstacles.pop(name, None)

    def look(self) -> None:
        """Forget the work that has ended and was not begun again."""
        for name in [name for name, task in self._tasks.items() if task.done()]:
            del self._tasks[name]
            self._obstacles.pop(name, None)

    def obstacles(self) -> list[str]:
        """Describe the work whose last attempt has failed."""
        return list(self._obstacles.values())

    async def stop(self) -> None:
        """Cancel all work."""
        for task in self._tasks.values():
            task.cancel()
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)
