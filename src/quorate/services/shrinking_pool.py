"""The threads in which a worker calls plain functions.

Each thread may keep a database connection. A `ThreadPoolExecutor` never ends a thread and uses all in turn, so the
backlog after one outage would leave a worker with its largest number of connections for good.
"""

import collections
import concurrent.futures
import contextlib
import itertools
import time
from collections.abc import Callable
from typing import Final, NamedTuple, ParamSpec, TypeVar

from quorate.base.system.shutdown import LastingPool
from quorate.kernel.processes import per_process
from quorate.services import django_connections

P = ParamSpec("P")
T = TypeVar("T")

_IDLE_S_MAX: Final = 60.0


class _Idle(NamedTuple):
    # A pool of one thread, so that the interpreter treats it like any other at its exit.
    thread: LastingPool
    since_s: float


class ShrinkingPool(concurrent.futures.Executor):
    """Runs each call at once, in the thread that was last in use. A call ends the threads that idled for a minute.

    It has no limit, because services limit their own concurrency. In a small pool such as asyncio's, functions that
    call each other could deadlock, and long ones would block name lookups.
    """

    def __init__(self, thread_name: str) -> None:
        self._thread_name = thread_name
        self._numbers = itertools.count()
        # Ordered from the oldest to the newest. A deque removes an entry atomically, so two calls never get one thread.
        self._idle: collections.deque[_Idle] = collections.deque()

    def submit(self, work: Callable[P, T], /, *args: P.args, **options: P.kwargs) -> concurrent.futures.Future[T]:
        """Run a function in a thread."""
        idle = self._idle
        try:
            thread = idle.pop().thread
        except IndexError:
            thread = LastingPool(1, f"{self._thread_name}-{next(self._numbers)}")
        self._end_unused_threads()
        future = thread.submit(work, *args, **options)
        future.add_done_callback(lambda _: idle.append(_Idle(thread, time.monotonic())))
        return future

    def _end_unused_threads(self) -> None:
        with contextlib.suppress(IndexError):  # none is idle
            while self._idle[0].since_s < time.monotonic() - _IDLE_S_MAX:
                thread = self._idle.popleft().thread
                thread.submit(django_connections.close_own)
                thread.shutdown(wait=False)


per_process(ShrinkingPool, _numbers=lambda _: itertools.count(), _idle=lambda _: collections.deque())
