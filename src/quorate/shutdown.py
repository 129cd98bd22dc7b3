"""Keeps stores and clients working until all code of the program has ended.

When the main thread returns, Python takes three steps:

1. Every `ThreadPoolExecutor` begins to refuse work, and its module can no longer be imported.
2. It waits for the threads that are not daemons. They may run for days.
3. It calls the functions of `atexit`, the newest first.

A program may use its database in each of them. So `LastingPool` and the threads of `runtime` survive the first step,
and we close in the third. `import quorate` loads this module, so functions that the program registers later run first.
"""

import atexit
import contextlib
import functools
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Final, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")

closers: Final[list[Callable[[], object]]] = []
"""What to call at the end of the process, the newest first."""


@atexit.register
def _close_all() -> None:
    with contextlib.ExitStack() as stack:  # an error of one does not keep the others from running
        for close in closers:
            stack.callback(close)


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
