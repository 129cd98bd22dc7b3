"""Follows the calls that asynchronous work passes to `asyncio.to_thread` and `run_in_executor`.

Cancelling the task that awaits such a call leaves its thread running, and asyncio offers no way to learn when that
ends. Any executor may be passed, so replacing the default one is not enough. Therefore a worker wraps `run_in_executor`
of its event loop. The wrapper changes nothing for callers outside of the work.
"""

import asyncio
import concurrent.futures
import contextvars
import logging
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, Final

from quorate.services.running import raise_instead_of_exit
from quorate.services.stopping import Threads, worker_threads

log = logging.getLogger("quorate.workers")

_current: Final[contextvars.ContextVar["ExecutorCalls | None"]] = contextvars.ContextVar("calls", default=None)
_Run = Callable[..., "asyncio.Future[Any]"]


class ExecutorCalls:
    """A block around one attempt. If that fails or is cancelled, the block ends only after the calls that still run.

    An attempt that succeeds is neither repeated nor handed on, so it may leave threads behind.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop | None = None) -> None:
        self._loop = loop or asyncio.get_running_loop()
        self._threads = worker_threads.get()
        # Each is done when its function has returned, or can no longer start.
        self._ends: dict[asyncio.Future[None], None] = {}
        self._is_open = False

    async def __aenter__(self) -> None:
        own = getattr(self._loop, "__dict__", None)
        if own is not None and not isinstance(own.get("run_in_executor"), _Wrapper):
            own["run_in_executor"] = _Wrapper(self._loop)
        self._is_open = True
        _current.set(self)

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, _trace: object) -> None:
        self._is_open = False
        if self._ends and kind is not GeneratorExit:
            await self._close(kind)
        if error is not None:
            raise_instead_of_exit(error)

    async def _close(self, kind: type[BaseException] | None) -> None:
        task = asyncio.current_task()
        if kind is None and not (task and task.cancelling()):
            for end in list(self._ends):
                self._end(end)
            return
        notice = "an attempt has failed or was cancelled, but keeps its work until %d of its threads have ended"
        warning = self._loop.call_later(1, lambda: log.warning(notice, len(self._ends)))
        try:
            await Threads().outlast(asyncio.gather(*self._ends))
        finally:
            warning.cancel()

    def _end(self, end: asyncio.Future[None]) -> None:
        if end in self._ends:
            del self._ends[end]
            end.set_result(None)

    def _start(self, run: _Run, executor: Any, function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
        # Unlike the future of the loop, this one cannot be cancelled once the function runs.
        call: concurrent.futures.Future[Any] = concurrent.futures.Future()

        def guarded() -> object:
            if not call.set_running_or_notify_cancel():
                return None
            try:
                return function(*args)
            finally:
                call.set_result(None)

        def submit(*work: Any) -> object:
            nonlocal call
            call = executor.submit(*work)
            return call

        def on_result(_result: object) -> None:
            if call.cancel() or call.done():
                self._end(end)
            else:
                call.add_done_callback(lambda _: self._loop.call_soon_threadsafe(self._end, end))

        # The default executor is not accessible, and another one may have to pickle the function.
        result = run(None, guarded) if executor is None else run(SimpleNamespace(submit=submit), function, *args)
        self._ends[end := self._loop.create_future()] = None
        if self._threads is not None:
            self._threads.add(end)
        result.add_done_callback(on_result)
        return result


class _Wrapper:
    """Replaces `run_in_executor` of one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._run: _Run = loop.run_in_executor

    def __call__(self, executor: Any, func: Callable[..., Any], *args: Any) -> Any:
        calls = _current.get()
        if calls is None or not calls._is_open or calls._loop is not self._loop:
            return self._run(executor, func, *args)
        return calls._start(self._run, executor, func, args)
