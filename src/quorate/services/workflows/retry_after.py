"""The error with which a step names the time of its next attempt."""

import contextlib
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime

from quorate.kernel.errors import UsageError
from quorate.services.values import Span, to_seconds


class RetryAfter(Exception):
    """Raise it in a step to fail the attempt, and to have the next one no earlier than some time.

    Args:
        when: A time span, a datetime with a time zone, or the value of the HTTP header Retry-After.
        reason: Why the attempt has failed.
    """

    def __init__(self, when: Span | datetime, reason: str = "") -> None:
        super().__init__(reason or f"the next attempt is due after {when}")
        if isinstance(when, str):
            when = _from_header(when)
        if isinstance(when, datetime) and when.utcoffset() is None:
            raise UsageError(f"the time of the next attempt must have a time zone, got {when!r}")
        self._when = when if isinstance(when, datetime) else to_seconds(when, "the time until the next attempt")

    def delay_s(self, now: float) -> float:
        """Return the delay from a time in seconds since 1970."""
        return max(0.0, self._when.timestamp() - now) if isinstance(self._when, datetime) else self._when


def _from_header(text: str) -> Span | datetime:
    """Source: RFC 9110, section 10.2.3."""
    with contextlib.suppress(ValueError):
        return float(text)
    with contextlib.suppress(ValueError):
        date = parsedate_to_datetime(text)
        return date.replace(tzinfo=date.tzinfo or UTC)
    return text
