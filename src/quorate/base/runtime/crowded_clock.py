"""A clock for embedded stores, whose timers become coarser as more of them share the process."""

from collections.abc import Callable
from typing import ClassVar, Final

from quorate.base.env import Timer
from quorate.base.runtime.clock import RealClock
from quorate.kernel import Duration, milliseconds

_PERIOD_MIN: Final = milliseconds(50)
_STEP_PER_STORE: Final = milliseconds(4)
_EXACT_STORE_COUNT: Final = 16


class CrowdedClock(RealClock):
    """Keeps the idle work of all stores together bounded.

    An idle store has some 40 timers per second, so a few hundred stores would use the whole interpreter. Beyond 16
    stores, timers of at least 50 ms therefore fire together, once per 4 ms for each further store. A node without peers
    can afford that: requests do not wait for these timers, and no election depends on them.
    """

    _open: ClassVar[set["CrowdedClock"]] = set()

    def __init__(self) -> None:
        self._open.add(self)
        # The stores take turns; otherwise their threads would all wake at once.
        self._phase_ns = len(self._open) * _STEP_PER_STORE

    def close(self) -> None:
        """Stop counting this store."""
        self._open.discard(self)

    def call_after(self, after: Duration, callback: Callable[[], None]) -> Timer:
        """Call back once after the given time, or at this store's next turn after it."""
        step_ns = (len(self._open) - _EXACT_STORE_COUNT) * _STEP_PER_STORE
        if step_ns > 0 and after >= _PERIOD_MIN:
            after = Duration(after + (self._phase_ns - self.now() - after) % step_ns)
        return super().call_after(after, callback)
