"""Timers of embedded stores become coarser only when there are many stores, and are never early."""

from contextlib import ExitStack, closing

from quorate.base.runtime import CrowdedClock, RealClock
from quorate.kernel import milliseconds


class StoppedClock(RealClock):
    """Returns the delay of a timer in milliseconds."""

    def now(self):
        return milliseconds(10)

    def call_after(self, after, _callback):
        return after // 1_000_000


def test_long_timers_of_many_stores_fire_together_and_short_ones_stay_exact():
    class Clock(CrowdedClock, StoppedClock):
        """A patch of the real classes would also reach the stores that earlier tests have left running."""

        _open = set()  # noqa: RUF012

    def delays_ms():
        return [clock.call_after(milliseconds(after), print) for after in (5, 50, 80, 200)]

    clock = Clock()
    assert delays_ms() == [5, 50, 80, 200]
    with ExitStack() as stack:
        for _ in range(265):
            stack.enter_context(closing(Clock()))
        assert delays_ms() == [5, 994, 994, 994]
    assert delays_ms() == [5, 50, 80, 200]
