"""Keeps stores and clients working until all code of the program has ended.

When the main thread returns, Python takes three steps:

1. Every `ThreadPoolExecutor` begins to refuse work, and its module can no longer be imported.
2. It waits for the threads that are not daemons. They may run for days.
3. It calls the functions of `atexit`, the newest first.

A program may use its database in each of them. So our executors survive the first step, and we close in the third.
`import quorate` loads this module, so that we close after the functions that the program registers later.
"""

import atexit
import contextlib
import functools
import queue
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from typing import Any, Final, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")

closers: Final[list[Callable[[], object]]] = []
"""What to call at the end of the process, the newest first."""


@atexit.register
def _close_all() -> None:
    with contextlib.ExitStack() as stack:  # an error of one does not keep the others from running
        for close in closers:
            stack.callback(close)


class SerialExecutor(Executor):
    """Runs its work in order, in one daemon thread. Raises RuntimeError if that cannot be started."""

    def __init__(self, name: str) -> None:
        self._calls: queue.SimpleQueue[tuple[Future[Any], Callable[[], object]] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        while call := self._calls.get():
            _complete(*call)
            del call  # it may hold a whole checkpoint

    def submit(self, work: Callable[P, T], /, *args: P.args, **options: P.kwargs) -> Future[T]:
        """Run a function after those that were submitted earlier."""
        if not self._thread.is_alive():
            raise RuntimeError("the thread has ended, or belongs to the parent process")
        future: Future[T] = Future()
        self._calls.put((future, functools.partial(work, *args, **options)))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: FBT001, FBT002
        """Wait for all submitted work, and end the thread."""
        self._calls.put(None)
        self._thread.join()


class LastingPool(ThreadPoolExecutor):
    """A pool that gives each call a thread of its own once the main thread has returned."""

    def submit(self, work: Callable[P, T], /, *args: P.args, **options: P.kwargs) -> Future[T]:
        """Run a function in a thread."""
        try:
            return super().submit(work, *args, **options)
        except RuntimeError as refusal:
            if "interpreter shutdown" not in str(refusal):
                raise
        future: Future[T] = Future()
        call = functools.partial(work, *args, **options)
        threading.Thread(target=_complete, args=(future, call), name=self._thread_name_prefix, daemon=True).start()
        return future


def _complete(future: Future[T], call: Callable[[], T]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(call())
        except BaseException as error:  # noqa: BLE001
            future.set_exception(error)
