"""The clocks and timers of the operating system."""

import asyncio
import time
from collections.abc import Callable
from typing import cast

from quorate.base.env import Timer
from quorate.kernel import MILLISECOND, Duration, Instant


class RealTimer:
    """A timer that never fires early: event loops cache the time and round to milliseconds, so it checks again."""

    __slots__ = ("_callback", "_deadline_ns", "_handle", "_loop", "_wait_min_ns")

    def __init__(self, after: Duration, callback: Callable[[], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._callback = callback
        self._deadline_ns = time.monotonic_ns() + after
        # uvloop turns a wait below half a millisecond into a busy loop. Only a timer that is this short is worth one.
        self._wait_min_ns = MILLISECOND if after > MILLISECOND else 0
        self._handle = self._loop.call_later(after / 1e9, self._wake)

    def _wake(self) -> None:
        missing_ns = self._deadline_ns - time.monotonic_ns()
        if missing_ns > 0:
            self._handle = self._loop.call_later(max(missing_ns, self._wait_min_ns) / 1e9, self._wake)
        else:
            self._callback()

    def cancel(self) -> None:
        """Cancel the callback."""
        self._handle.cancel()


class RealClock:
    """Monotonic and wall clock of the operating system; timers of the running loop."""

    # The monotonic time in nanoseconds since the machine started. Not a method, because a write reads it forty times.
    now = staticmethod(cast("Callable[[], Instant]", time.monotonic_ns))

    def wall_ns(self) -> int:
        """Return nanoseconds since 1970-01-01 UTC."""
        return time.time_ns()

    def call_after(self, after: Duration, callback: Callable[[], None]) -> Timer:
        """Call back once after the given time, never earlier according to `now`."""
        return RealTimer(after, callback)

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Call back in the next turn of the running loop."""
        asyncio.get_running_loop().call_soon(callback)
