"""How long a client waits for a new connection."""

import asyncio
from collections.abc import Awaitable, Callable

from quorate.base.env import ConnectionAttempt, Step, Streams
from quorate.client.wire import Connection
from quorate.kernel import SECOND, Duration
from quorate.kernel.errors import QuorateError, Unreachable


def new_attempt(streams: Streams, step_timeout: Duration) -> ConnectionAttempt:
    """Return an attempt to connect. Its lookup gets twice the time, because that of another node is as slow."""
    timeout_s = step_timeout / SECOND
    return ConnectionAttempt(streams, dict.fromkeys(Step, timeout_s) | {Step.LOOKUP: 2 * timeout_s})


class SharedOpening:
    """Opens the main connection of a client in a task of its own.

    Leases, rate limits and caches give each request about a second. If the attempt ended with the request that needed
    it, a client with only such requests would never connect over a slow link.
    """

    def __init__(self) -> None:
        self._task: asyncio.Task[Connection | QuorateError] | None = None

    async def connection(self, begin: Callable[[], Awaitable[Connection]]) -> Connection:
        """Return the result of the attempt in progress, or begin one."""

        async def attempt() -> Connection | QuorateError:
            try:
                return await begin()
            except QuorateError as failure:  # returned, because no caller may be left to take it
                return failure

        if self._task is None or self._task.done():
            self._task = asyncio.create_task(attempt(), name="connect to a node")
        task = self._task
        await asyncio.wait([task])
        if task.cancelled():
            raise Unreachable("this client is closed; nothing was sent")
        if isinstance(result := task.result(), QuorateError):
            raise result
        return result

    def cancel(self) -> None:
        """End the attempt in progress."""
        if self._task is not None:
            self._task.cancel()
