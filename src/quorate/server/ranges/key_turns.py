"""KeyTurns: the requests of one gateway take turns on a key, instead of making each other's commits fail."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterable
from typing import Final

from quorate.kernel.errors import Overloaded

_KEY_COUNT_MAX: Final = 64


class KeyTurns:
    """A queue for each key that is in use."""

    def __init__(self) -> None:
        # For each key, the end of the last request in its queue.
        self._last: dict[bytes, asyncio.Event] = {}

    @contextlib.asynccontextmanager
    async def take(self, keys: Iterable[bytes], timeout_s: float) -> AsyncIterator[None]:
        """Wait for the earlier requests on the first keys. Raise Overloaded after the timeout."""
        own, ended = list(dict.fromkeys(keys))[:_KEY_COUNT_MAX], asyncio.Event()
        earlier = [self._last[key] for key in own if key in self._last]
        self._last |= dict.fromkeys(own, ended)
        try:
            if earlier:
                await _wait(earlier, timeout_s)
            yield
        finally:
            ended.set()
            for key in own:
                if self._last.get(key) is ended:
                    del self._last[key]


async def _wait(events: list[asyncio.Event], timeout_s: float) -> None:
    try:
        async with asyncio.timeout(timeout_s):
            for event in events:
                await event.wait()
    except TimeoutError:
        raise Overloaded("too many requests wait for the keys of this one; it was not executed") from None
