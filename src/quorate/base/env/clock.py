"""Clocks and timers of one node."""

from collections.abc import Callable
from typing import Protocol

from quorate.kernel import Duration, Instant


class Timer(Protocol):
    """A scheduled callback."""

    def cancel(self) -> None:
        """Cancel the callback; does nothing if it has already run."""


class Clock(Protocol):
    """One node's clocks.

    Guarantees: `now` never moves back within a boot, and its rate drifts from true time by a bounded fraction at most;
     `wall_ns` may jump in either direction at any moment; a callback never runs early by `now`, but may run arbitrarily
     late.
    """

    def now(self) -> Instant:
        """Return monotonic time in nanoseconds; its origin is arbitrary and differs between nodes and boots."""

    def wall_ns(self) -> int:
        """Return this node's estimate of the nanoseconds since 1970-01-01 UTC. Never use it to measure a span."""

    def call_after(self, after: Duration, callback: Callable[[], None]) -> Timer:
        """Run a callback once on this node's loop, when the span has passed by `now`."""

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Run a callback once on this node's loop, after the callbacks that are already due."""
