"""Arguments that all services share: names, time spans and payloads."""

import contextlib
import re
from datetime import timedelta
from typing import Any, Final, TypeAlias

import msgspec

from quorate.kernel.errors import BadPayload, TooLarge, UsageError

Span: TypeAlias = float | str | timedelta
"""A time span: seconds, a timedelta, or text such as "250ms", "30s", "5m", "2h" and "7d"."""

PAYLOAD_BYTES_MAX: Final = 1 << 20
NAME_BYTES_MAX: Final = 128
_SPAN_S_MAX: Final = 100 * 365 * 86_400
_UNITS_S: Final = {"ms": 0.001, "s": 1, "m": 60, "h": 3_600, "d": 86_400}
_SPAN: Final = re.compile(r"(\d+(?:\.\d+)?)(ms|s|m|h|d)")


def to_seconds(span: Span, what: str, *, least: float = 0.0) -> float:
    """Return a span in seconds. Raise UsageError, which names the argument `what`, if it is invalid."""
    value = span.total_seconds() if isinstance(span, timedelta) else span
    if isinstance(value, str) and (match := _SPAN.fullmatch(value)):
        value = float(match[1]) * _UNITS_S[match[2]]
    if not isinstance(value, int | float) or not least <= value <= _SPAN_S_MAX:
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


def _from_model(value: Any) -> Any:
    if not hasattr(value, "model_dump"):
        raise TypeError(f"objects of type {type(value).__name__} are not supported")
    # Pydantic masks secrets, and may write a field under a name that it does not read.
    for by_alias in (True, False):
        fields = value.model_dump(mode="json", by_alias=by_alias, round_trip=True)
        with contextlib.suppress(ValueError):
            copy = _to_model(type(value), fields)
            if copy == value or _content(copy) == _content(value):
                return fields
    raise TypeError(f"this {type(value).__name__} would be read back with other values; check its secrets and aliases")


def _content(model: Any) -> bytes:
    """Return the fields of a model with their secrets, in a form in which a tuple equals a list."""
    return msgspec.json.encode(model.model_dump(), enc_hook=lambda one: getattr(one, "get_secret_value", one.__str__)())


def _to_model(kind: Any, value: object) -> Any:
    return kind.model_validate_json(msgspec.json.encode(value)) if hasattr(kind, "model_validate_json") else value


def encode(value: object, what: str) -> bytes:
    """Return a value as JSON. Raise UsageError for a type that JSON cannot hold, and TooLarge."""
    try:
        data = msgspec.json.encode(value, enc_hook=_from_model)
    except (TypeError, ValueError, RecursionError) as cause:
        raise UsageError(f"{what} cannot be stored as JSON: {cause}") from cause
    if len(data) > PAYLOAD_BYTES_MAX:
        raise TooLarge(f"{what} may have at most {PAYLOAD_BYTES_MAX:,} bytes as JSON, got {len(data):,}")
    return data


def decode(data: bytes | msgspec.Raw, kind: Any, what: str) -> Any:
    """Return JSON as a dataclass, Pydantic model or value of another type. Raise BadPayload if it does not fit."""
    try:
        return msgspec.json.decode(data, type=kind, dec_hook=_to_model)
    except (ValueError, RecursionError) as cause:
        raise BadPayload(f"{what} cannot be read: {cause}") from cause
