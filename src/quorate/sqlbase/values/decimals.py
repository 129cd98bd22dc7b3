"""Exact decimals. A form shows its scale, and the scale of each result is that of PostgreSQL 15.

Every operation names its context, because the application may have changed that of the thread.
"""

import decimal
import itertools
import math
import re
from decimal import ROUND_CEILING, ROUND_DOWN, ROUND_FLOOR, ROUND_HALF_UP, Decimal
from fractions import Fraction
from functools import lru_cache, partial
from typing import Final

from quorate.sqlbase.values.forms import CLASSES, FORMS, PythonClass, ValueForm, add_casts, invalid_input
from quorate.sqlbase.values.integers import RANGE_CHECKS, SPACES, series
from quorate.sqlbase.values.signatures import declare, function
from quorate.sqlbase.values.types import NUMERIC, needs_postgresql, sql_error

WHOLE_DIGITS_MAX: Final = 131_072
SCALE_MAX: Final = 16_383
_NUMBER: Final = re.compile(r"[-+]?(?:[0-9]++\.?[0-9]*+|\.[0-9]++)(?:[eE][-+]?[0-9]{1,9})?")


def context(digit_count: int) -> decimal.Context:
    """Return a context that takes nothing from the default one."""
    traps: list[type[decimal.DecimalException]] = [decimal.InvalidOperation, decimal.DivisionByZero, decimal.Overflow]
    return decimal.Context(digit_count, ROUND_HALF_UP, decimal.MIN_EMIN, decimal.MAX_EMAX, 1, 0, [], traps)


EXACT: Final = context(decimal.MAX_PREC)
number: Final = EXACT.create_decimal


def printed(value: Decimal) -> str:
    """Return the form of a decimal."""
    if not value:
        value = value.copy_abs()
    if not -SCALE_MAX <= value.adjusted() < WHOLE_DIGITS_MAX:
        raise sql_error("22003", "value overflows numeric format")
    return f"{value:f}"


@lru_cache(64)
def _unit(scale: int) -> Decimal:
    return EXACT.scaleb(1, -scale)


def rounded(value: Decimal, scale: int, rounding: str = ROUND_HALF_UP) -> str:
    """Return the form of a decimal with a given scale."""
    return printed(value.quantize(_unit(scale), rounding, EXACT))


@function("scale(numeric) -> int4")
def scale_of(text: str) -> int:
    """Return the number of digits after the point."""
    return len(text.partition(".")[2])


def inexact_scale(whole_digits: int, *operands: str) -> int:
    """Return the scale that gives a result 16 digits, and is not below that of an operand."""
    return min(max(16 - whole_digits, *map(scale_of, operands)), 1000)


def leading_group(value: Decimal) -> tuple[int, int]:
    """Return the place and the value of the first digit in base 10,000, from which PostgreSQL estimates sizes."""
    place = value.adjusted() // 4 if value else 0
    return place, abs(int(EXACT.scaleb(value, -4 * place)))


def parse_numeric(text: str) -> str:
    """Return the form of a decimal in any notation."""
    text = text.strip(SPACES)
    if _NUMBER.fullmatch(text):
        return printed(number(text))
    if text.lower().lstrip("+-") in {"nan", "snan", "inf", "infinity"}:
        raise needs_postgresql(f"the numeric value {text}", "use NULL")
    raise invalid_input("numeric", text)


def _fit(text: str, precision: int, scale: int = 0) -> str:
    value = EXACT.quantize(number(text), _unit(scale))
    if value and value.adjusted() >= precision - scale:
        raise sql_error(
            "22003",
            f"numeric field overflow: a field with precision {precision}, scale {scale} "
            f"must round to an absolute value less than 10^{precision - scale}",
        )
    return printed(value)


def _sort_key(text: str) -> Decimal:
    value = number(text)
    if value.is_nan() or not text.isascii():
        raise ValueError(text)
    return value


def _divisor(text: str) -> Decimal:
    if value := number(text):
        return value
    raise sql_error("22012", "division by zero")


@function("+(numeric, numeric) -> numeric")
def _numeric_add(left: str, right: str) -> str:
    return printed(EXACT.add(number(left), number(right)))


@function("-(numeric, numeric) -> numeric")
def _numeric_subtract(left: str, right: str) -> str:
    return printed(EXACT.subtract(number(left), number(right)))


@function("*(numeric, numeric) -> numeric")
def _numeric_multiply(left: str, right: str) -> str:
    product = EXACT.multiply(number(left), number(right))
    return rounded(product, SCALE_MAX) if scale_of(left) + scale_of(right) > SCALE_MAX else printed(product)


