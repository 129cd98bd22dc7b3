"""Compares converted values with those that the application has read from untyped columns.

The readers here follow Django's and SQLAlchemy's backends for SQLite. They share no code with the SQL that converts
the values, so a mistake in that SQL stops the upgrade.
"""

import decimal
import ipaddress
import json
from collections.abc import Callable
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from quorate.sql.typed.schema.old_forms import ALCHEMY_DECIMAL, ALCHEMY_DEFAULT_SCALE
from quorate.sqlbase.syntax.schema_model import ColumnDefinition
from quorate.sqlbase.values import form_of

_HALF_EVEN: Final = decimal.Context(prec=decimal.MAX_PREC, rounding=decimal.ROUND_HALF_EVEN)


def _moment(text: str) -> datetime:
    found = datetime.fromisoformat(text)
    return found.replace(tzinfo=found.tzinfo or UTC)


def _duration(stored: float | str) -> timedelta:
    if isinstance(stored, str):
        return _moment(stored) - _moment("1970-01-01")
    return timedelta(microseconds=stored)


def _document(stored: float | str) -> Any:
    return json.loads(stored) if isinstance(stored, str | bytes) else stored


_READERS: Final[dict[str, Callable[[Any], Any]]] = {
    **dict.fromkeys(("date", "timestamp", "timestamptz"), _moment),
    **dict.fromkeys(("json", "jsonb"), _document),
    "time": time.fromisoformat,
    "uuid": UUID,
    "inet": ipaddress.ip_interface,
}


def _is_same_decimal(declared: str, stored: float | str, new: Decimal, *, has_model: bool) -> bool:
    if new == Decimal(str(stored)):
        return True
    if not isinstance(stored, float):
        return False
    digits = Decimal(f"{stored:.15g}")
    if not has_model:  # the reader is unknown, so only the error of the float may go
        return new == digits
    if not (of_alchemy := ALCHEMY_DECIMAL.fullmatch(declared)):
        return new == _HALF_EVEN.quantize(digits, new)
    if of_alchemy["scale"]:
        return new == Decimal(f"{stored:.{of_alchemy['scale']}f}")
    return new in (digits, Decimal(f"{stored:.{ALCHEMY_DEFAULT_SCALE}f}"))


def is_same_value(column: ColumnDefinition, stored: Any, new: Any, *, has_model: bool) -> bool:
    """Return whether the form of a converted value means what the stored one did. Raise an error if it is invalid."""
    kind = column.type.name
    form = form_of(kind)
    if kind in ("json", "jsonb"):  # these are read without a check
        form.parse(new)
    if stored == new:
        return True
    if kind == "bool" and isinstance(stored, str) and not has_model:  # 't' or 'false', which no ORM of Python writes
        return True
    try:
        if kind == "numeric":
            return _is_same_decimal(column.stored.declared, stored, Decimal(new), has_model=has_model)
        if kind == "interval" and form.decode:
            return bool(_duration(stored) == form.decode(new))
        return kind in _READERS and _READERS[kind](stored) == _READERS[kind](new)
    except ValueError, TypeError, ArithmeticError:
        return False
