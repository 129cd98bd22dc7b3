"""KeyTurns: the requests of one gateway take turns on a key, instead of making each other's commits fail."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Hashable, Iterable
from typing import Final

from quorate.kernel.errors import Overloaded

KEY_COUNT_MAX: Final = 64
"""A request takes turns on this many of its keys."""


class KeyTurns:
    """A queue for each key that is in use."""

    def __init__(self) -> None:
        # For each key, the end of the last request in its queue.
        self._last: dict[Hashable, asyncio.Event] = {}

    @contextlib.asynccontextmanager
    async def take(
        self, keys: Iterable[Hashable], timeout_s: float, *, is_optional: bool = False
    ) -> AsyncIterator[None]:
        """Wait for the earlier requests on the first keys. After the timeout, go on or raise Overloaded."""
        own, ended = list(dict.fromkeys(keys))[:KEY_COUNT_MAX], asyncio.Event()
        earlier = [self._last[key] for key in own if key in self._last]
        self._last |= dict.fromkeys(own, ended)
        try:
            if earlier and not await _have_ended(earlier, timeout_s) and not is_optional:
                raise Overloaded("too many requests wait for the keys of this one; it was not executed")
            yield
        finally:
            ended.set()
            for key in own:
                if self._last.get(key) is ended:
                    del self._last[key]


async def _have_ended(events: list[asyncio.Event], timeout_s: float) -> bool:
    try:
        async with asyncio.timeout(timeout_s):
            for event in events:
                await event.wait()
    except TimeoutError:
        return False
    return True
