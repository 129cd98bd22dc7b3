"""Forwards the commands of any event loop to a client that belongs to another one."""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from quorate.client import ClosedError, Consistency, KeyChange
from quorate.kernel.errors import Stopped
from quorate.services import Client

T = TypeVar("T")


class ForwardingExecutor:
    """Runs commands with the executor of a client, on the loop of that client."""

    def __init__(self, client: Client, loop: asyncio.AbstractEventLoop) -> None:
        self.env = client.executor.env
        self.rng = client.executor.rng
        # Commits name their user, and ports take their protection from the connection.
        self._user, self._password, self._tls = (
            getattr(client.executor, one, None) for one in ("_user", "_password", "_tls")
        )
        self._client = client
        self._loop = loop

    async def _forward(self, work: Coroutine[Any, Any, T]) -> T:
        if self._client.is_closed or self._loop.is_closed():
            work.close()
            raise ClosedError("this database is closed; get the current one from the app")
        caller = asyncio.current_task()
        assert caller is not None, "a coroutine runs in a task"
        cancel_count = caller.cancelling()
        try:
            return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._loop))
        except asyncio.CancelledError:
            if caller.cancelling() > cancel_count:
                raise
            raise Stopped("the database was closed during the call, which may have happened") from None

    async def write(self, args: list[bytes]) -> Any:
        """Run a command through the log."""
        return await self._forward(self._client.executor.write(args))

    async def read(self, args: list[bytes], consistency: Consistency) -> Any:
        """Run a read-only command."""
        return await self._forward(self._client.executor.read(args, consistency))

    async def send(self, args: list[bytes], *, is_write: bool) -> Any:
        """Run a command in a leaderless keyspace."""
        return await self._forward(self._client.executor.send(args, is_write=is_write))

    async def admin(self, args: list[bytes]) -> Any:
        """Run an administrative command."""
        return await self._forward(self._client.executor.admin(args))

    async def watch(self, prefix: bytes, listener: Callable[[KeyChange | None], None]) -> Callable[[], None]:
        """Call a listener, on the loop of the caller, for every change of a key with this prefix."""
        own_loop = asyncio.get_running_loop()
        has_ended = asyncio.Event()  # of the other loop

        async def keep(end: Callable[[], None]) -> None:
            try:
                await has_ended.wait()
            finally:
                end()

        async def start() -> None:
            end = await self._client.executor.watch(prefix, lambda change: call_on(own_loop, listener, change))
            self._client.spawn(keep(end), "forward a watch")

        try:
            await self._forward(start())
        except BaseException:  # the watch may have begun nevertheless
            call_on(self._loop, has_ended.set)
            raise
        return lambda: call_on(self._loop, has_ended.set)

    async def close(self) -> None:
        """Do nothing: the other client owns the connections."""


def call_on(loop: asyncio.AbstractEventLoop, function: Callable[..., object], *args: object) -> None:
    """Call a function on the loop of another thread, unless that loop is closed."""
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(function, *args)
