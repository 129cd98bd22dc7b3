"""The options of a connection that has an isolation level."""

import math
from dataclasses import dataclass

from quorate.kernel import TimeSpan, parse_span
from quorate.kernel.errors import UsageError

READ_COMMITTED, REPEATABLE_READ, SERIALIZABLE = LEVELS = ("read committed", "repeatable read", "serializable")


@dataclass(frozen=True, slots=True)
class DriverOptions:
    """The arguments of `open`. None stands for a default timeout, and infinity for none."""

    level: str
    statement_timeout_s: float | None = None
    idle_timeout_s: float | None = None
    # Whether a transaction of the store commits the rows.
    is_joined: bool = False


def checked_level(level: object) -> str:
    """Return one of LEVELS. As in PostgreSQL, read uncommitted means read committed. Raise UsageError."""
    name = str(level).lower().replace("_", " ").replace("uncommitted", "committed")
    if name not in LEVELS:
        raise UsageError(f"isolation must be one of {', '.join(map(repr, LEVELS))}, got {level!r}")
    return name


def checked_timeout(span: TimeSpan | None, name: str) -> float | None:
    """Return a timeout as `DriverOptions` has it. Raise UsageError."""
    if span is None:
        return None
    if not (span_s := parse_span(span, name)) >= 0:
        raise UsageError(f"{name} must be positive, or 0 for no limit, got {span!r}")
    return span_s or math.inf
