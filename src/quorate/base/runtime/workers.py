"""Worker threads that all nodes of a process share, so that their number does not grow with groups and stores."""

import functools
import os
import queue
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from typing import Any, Final, ParamSpec, TypeVar

from quorate.kernel.errors import ConfigError

P = ParamSpec("P")
T = TypeVar("T")


class _SerialExecutor(Executor):
    """Runs its work in order, in one daemon thread. Raises RuntimeError if that cannot be started.

    Unlike a `ThreadPoolExecutor`, it still works after the main thread has returned; see `base.system.shutdown`.
    """

    def __init__(self, name: str) -> None:
        self._calls: queue.SimpleQueue[tuple[Future[Any], Callable[[], object]] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        while call := self._calls.get():
            future, work = call
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(work())
                except BaseException as error:  # noqa: BLE001
                    future.set_exception(error)
            del call, future, work  # they may hold a whole checkpoint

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


class Workers:
    """A limited number of threads. Each runs while it has a user."""

    def __init__(self, name: str, count_max: int) -> None:
        self._name = name
        self._count_max = count_max
        self._forget()
        os.register_at_fork(after_in_child=self._forget)

    def _forget(self) -> None:
        self._lock = threading.Lock()
        self._user_counts: dict[_SerialExecutor, int] = {}

    def take(self) -> Executor:
        """Return an executor that runs all its work in one thread, in order. Shut it down after use.

        Raises:
            ConfigError: not even one thread can be started.
        """
        with self._lock:
            if len(self._user_counts) < self._count_max:
                try:  # it starts now, so that a checkpoint cannot fail for lack of a thread
                    self._user_counts[_SerialExecutor(self._name)] = 0
                except RuntimeError as cause:
                    if not self._user_counts:
                        raise no_thread(cause) from cause
            thread = min(self._user_counts, key=self._user_counts.__getitem__)
            self._user_counts[thread] += 1
        return _Share(thread, self._release)

    def _release(self, thread: _SerialExecutor) -> None:
        with self._lock:
            user_count = self._user_counts.pop(thread, 1) - 1
            if user_count:
                self._user_counts[thread] = user_count
                return
        thread.shutdown()


def no_thread(cause: RuntimeError) -> ConfigError:
    """Return the error for a thread that cannot be started."""
    return ConfigError(
        f"this process cannot start a thread ({cause}); close other stores, or raise ulimit -u, ulimit -v or TasksMax"
    )


class _Share(Executor):
    """The work of one user of a thread."""

    def __init__(self, thread: _SerialExecutor, release: Callable[[_SerialExecutor], None]) -> None:
        self._thread = thread
        self._release = release
        self._is_shut_down = False

    def submit(self, work: Callable[P, T], /, *args: P.args, **options: P.kwargs) -> Future[T]:
        if self._is_shut_down:
            raise RuntimeError("cannot schedule new futures after shutdown")
        return self._thread.submit(work, *args, **options)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: FBT001, FBT002
        """Wait for all submitted work, and give the thread back."""
        if not self._is_shut_down and not sys.is_finalizing():  # by then, daemon threads no longer run
            self._is_shut_down = True
            try:
                last = self._thread.submit(int)
            except RuntimeError:  # this is a child of fork(), which lacks the thread
                return
            last.result()
            self._release(self._thread)


STATE_WORKERS: Final = Workers("state", 8)
"""They write the state files."""
SYNC_WORKERS: Final = Workers("sync", 16)
"""They sync the logs. They are separate, because a checkpoint must not delay a write."""
