"""Threads, locks, queues, executors and new event loops on a host.

Everything in `threading`, `queue` and `concurrent.futures` blocks in a lock or a `SimpleQueue`. Their methods are
replaced in the types themselves, so objects that were created at import also work.
"""

import _thread
import asyncio
import contextlib
import importlib
import os
import queue
import sys
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import thread as pools
from functools import partial
from typing import Any, Final

from quorate.kernel.processes import per_process
from quorate.sim.foreign.hosted import Replacements, after_import, on_host, replace_method
from quorate.sim.handles import DEAD, Gate
from quorate.sim.interfaces import HostProcess
from quorate.sim.running import running_incarnation
from quorate.sim.thread_loop import ThreadLoop

# The default size of executors depends on it.
CPU_COUNT: Final = 4
STALE: Final = (
    "sends work to a thread of a process that has ended: "
    "create connections, pools and engines when the program starts, not at import"
)

# The process that last acquired each lock.
_holders: Final[weakref.WeakKeyDictionary[Any, Gate]] = weakref.WeakKeyDictionary()
# The process that last read each `SimpleQueue`.
_readers: Final[weakref.WeakKeyDictionary[Any, Gate]] = weakref.WeakKeyDictionary()


def _wait_for(incarnation: HostProcess, lock: Any, timeout_s: float | None) -> bool:
    """Block until a lock is free. A global lock that a crashed process held is free, as in a new process."""

    def is_free() -> bool:
        return not lock.locked()

    holder = _holders.get(lock)
    if holder is not None and holder.state == DEAD and incarnation.is_alive:
        lock._at_fork_reinit()
    return incarnation.threads.block(is_free, timeout_s)


def _acquire_of(real: Any) -> Callable[..., Any]:
    def acquire(lock: Any, blocking: bool = True, timeout: float = -1) -> Any:  # noqa: FBT001, FBT002  its signature
        incarnation = running_incarnation()
        is_valid = timeout == -1 or (blocking and 0 <= timeout <= threading.TIMEOUT_MAX)
        if incarnation is None or not is_valid:  # the real lock raises the error
            return real(lock, blocking, timeout)
        if not real(lock, blocking=False):
            if not _wait_for(incarnation, lock, 0 if not blocking else None if timeout < 0 else timeout):
                return False
            real(lock)
        _holders[lock] = incarnation.threads.gate
        return True

    return acquire


def _restore_of(real: Any) -> Callable[..., Any]:
    def restore(incarnation: HostProcess, lock: Any, state: Any) -> None:
        _wait_for(incarnation, lock, None)
        real(lock, state)
        _holders[lock] = incarnation.threads.gate

    return on_host(restore)(real)


def _get(incarnation: HostProcess, items: Any, block: bool = True, timeout: float | None = None) -> Any:  # noqa: FBT001, FBT002
    _readers[items] = incarnation.threads.gate
    incarnation.threads.block(items.qsize, timeout if block else 0)
    return items.get_nowait()


def _put_of(real: Any) -> Callable[..., Any]:
    def put(incarnation: HostProcess, items: Any, item: Any) -> None:
        """Explain why a global aiosqlite connection hangs. It is not an error, because a new reader may start."""
        reader = _readers.get(items)
        if reader is not None and reader.state == DEAD and incarnation.is_alive:
            del _readers[items]
            incarnation.host.world.trace("", f"{incarnation.host.name} {STALE}")
        real(items, item)

    return on_host(put)(real)


def _start(incarnation: HostProcess, thread: threading.Thread) -> None:
    if thread.ident is not None:
        raise RuntimeError("threads can only be started once")
    incarnation.threads.start(thread)


def _join(incarnation: HostProcess, thread: threading.Thread, timeout: float | None = None) -> None:
    if thread.ident is None or thread is threading.current_thread():
        raise RuntimeError("cannot join the current thread, or one that is not started")
    incarnation.threads.block(lambda: id(thread) not in incarnation.threads.running, timeout)


