"""Arguments that all services share: names, time spans and payloads."""

from typing import Final, TypeAlias

from quorate.base.payloads import PAYLOAD_BYTES_MAX, UNKNOWN, check_type, decode, encode
from quorate.kernel import TimeSpan, parse_span
from quorate.kernel.errors import UsageError

__all__ = [
    "NAME_BYTES_MAX",
    "PAYLOAD_BYTES_MAX",
    "Span",
    "check_integer",
    "check_name",
    "check_type",
    "decode",
    "encode",
    "encode_state",
    "to_seconds",
]

Span: TypeAlias = TimeSpan

NAME_BYTES_MAX: Final = 128
_SPAN_S_MAX: Final = 100 * 365 * 86_400


def encode_state(value: object, what: str, kind: object = UNKNOWN) -> bytes:
    """Return a value that is kept, and not sent. Its models have all fields set when they are read."""
    return encode(value, what, kind, keeps_unset=False)


def to_seconds(span: Span, what: str, *, least: float = 0.0) -> float:
    """Return a span in seconds. Raise UsageError, which names the argument `what`, if it is invalid."""
    value = parse_span(span, what)
    if not least <= value <= _SPAN_S_MAX:
        raise UsageError(f'{what} must be from {least:g} s to 100 years, in seconds or like "5m", got {span!r}')
    return float(value)


def check_name(name: str, what: str) -> str:
    """Return a name that can be part of a key. Raise UsageError if it cannot."""
    if not isinstance(name, str) or not name.isprintable() or not 1 <= len(name.encode()) <= NAME_BYTES_MAX:
        raise UsageError(f"{what} must be printable text of 1 to {NAME_BYTES_MAX} bytes, got {name!r}")
    return name


def check_integer(value: int, what: str, least: int, most: int = 1 << 62) -> int:
    """Return an integer. Raise UsageError if it is out of range."""
    if not isinstance(value, int) or not least <= value <= most:
        raise UsageError(f"{what} must be an integer from {least:,} to {most:,}, got {value!r}")
    return value
