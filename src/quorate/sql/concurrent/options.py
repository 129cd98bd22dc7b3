"""The options of a connection that has an isolation level."""

import math
from dataclasses import dataclass

from quorate.api import ISOLATION_LEVELS
from quorate.kernel import TimeSpan, parse_span
from quorate.kernel.errors import UsageError

READ_COMMITTED, REPEATABLE_READ, SERIALIZABLE = LEVELS = ISOLATION_LEVELS


@dataclass(frozen=True, slots=True)
class DriverOptions:
    """The arguments of `open`. None stands for a default timeout, and infinity for none."""

    level: str
    statement_timeout_s: float | None = None
    idle_timeout_s: float | None = None
    # Whether a transaction of the store commits the rows.
    is_joined: bool = False


def checked_timeout(span: TimeSpan | None, name: str) -> float | None:
    """Return a timeout as `DriverOptions` has it. Raise UsageError."""
    if span is None:
        return None
    if not (span_s := parse_span(span, name)) >= 0:
        raise UsageError(f"{name} must be positive, or 0 for no limit, got {span!r}")
    return span_s or math.inf
