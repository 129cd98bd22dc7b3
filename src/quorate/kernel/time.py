"""Time in integer nanoseconds: points are `Instant`s, spans are `Duration`s.

Seconds as floats exist only at the boundaries (asyncio, the public API): integers avoid timers that fire early through
rounding.
"""

import numbers
import re
from datetime import timedelta
from typing import Final, NewType, TypeAlias

from quorate.kernel.errors import UsageError

Instant = NewType("Instant", int)
"""Nanoseconds on one node's monotonic clock. Comparable only with instants of the same node and boot."""

Duration = NewType("Duration", int)
"""A span in nanoseconds."""

TimeSpan: TypeAlias = float | str | timedelta
"""A time span in the public API: seconds, a timedelta, or text such as "250ms", "30s", "5m", "2h" and "7d"."""

_UNITS_S: Final = {"ms": 0.001, "s": 1, "m": 60, "h": 3_600, "d": 86_400}
_TEXT: Final = re.compile(r"(\d+(?:\.\d+)?)(ms|s|m|h|d)")

MICROSECOND: Final = Duration(1_000)
MILLISECOND: Final = Duration(1_000_000)
SECOND: Final = Duration(1_000_000_000)


def milliseconds(value: float) -> Duration:
    """Return a span in milliseconds as a `Duration`, rounded to a nanosecond."""
    return Duration(round(value * 1_000_000))


def seconds(value: float) -> Duration:
    """Return a span in seconds as a `Duration`, rounded to a nanosecond."""
    return Duration(round(value * 1_000_000_000))


def later(instant: Instant, span: Duration) -> Instant:
    """Return the instant that is `span` after `instant`."""
    return Instant(instant + span)


def parse_span(span: TimeSpan, what: str) -> float:
    """Return a span in seconds, whose range the caller checks. Raise UsageError, which names the argument `what`."""
    if isinstance(span, int | float | numbers.Real):
        return span
    if isinstance(span, timedelta):
        return span.total_seconds()
    if isinstance(span, str) and (match := _TEXT.fullmatch(span)):
        return float(match[1]) * _UNITS_S[match[2]]
    if isinstance(span, str) and span.isdigit():
        raise UsageError(f'{what} must be a time with a unit, such as "{span}s" or "{span}d", got {span!r}')
    raise UsageError(f'{what} must be a number of seconds, a timedelta, or text like "5m", got {span!r}')
