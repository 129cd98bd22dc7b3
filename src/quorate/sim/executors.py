"""`run_in_executor`: in simulated threads, or at once in a world that has no threads."""

import asyncio
import concurrent.futures
from collections.abc import Callable
from typing import Any, Final

from quorate.sim.futures import settle
from quorate.sim.interfaces import HostLoop
from quorate.sim.running import between_tasks, current

DELAY_NS_MAX: Final = 200_000


class Executors:
    """The executors of one event loop."""

    def __init__(self, loop: HostLoop) -> None:
        self._loop = loop
        self._default: concurrent.futures.Executor | None = None

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:
        """Call a function outside the event loop."""
        if self._loop.incarnation.host.world.has_inline_executors:
            with between_tasks():
                return self._run_inline(func, args)
        if executor is None:
            executor = self._default = self._default or concurrent.futures.ThreadPoolExecutor(None, "asyncio")
        return asyncio.wrap_future(executor.submit(func, *args), loop=self._loop)

    def _run_inline(self, func: Callable[..., Any], args: tuple[Any, ...]) -> asyncio.Future[Any]:
        """Call the function at once and return its result after a seeded delay."""
        loop, incarnation = self._loop, self._loop.incarnation
        host, future, outer = incarnation.host, loop.create_future(), current.incarnation
        asyncio._set_running_loop(None)
        began_at = host.departs_at()
        current.incarnation, incarnation.inline_ns = incarnation, 0
        result, failure = None, None
        try:
            result = func(*args)
        except Exception as error:  # noqa: BLE001  passed to the awaiting task
            failure = error
        finally:
            blocked_ns = incarnation.inline_ns
            current.incarnation, incarnation.inline_ns = outer, None
            asyncio._set_running_loop(loop)
        delay = 1_000 + host.world.choices.stream("executor", host.name).below(DELAY_NS_MAX) + blocked_ns
        host.world.scheduler.at(began_at + delay, incarnation.gate, settle, future, result, failure)
        return future

    def set_default_executor(self, executor: Any) -> None:
        """Set the executor for calls that do not name one."""
        self._default = executor

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:
        """Wait for the functions that still run."""
        if self._default is not None:
            with concurrent.futures.ThreadPoolExecutor(1) as waiter:
                await self.run_in_executor(waiter, self._default.shutdown)

    def release(self) -> None:
        """End the threads as soon as they are idle."""
        if self._default is not None:
            self._default.shutdown(wait=False)
