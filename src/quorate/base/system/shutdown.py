"""Keeps stores and clients working until all code of the program has ended.

When the main thread returns, Python takes three steps:

1. Every `ThreadPoolExecutor` begins to refuse work.
2. It waits for the threads that are not daemons. They may run for days.
3. It calls the functions of `atexit`, the newest first.

A program may use its database in each of them. So `LastingPool` and the threads of `runtime` survive the first step,
and we close after the third.
"""

import atexit
import concurrent.futures
import contextlib
import functools
import importlib
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Final, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")

closers: Final[list[Callable[[], object]]] = []
"""What to call at the end of the process, the newest first."""


class _LastAtExit:
    """Runs the closers after all functions of `atexit`, whenever those were registered.

    Django and SQLAlchemy import us only when they read their settings. By then the program may have registered its
    functions, and `logging` the one that flushes its handlers. Those would run after an ordinary function of ours. But
    `atexit` releases its functions only when it has called them all, and threads and modules still work at that time.
    """

    # A child of `multiprocessing` releases the functions of its parent without calling them.
    _is_exiting = False

    def __call__(self) -> None:
        self._is_exiting = True

    def __del__(self) -> None:
        if self._is_exiting:
            with contextlib.ExitStack() as stack:  # an error of one does not keep the others from running
                for close in closers:
                    stack.callback(close)


atexit.register(_LastAtExit())


def _import_thread_pools() -> None:
    """Import the module of `ThreadPoolExecutor`, also in a thread that first uses us after the first step.

    That module registers a function for the first step, which Python refuses afterwards. We then call the function
    ourselves, so the module has the same state as after an earlier import.
    """
    try:
        importlib.import_module("concurrent.futures.thread")
    except RuntimeError:
        missed: list[Callable[[], object]] = []
        register = vars(threading)["_register_atexit"]
        vars(threading)["_register_atexit"] = missed.append
        try:
            importlib.import_module("concurrent.futures.thread")
        finally:
            vars(threading)["_register_atexit"] = register
        for function in missed:
            function()


_import_thread_pools()


class LastingPool(concurrent.futures.ThreadPoolExecutor):
    """A pool that gives each call a thread of its own once the main thread has returned."""

    _is_shut_down = False

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: FBT001, FBT002
        """Refuse further calls."""
        self._is_shut_down = True
        super().shutdown(wait, cancel_futures=cancel_futures)

    def submit(self, work: Callable[P, T], /, *args: P.args, **options: P.kwargs) -> Future[T]:
        """Run a function in a thread."""
        try:
            return super().submit(work, *args, **options)
        except RuntimeError as refusal:
            # In the first step, a pool that has threads marks itself as shut down, and gives that as the reason.
            if self._is_shut_down or "shutdown" not in str(refusal):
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
