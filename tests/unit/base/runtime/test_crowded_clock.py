"""Timers of embedded stores become coarser only when there are many stores, and are never early."""

from contextlib import ExitStack, closing

from quorate.base.runtime import CrowdedClock, RealClock
from quorate.kernel import milliseconds


def test_long_timers_of_many_stores_fire_together_and_short_ones_stay_exact(monkeypatch):
    monkeypatch.setattr(CrowdedClock, "_open", set())
    monkeypatch.setattr(RealClock, "now", lambda _clock: milliseconds(10))
    monkeypatch.setattr(RealClock, "call_after", lambda _clock, after, _callback: after // 1_000_000)

    def delays_ms():
        return [clock.call_after(milliseconds(after), print) for after in (5, 50, 80, 200)]

    clock = CrowdedClock()
    assert delays_ms() == [5, 50, 80, 200]
    with ExitStack() as stack:
        for _ in range(265):
            stack.enter_context(closing(CrowdedClock()))
        assert delays_ms() == [5, 994, 994, 994]
    assert delays_ms() == [5, 50, 80, 200]
