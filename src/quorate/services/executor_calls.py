"""Follows the calls that asynchronous work passes to `asyncio.to_thread` and `run_in_executor`.

Cancelling the task that awaits such a call leaves its thread running, and asyncio offers no way to learn when that
ends. Any executor may be passed, so replacing the default one is not enough. Therefore a worker wraps `run_in_executor`
of its event loop. The wrapper changes nothing for callers outside of the work.

Each attempt can run 32 calls of `to_thread` at once, whatever the others do, unless the program sets a default
executor.
"""

import asyncio
import concurrent.futures
import contextlib
import functools
import logging
import os
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, Final

from quorate.base.system.shutdown import LastingPool
from quorate.client import Transaction
from quorate.services import django_connections
from quorate.services.attempts import WorkAttempt, latest
from quorate.services.error_reports import ErrorScope
from quorate.services.running import _threads, raise_instead_of_exit, run_function
from quorate.services.shrinking_pool import ShrinkingPool
from quorate.services.stopping import Threads, worker_threads

log = logging.getLogger("quorate.workers")

# Calls of one attempt that run at the same time. That is what asyncio allows a whole program on a large machine.
_THREAD_COUNT_MAX: Final = 32
_Run = Callable[..., "asyncio.Future[Any]"]


class ExecutorCalls(WorkAttempt):
    """A block around one attempt. If that fails or is cancelled, the block ends only after the calls that still run.

    An attempt that succeeds is neither repeated nor handed on, so it may leave threads behind.
    """

    _own_pool: concurrent.futures.Executor | None = None
    # The executor of `sync_to_async`, once the attempt has used it.
    _shared_thread: concurrent.futures.Executor | None = None

    def __init__(
        self, loop: asyncio.AbstractEventLoop | None = None, work: object = None, timeout_s: float | None = None
    ) -> None:
        super().__init__(loop or asyncio.get_running_loop(), work)
        self.scope = ErrorScope()
        self._threads = threads = worker_threads.get()
        self.overseer = None if threads is None else threads.overseer
        # Each is done when its function has returned, or can no longer start.
        self._ends: dict[asyncio.Future[None], None] = {}
        if timeout_s is not None:
            self.ends_at = self.loop.time() + timeout_s

    async def __aenter__(self) -> None:
        own = getattr(self.loop, "__dict__", None)
        if own is not None and not isinstance(own.get("run_in_executor"), _Wrapper):
            wrapper = _Wrapper(self.loop)
            vars(self.loop).update(run_in_executor=wrapper, set_default_executor=wrapper.set_default)
        self.is_open = True
        latest.set(self)
        self.scope.enter(None if self._threads is None else self._threads.error_scope)
        if self.overseer is not None:
            self.overseer.on_begin(self)

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, _trace: object) -> None:
        self.is_open = False
        try:
            if self._ends and kind is not GeneratorExit:
                await self._close(kind)
        finally:
            self.scope.leave()
            self.work = self._own_pool = self.coroutine = None  # a job and its attempt would refer to each other
            if self._shared_thread is not None:
                with contextlib.suppress(RuntimeError):  # the process ends
                    self._shared_thread.submit(django_connections.leave_shared_thread, self)
            if self.overseer is not None:
                self.overseer.on_end(self)
        if error is not None:
            raise_instead_of_exit(error)

    async def _close(self, kind: type[BaseException] | None) -> None:
        task = asyncio.current_task()
        if kind is None and not (task and task.cancelling()):
            for end in list(self._ends):
                self._end(end)
            return
        notice = "an attempt has failed or was cancelled, but keeps its work until %d of its threads have ended"
        warning = self.loop.call_later(1, lambda: log.warning(notice, len(self._ends)))
        try:
            await Threads().outlast(asyncio.gather(*self._ends))
        finally:
            warning.cancel()

    def _end(self, end: asyncio.Future[None]) -> None:
        if end in self._ends:
            del self._ends[end]
            if not end.cancelled():
                end.set_result(None)

    def _pool(self) -> concurrent.futures.Executor:
        """Return an executor in which a call never waits for those of other attempts."""
        if not self._ends:
            return _threads(os.getpid())
        self._own_pool = self._own_pool or LastingPool(_THREAD_COUNT_MAX, "handler")
        return self._own_pool

    def _start(self, run: _Run, executor: Any, function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
        # Unlike the future of the loop, this one cannot be cancelled once the function runs.
        call: concurrent.futures.Future[Any] = concurrent.futures.Future()

        def guarded() -> object:
            if not call.set_running_or_notify_cancel():
                return None
            try:
                return self.call(function, *args)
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
                call.add_done_callback(lambda _: self.loop.call_soon_threadsafe(self._end, end))

        if executor is None or type(executor) in (concurrent.futures.ThreadPoolExecutor, LastingPool, ShrinkingPool):
            result = run(executor, guarded)
        else:  # it may have to pickle the function
            result = run(SimpleNamespace(submit=submit), function, *args)
        self._ends[end := self.loop.create_future()] = None
        self.note_wait(result)
        self.note_wait(end)
        if self._threads is not None:
            self._threads.add(end)
        result.add_done_callback(on_result)
        return result


class _Wrapper:
    """Replaces `run_in_executor` of one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._run: _Run = loop.run_in_executor
        self._set_default = loop.set_default_executor
        # Whether the program has chosen a default executor, perhaps for its size or its initializer.
        default = getattr(loop, "_default_executor", None)
        self._has_default = getattr(default, "_thread_name_prefix", "asyncio") != "asyncio"

    def set_default(self, executor: concurrent.futures.ThreadPoolExecutor) -> None:
        self._set_default(executor)
        self._has_default = True

    def __call__(self, executor: Any, func: Callable[..., Any], *args: Any) -> Any:
        calls = latest.get()
        if not isinstance(calls, ExecutorCalls) or not calls.is_open or calls.loop is not self._loop:
            return self._run(executor, func, *args)
        if executor is None:
            func = functools.partial(django_connections.like_a_request, func)
        elif django_connections.is_shared(executor):
            calls._shared_thread = executor
            func = functools.partial(django_connections.in_shared_thread, calls, func)
        if executor is None and not self._has_default:
            executor = calls._pool()
        return calls._start(self._run, executor, func, args)


async def run_after_commit(tx: Transaction, timeout_s: float | None) -> None:
    """Call what has waited for the commit of a handler. The work is done, so an error is only logged."""
    functions, tx._after_commit = tx._after_commit, ()
    for function in functions:
        calls = ExecutorCalls(timeout_s=timeout_s)
        try:
            async with asyncio.timeout(timeout_s), calls:
                await run_function(function)
        except Exception as error:
            calls.scope.report(error, "on_commit")
            log.exception("%r has failed after the commit", function)
