"""Decimal arithmetic on SQLite's numbers. Views that 0.3.0 has stored call these functions.

An integer is exact. A float stands for its shortest digits, unless the last ones are the noise of earlier arithmetic.
"""

import decimal
import math
import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

import apsw

_EXACT: Final = decimal.Context(prec=700, rounding=decimal.ROUND_HALF_UP, traps=[])
_OPERATIONS: Final[dict[str, Callable[[Decimal, Decimal], Decimal]]] = {
    "+": _EXACT.add,
    "-": _EXACT.subtract,
    "*": _EXACT.multiply,
    "/": decimal.Context(prec=40, traps=[]).divide,
    "mod": _EXACT.remainder,
    "round": lambda value, places: rounded(value, int(places)),
}
_LEADING_NUMBER: Final = re.compile(r"\s*([-+]?(?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d+)?)", re.ASCII)
# A 15th or 16th digit within this many places is taken as data, such as the cent of a very large amount.
_DATA_PLACES_MAX: Final = 8


def decimal_of(value: Any) -> Decimal:
    """Return the number in a value of SQLite. Of a float, that is the first 15 digits."""
    if isinstance(value, float):
        return Decimal(f"{value:.15g}")
    if isinstance(value, bytes):
        value = value.decode("latin-1")
    if isinstance(value, str):  # as SQLite reads it, so the empty cell of an imported file is 0
        found = _LEADING_NUMBER.match(value)
        return _EXACT.create_decimal(found[1] if found else 0)
    return Decimal(value)


def rounded(value: Decimal, places: int) -> Decimal:
    """Round halves away from zero."""
    if not value.is_finite():
        return value
    return _EXACT.quantize(value, _EXACT.scaleb(1, -places))


def _settled(value: Decimal, size: Decimal) -> Decimal:
    """Remove the noise after the 15th digit of a size, if two zeros before it show that the number has ended."""
    places = 14 - size.adjusted()
    short = rounded(value, places)
    return short if short == rounded(value, places - 2) else value


def _operand(value: Any) -> tuple[Decimal, bool]:
    """Return what a value stands for, and whether that is exact. It is not for the float of 1 / 3."""
    if not isinstance(value, float):
        return decimal_of(value), True
    if float(short := f"{value:.14g}") == value:
        return Decimal(short), True
    full = Decimal(repr(value))
    if float(f"{value:.16g}") == value and full == rounded(full, _DATA_PLACES_MAX):
        return full, True
    settled = _settled(full, full)
    return settled, settled != full


def _number(value: Decimal) -> float | None:
    if value.is_nan():
        return None
    if value == value.to_integral_value() and value.copy_abs() < 2**63:
        return int(value)
    return float(value)


def _calculate(operation: str, left: Any, right: Any) -> float | None:
    if left is None or right is None:
        return None
    first, is_first_exact = _operand(left)
    second, is_second_exact = _operand(right)
    if operation == "/" and not second:  # as in SQLite
        return None
    result = _OPERATIONS[operation](first, second)
    if operation == "round" or (is_first_exact and is_second_exact):
        return _number(result)
    if operation in ("*", "/"):
        return _number(_settled(result, result))
    return _number(_settled(result, max(first.copy_abs(), second.copy_abs())))


class _Sum:
    def __init__(self) -> None:
        self._count = 0
        self._millionths = 0  # the sum of the usual amounts, because integers are much faster than decimals
        self._others = Decimal(0)
        self._inexact_size = Decimal(0)

    def step(self, value: Any, sign: int = 1) -> None:
        if value is None:
            return
        self._count += sign
        if isinstance(value, (float, int)) and -1e9 < value < 1e9:
            millionths = math.floor(value * 1e6 + 0.5)
            if millionths / 1e6 == value:
                self._millionths += sign * millionths
                return
        number, is_exact = _operand(value)
        self._others = _EXACT.fma(number, sign, self._others)
        if not is_exact:
            self._inexact_size = _EXACT.fma(number.copy_abs(), sign, self._inexact_size)

    def inverse(self, value: Any) -> None:
        self.step(value, -1)

    def _total(self) -> Decimal:
        total = _EXACT.add(self._others, _EXACT.scaleb(self._millionths, -6))
        return _settled(total, self._inexact_size) if self._inexact_size else total

    def value(self) -> float | None:
        return _number(self._total()) if self._count else None

    def final(self) -> float | None:
        return self.value()


class _Average(_Sum):
    def value(self) -> float | None:
        return _number(_OPERATIONS["/"](self._total(), Decimal(self._count)))


def install(engine: Any) -> None:
    """Add the functions to a connection of apsw."""
    flags = apsw.SQLITE_DETERMINISTIC | apsw.SQLITE_INNOCUOUS
    engine.create_scalar_function("quorate_decimal", _calculate, 3, flags=flags)
    engine.create_window_function("quorate_decimal_sum", _Sum, 1, flags=flags)
    engine.create_window_function("quorate_decimal_avg", _Average, 1, flags=flags)
