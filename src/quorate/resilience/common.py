"""What all parts of the kit share: the clock, the error for refused calls, and counts over a sliding window."""

import time
from typing import Final

from quorate.kernel import TimeSpan, parse_span
from quorate.kernel.errors import ConfigError, Overloaded, UsageError

SECONDS_MIN: Final = 1e-6
SECONDS_MAX: Final = 86_400.0
COUNT_MAX: Final = 1_000_000
SLICE_COUNT: Final = 10


class Clock:
    """Monotonic seconds and blocking waits. Override both in tests of sync code.

    Coroutines wait by the timers of their event loop, so a loop with virtual time also needs a clock that returns
    `loop.time()`. Quorate's simulator replaces `time`, so programs in it need neither.
    """

    def now(self) -> float:
        """Return seconds since an arbitrary origin."""
        return time.monotonic()

    def sleep(self, seconds: float) -> None:
        """Block this thread."""
        time.sleep(seconds)


SYSTEM_CLOCK: Final = Clock()


class Rejected(Overloaded):
    """A policy refused the call before it began: nothing happened.

    Attributes:
        part: "deadline", "breaker", "rate" or "limit".
        retry_after: seconds until a call may be accepted, if known.
    """

    code = "REJECTED"

    def __init__(self, message: str, *, part: str = "", retry_after: float | None = None) -> None:
        super().__init__(message)
        self.part = part
        self.retry_after = retry_after


def check_range(name: str, value: float, least: float, most: float) -> None:
    """Raise ConfigError unless a number is within its limits; NaN never is."""
    if not least <= value <= most:
        raise ConfigError(f"{name} must be between {least:g} and {most:g}, got {value}")


def check_count(name: str, value: int, least: int = 1, most: int = COUNT_MAX) -> None:
    """Raise ConfigError unless a value is an integer within its limits."""
    if not isinstance(value, int):
        raise ConfigError(f"{name} must be an integer, got {value!r}")
    check_range(name, value, least, most)


def check_seconds(name: str, span: TimeSpan, least: float = SECONDS_MIN) -> float:
    """Return a span in seconds. Raise ConfigError unless it is from `least` to a day."""
    try:
        value = parse_span(span, name)
    except UsageError as cause:
        raise ConfigError(str(cause)) from None
    check_range(name, value, least, SECONDS_MAX)
    return value


class Window:
    """Exact counts of calls, and of marked calls, over the last seconds, in ten slices.

    Unlike a decaying mean, it judges a burst like the same number of calls spread out.
    """

    def __init__(self, seconds: float) -> None:
        self._slice_s = seconds / SLICE_COUNT
        self._current = 0
        # Before this time, `total += 1` counts a call without a lock. At worst, a race loses that one count.
        self.slice_end = 0.0
        self._totals = [0] * SLICE_COUNT
        self._marks = [0] * SLICE_COUNT
        self.total = 0
        self.marked = 0

    def advance(self, now: float) -> None:
        """Forget the slices that have left the window. A time before the last one changes nothing."""
        if now < self.slice_end:
            return
        self._totals[self._current % SLICE_COUNT] += self.total - sum(self._totals)
        number = int(now / self._slice_s)
        for old in range(max(self._current + 1, number - SLICE_COUNT + 1), number + 1):
            place = old % SLICE_COUNT
            self.total -= self._totals[place]
            self.marked -= self._marks[place]
            self._totals[place] = self._marks[place] = 0
        self._current = max(self._current, number)
        self.slice_end = (self._current + 1) * self._slice_s

    def count(self, now: float) -> None:
        """Count a call."""
        self.advance(now)
        self.total += 1

    def mark(self, now: float) -> None:
        """Count a mark."""
        self.advance(now)
        self._marks[self._current % SLICE_COUNT] += 1
        self.marked += 1