def _main_thread_of(real: Any) -> Callable[..., Any]:
    return on_host(lambda incarnation: incarnation.threads.main.thread if incarnation.threads.main else real())(real)


def _in_own_pool(real: Any) -> Callable[..., Any]:
    """Use a copy of an executor for each process: a global one would count the threads of dead processes as idle."""

    def call(incarnation: HostProcess, pool: Any, /, *args: Any, **keywords: Any) -> Any:
        own = incarnation.threads.pools.get(pool)
        if own is None:
            own = incarnation.threads.pools[pool] = pools.ThreadPoolExecutor(
                pool._max_workers, pool._thread_name_prefix
            )
            for name in vars(pool).keys() & {"_initializer", "_initargs", "_create_worker_context"}:
                setattr(own, name, getattr(pool, name))
        result = real(own, *args, **keywords)
        # The interpreter must not wait for these threads when it exits.
        for thread in own._threads:
            pools._threads_queues.pop(thread, None)  # type: ignore[attr-defined]
        return result

    return on_host(call)(real)


def _separate_anyio_threads() -> None:
    """From version 4.17 on, anyio has one pool for all loops. A process must not use the threads of another."""
    if "anyio" in sys.modules:
        backend = importlib.import_module("anyio._backends._asyncio")
        if kind := getattr(backend, "WorkerThreadPool", None):
            per_process(kind, workers=lambda _: set(), idle_workers=lambda _: {})


def _become_simulated(incarnation: HostProcess, loop: Any, selector: object = None) -> None:
    loop.__class__ = ThreadLoop
    loop.__init__(incarnation)


def _new_uvloop(incarnation: HostProcess) -> ThreadLoop:
    return ThreadLoop(incarnation, is_uvloop=True)  # type: ignore[abstract]  # its parts provide the other methods


def _run_uvloop(incarnation: HostProcess, main: Any, **_: Any) -> Any:
    with asyncio.Runner(loop_factory=partial(_new_uvloop, incarnation)) as runner:
        return runner.run(main)


def replacements() -> Replacements:
    """Yield the functions that start threads and event loops."""
    yield threading.Thread, "start", on_host(_start)
    yield threading.Thread, "join", on_host(_join)
    yield threading, "main_thread", _main_thread_of
    yield pools.ThreadPoolExecutor, "submit", _in_own_pool
    yield pools.ThreadPoolExecutor, "shutdown", _in_own_pool
    yield os, "cpu_count", after_import(lambda _: CPU_COUNT)
    yield os, "process_cpu_count", after_import(lambda _: CPU_COUNT)
    yield asyncio.SelectorEventLoop, "__init__", on_host(_become_simulated)
    # The policy would outlive the run.
    yield asyncio, "set_event_loop_policy", on_host(lambda *_: None)
    with contextlib.suppress(ImportError):
        uvloop = importlib.import_module("uvloop")
        yield uvloop, "new_event_loop", on_host(_new_uvloop)
        yield uvloop, "run", on_host(_run_uvloop)


def install(undo: list[Callable[[], None]], objects: list[Any]) -> None:
    """Replace the blocking methods of locks and queues, including those that existing conditions have stored."""
    _separate_anyio_threads()
    recursive = type(threading.RLock())
    for kind in (_thread.LockType, recursive):
        acquire = _acquire_of(vars(kind)["acquire"])
        for name in ("acquire", "__enter__"):
            replace_method(kind, name, acquire, undo)
    replace_method(recursive, "_acquire_restore", _restore_of(vars(recursive)["_acquire_restore"]), undo)
    replace_method(queue.SimpleQueue, "get", on_host(_get)(queue.SimpleQueue.get), undo)
    replace_method(queue.SimpleQueue, "put_nowait", _put_of(queue.SimpleQueue.put_nowait), undo)
    for space in [vars(found) for found in objects if type(found) is threading.Condition]:
        for name in space.keys() & {"acquire", "_acquire_restore"}:
            undo.append(partial(space.__setitem__, name, space[name]))
            space[name] = getattr(space["_lock"], name)
