"""Deadlines: the latest moment at which an answer is still useful, inherited by everything that a caller starts.

A deadline is kept in a context variable and travels between processes as the time that is left, because clocks differ.
"""

import math
import re
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar, Token
from typing import Final

from quorate.kernel import TimeSpan
from quorate.kernel.errors import UsageError
from quorate.resilience.common import SECONDS_MAX, SYSTEM_CLOCK, Clock, check_seconds

# gRPC's header, which Envoy also understands: at most eight digits and a unit.
HEADER: Final = "grpc-timeout"
_UNITS: Final = {"n": 1e-9, "u": 1e-6, "m": 1e-3, "S": 1.0, "M": 60.0, "H": 3600.0}
_DIGITS_MAX: Final = 8

# The last moment with the clock that it was read from: times of different clocks are never compared.
current: Final[ContextVar[tuple[float, Clock] | None]] = ContextVar("quorate_deadline", default=None)


def restore(token: Token[tuple[float, Clock] | None]) -> None:
    """End a scope. A generator may be closed in another context, which never had the deadline."""
    try:
        current.reset(token)
    except ValueError:  # `suppress` would be a tenth of the cost of a call
        return


def time_left() -> float:
    """Return the seconds left until the deadline, 0 after it, infinity without one."""
    expiry = current.get()
    return math.inf if expiry is None else max(0.0, expiry[0] - expiry[1].now())


def remaining() -> float | None:
    """Return the seconds left until the deadline, 0 after it, None without one: what most libraries take as timeout."""
    left = time_left()
    return None if left == math.inf else left


def deadline(seconds: TimeSpan, *, clock: Clock = SYSTEM_CLOCK) -> AbstractContextManager[None]:
    """Give the block a deadline, for use with `with`. A deadline inside another one can only shorten it.

    Policies interrupt, refuse or do not repeat calls that would exceed it. It does not interrupt other code.
    """
    return _scope(check_seconds("deadline", seconds), clock)


@contextmanager
def _scope(seconds: float, clock: Clock) -> Iterator[None]:
    token = current.set((clock.now() + min(seconds, time_left()), clock))
    try:
        yield
    finally:
        restore(token)


def deadline_headers() -> dict[str, str]:
    """Return the header that passes the time left on to another service; empty without a deadline."""
    left = remaining()
    if left is None:
        return {}
    # The finest unit that fits, rounded down; the format has no zero.
    unit = next(unit for unit, scale in _UNITS.items() if left / scale < 10**_DIGITS_MAX)
    return {HEADER: f"{max(1, int(left / _UNITS[unit]))}{unit}"}


def deadline_from(headers: Mapping[str, str], *, clock: Clock = SYSTEM_CLOCK) -> AbstractContextManager[None]:
    """Give the block the deadline of a request, for use with `with`; without the header, do nothing.

    Raises:
        UsageError: the header is malformed.
    """
    value = headers.get(HEADER)
    if value is None:
        return nullcontext()
    if not re.fullmatch(r"[0-9]{1,8}[HMSmun]", value):
        raise UsageError(f"{HEADER} must be 1 to 8 digits and a unit of H, M, S, m, u or n, got {value!r}")
    return _scope(min(SECONDS_MAX, int(value[:-1]) * _UNITS[value[-1]]), clock)