@function("/(numeric, numeric) -> numeric")
def numeric_divide(left: str, right: str) -> str:
    """Return a quotient with at least 16 digits."""
    dividend, divisor = number(left), _divisor(right)
    (place, first), (other_place, other_first) = leading_group(dividend), leading_group(divisor)
    scale = inexact_scale(4 * (place - other_place - (first <= other_first)), left, right)
    return rounded(EXACT.scaleb(EXACT.divide_int(EXACT.scaleb(dividend, scale + 1), divisor), -scale - 1), scale)


@function("div(numeric, numeric) -> numeric")
def _numeric_div(left: str, right: str) -> str:
    return printed(EXACT.divide_int(number(left), _divisor(right)))


@function("% mod(numeric, numeric) -> numeric")
def _numeric_modulo(left: str, right: str) -> str:
    return printed(EXACT.remainder(number(left), _divisor(right)))


@function("round(numeric) -> numeric", "round(numeric, int4) -> numeric")
def _numeric_round(text: str, scale: int = 0, rounding: str = ROUND_HALF_UP) -> str:
    return rounded(number(text), max(1 - WHOLE_DIGITS_MAX, min(scale, SCALE_MAX)), rounding)


@function("sign(numeric) -> numeric")
def _numeric_sign(text: str) -> str:
    return printed(EXACT.compare(number(text), 0))


@function("trim_scale(numeric) -> numeric")
def _trim_scale(text: str) -> str:
    return printed(EXACT.normalize(number(text)))


@function(*(f"generate_series(numeric, numeric{step}) -> numeric" for step in ("", ", numeric")), role="set")
def _numeric_series(start: str, stop: str, step: str = "1") -> str:
    end, stride = number(stop), number(step)
    values = itertools.accumulate(itertools.repeat(stride), EXACT.add, initial=number(start))
    rows = map(printed, itertools.takewhile(end.__ge__ if stride > 0 else end.__le__, values))
    return series(rows, Fraction(stride), Fraction(EXACT.subtract(end, number(start))))


@function(is_strict=False)
def numeric_of_real(value: float | str | None, scale: int | None = None) -> str | None:
    """Return the decimal that a column stores as a float. Tables of the old backends also have integers and text."""
    if value is None:
        return None
    if value and scale and isinstance(value, float) and scale > 0:  # usually it needs no rounding
        text = f"{value:.{scale}f}"
        if "." in text and len(text) <= 16 and float(text) == value:
            return text
    found = number(f"{value:.15g}" if isinstance(value, float) else value)
    return printed(found) if scale is None else rounded(found, scale)


@function()
def _real_of_numeric(text: str) -> float:
    value = float(text)
    if len(text) > 15 and number(f"{value:.15g}") != number(text):
        raise sql_error("22003", f"the column keeps 15 digits, and {text:.60} has more; upgrade its table")
    return value


@function()
def _real_probe(text: str) -> float:
    """Return a float that compares with the floats of all decimals of 15 digits as the decimal does with those."""
    value = float(text)
    nearest = f"{value:.15g}"
    if float(nearest) != value or number(nearest) == number(text):
        return value
    return math.nextafter(value, math.inf if number(text) > number(nearest) else -math.inf)


def _to_integer(name: str, text: str) -> int:
    return RANGE_CHECKS[name](int(EXACT.to_integral_value(number(text))))


def _encode(value: Decimal) -> str:
    return printed(value) if value.is_finite() else parse_numeric(str(value))


declare("+(numeric) -> numeric", "({0})")
declare("-(numeric) -> numeric", "pg_numeric_subtract('0', {0})")
declare("@ abs(numeric) -> numeric", "ltrim({0}, '-')")
declare("min_scale(numeric) -> int4", "pg_scale_of(pg_trim_scale({0}))")
declare("trunc(numeric, int4) -> numeric", f"pg_numeric_round({{all}}, '{ROUND_DOWN}')")
for _name, _rounding in {"trunc": ROUND_DOWN, "floor": ROUND_FLOOR, "ceil ceiling": ROUND_CEILING}.items():
    declare(f"{_name}(numeric) -> numeric", f"pg_numeric_round({{0}}, 0, '{_rounding}')")

FORMS["numeric"] = ValueForm(parse_numeric, str, number, _sort_key, _fit)
add_casts("int2 int4 int8", "numeric", "implicit", str, "CAST({0} AS TEXT)")
for _name in RANGE_CHECKS:
    add_casts("numeric", _name, "assignment", partial(_to_integer, _name))
CLASSES["decimal.Decimal"] = PythonClass(NUMERIC, _encode)
