"""Renews leases from a thread while their event loop is blocked, so that a slow handler does not lose its work.

The event loop renews a lease after a third of it. The thread acts only after half of it, so it normally sends nothing.
A process that is paused or cut off loses its leases because the thread is paused or cut off too.
"""

import asyncio
import contextlib
import logging
import math
import sys
import threading
import time
import traceback
from collections.abc import Callable
from typing import Final

from quorate.base.env import Env
from quorate.base.runtime import new_thread_loop
from quorate.base.system.shutdown import LastingPool
from quorate.client import Lock, RemoteExecutor
from quorate.kernel import seconds

log = logging.getLogger("quorate.locks")

BLOCKED_S_MAX: Final = 1_800.0
"""A loop that is blocked for longer is considered stuck, and its leases end."""
_WARNING_INTERVAL_S: Final = 60.0
# Shorter than half of the shortest lease, so that a new lock need not wake the thread.
_SLEEP_S_MAX: Final = 0.4
_SLEEP_S_MIN: Final = 0.05
_TIMEOUT_S: Final = 3.0
_FRAME_COUNT: Final = 8


class LeaseKeeper:
    """The locks that one client holds. Its thread runs only while there are some.

    Args:
        renew: Renews some locks without their event loop; called in the thread.
    """

    def __init__(self, renew: Callable[[list[Lock]], None]) -> None:
        self._renew = renew
        self.forget()

    def forget(self) -> None:
        """Begin without locks and without a thread, also after fork()."""
        self._mutex = threading.Lock()
        self._locks: dict[bytes, Lock] = {}
        self._is_running = False
        # When the thread sent a probe that the loop has not yet answered.
        self._probed_at: float | None = None
        self._warn_after_s = 0.0

    def add(self, holder: bytes, lock: Lock) -> None:
        """Keep a lock of the running loop."""
        with self._mutex:
            self._locks[holder] = lock
            was_running, self._is_running = self._is_running, True
        if not was_running:
            owner = (asyncio.get_running_loop(), threading.get_ident())
            try:
                threading.Thread(target=self._run, args=owner, name="quorate leases", daemon=True).start()
            except RuntimeError as cause:  # the lock itself works without it
                self._is_running = False
                log.warning("leases will end if the event loop is blocked: %s", cause)

    def remove(self, holder: bytes) -> None:
        """Stop keeping a lock."""
        with self._mutex:
            self._locks.pop(holder, None)

    def clear(self) -> None:
        """Stop keeping all locks."""
        with self._mutex:
            self._locks.clear()

    def holds(self, holder: bytes) -> bool:
        """Return whether the client relies on a lease. If not, `extend_locally` can no longer change that."""
        with self._mutex:
            return holder in self._locks and self._locks[holder].holder is not None

    def extend_locally(self, locks: list[Lock]) -> None:
        """Renew leases without a command. This is safe if the only node asks `holds` before it ends a lease."""
        with self._mutex:
            for lock in locks:
                lock.extend()

    def _run(self, loop: asyncio.AbstractEventLoop, thread_id: int) -> None:
        sleep_s = _SLEEP_S_MAX
        while True:
            time.sleep(sleep_s)
            with self._mutex:
                locks = [lock for lock in self._locks.values() if lock.holder]
                if not locks or loop.is_closed():
                    self._is_running = False
                    return
            overdue = [lock for lock in locks if lock.overdue_in <= 0]
            if (overdue or self._probed_at is not None) and self._may_help(loop, thread_id) and overdue:
                try:
                    self._renew(overdue)
                except Exception:  # such as a lack of file descriptors; the next round may succeed
                    log.exception("cannot renew leases for a blocked event loop")
            sleep_s = max(_SLEEP_S_MIN, min(_SLEEP_S_MAX, *(lock.overdue_in for lock in locks)))

    def _may_help(self, loop: asyncio.AbstractEventLoop, thread_id: int) -> bool:
        """Measure how long the loop is blocked, and report it. Return False if it is stuck."""
        if (probed_at := self._probed_at) is None:
            self._probed_at, self._warn_after_s = time.monotonic(), _SLEEP_S_MAX / 2
            with contextlib.suppress(RuntimeError):  # it was just closed
                loop.call_soon_threadsafe(setattr, self, "_probed_at", None)
            return True
        blocked_s = time.monotonic() - probed_at
        if blocked_s >= BLOCKED_S_MAX and self._warn_after_s < math.inf:
            self._warn_after_s = math.inf
            log.error("the event loop is stuck for %d s, so its leases end; it is at\n%s", blocked_s, _stack(thread_id))
        elif blocked_s >= self._warn_after_s:
            self._warn_after_s += _WARNING_INTERVAL_S
            log.warning(
                "the event loop is blocked while it holds leases; move this call to a thread:\n%s", _stack(thread_id)
            )
        return blocked_s < BLOCKED_S_MAX


def _stack(thread_id: int) -> str:
    frame = sys._current_frames().get(thread_id)
    return "".join(traceback.format_stack(frame, _FRAME_COUNT)).rstrip() if frame else "  an unknown place"


class _UnawaitedPool(LastingPool):
    """The threads of a loop that ends without them. A slow lookup of a name must not delay the next renewal."""

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: FBT001, FBT002
        del wait
        super().shutdown(wait=False, cancel_futures=cancel_futures)


def renew_remotely(executor: RemoteExecutor, make_env: Callable[[], Env], locks: list[Lock]) -> None:
    """Renew locks on an event loop and a connection of their own."""

    async def renew() -> None:
        # A third of the timeout is spent on a node that does not answer.
        timeout_s = max(1.0, min(_TIMEOUT_S, *(lock.overdue_in + lock.lease / 2 for lock in locks)))
        spare = executor.sibling(make_env(), seconds(timeout_s))
        try:
            await asyncio.gather(*(lock.renew_through(spare) for lock in locks))
        finally:
            await spare.close()

    with asyncio.Runner(loop_factory=new_thread_loop) as runner:
        runner.get_loop().set_default_executor(_UnawaitedPool())
        runner.run(renew())
