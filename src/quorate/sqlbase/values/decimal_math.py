"""Roots, powers and logarithms of decimals. Each estimates the size of its result, which decides the scale."""

import decimal
import math
from decimal import Decimal
from typing import Any, Final

from quorate.sqlbase.values.decimals import (
    EXACT,
    WHOLE_DIGITS_MAX,
    context,
    inexact_scale,
    leading_group,
    number,
    printed,
    rounded,
)
from quorate.sqlbase.values.integers import int4
from quorate.sqlbase.values.signatures import declare, function
from quorate.sqlbase.values.types import sql_error

_ROUGH: Final = context(20)
_LOG10_E: Final = 0.434294481903252
_EXPONENT_MAX: Final = 6000


def _enough(whole_digits: float, scale: int) -> decimal.Context:
    return context(max(int(whole_digits), 0) + scale + 20)


def _check_size(size: float, limit: int) -> None:
    if size >= limit:
        raise sql_error("22003", "value overflows numeric format")


def _logarithm_digits(value: Decimal) -> int:
    if value <= 0:
        raise sql_error("2201E", f"cannot take logarithm of {'a negative number' if value else 'zero'}")
    if number("0.9") <= value <= number("1.1"):
        return EXACT.subtract(value, 1).adjusted() if value != 1 else 0
    return int(math.log10(abs(float(_ROUGH.ln(value)))))


@function("sqrt(numeric) -> numeric")
def numeric_sqrt(text: str, scale: int | None = None) -> str:
    """Return the square root."""
    value = number(text)
    if value < 0:
        raise sql_error("2201F", "cannot take square root of a negative number")
    digits = 2 * leading_group(value)[0] + 1
    scale = inexact_scale(digits, text) if scale is None else scale
    # A root can be so near to a tie that only twice its digits show the side.
    return rounded(_enough(2 * digits, 2 * scale).sqrt(value), scale)


@function("exp(numeric) -> numeric")
def _numeric_exp(text: str) -> str:
    value = max(number(text), number(-_EXPONENT_MAX))
    _check_size(float(value), _EXPONENT_MAX)
    digits = int(float(value) * _LOG10_E)
    scale = inexact_scale(digits, text)
    return rounded(_enough(digits, scale).exp(value), scale)


@function("ln(numeric) -> numeric")
def _numeric_ln(text: str) -> str:
    scale = inexact_scale(_logarithm_digits(number(text)), text)
    return rounded(_enough(6, scale).ln(number(text)), scale)


@function("log(numeric, numeric) -> numeric")
def _numeric_log(base: str, text: str) -> str:
    digits = _logarithm_digits(number(text)) - _logarithm_digits(number(base))
    if number(base) == 1:
        raise ZeroDivisionError
    scale = inexact_scale(digits, base, text)
    precise = _enough(digits, scale)
    return rounded(precise.divide(precise.ln(number(text)), precise.ln(number(base))), scale)


@function("^ power pow(numeric, numeric) -> numeric")
def _numeric_power(left: str, right: str) -> str:
    base, exponent = number(left), number(right)
    is_whole = exponent == EXACT.to_integral_value(exponent)
    if not base and exponent < 0:
        raise sql_error("2201F", "zero raised to a negative power is undefined")
    if base < 0 and not is_whole:
        raise sql_error("2201F", "a negative number raised to a non-integer power yields a complex result")
    logarithm = float(_ROUGH.multiply(_ROUGH.ln(base.copy_abs()), exponent)) if base else 0
    digits = max(logarithm * _LOG10_E, -2000)
    if is_whole and -(2**31) <= exponent < 2**31:
        _check_size(digits, WHOLE_DIGITS_MAX)
        scale = inexact_scale(0, left)
    else:
        _check_size(logarithm, _EXPONENT_MAX)
        scale = inexact_scale(int(digits), left, right) if base else 16
    if not exponent or digits < -scale - 2:
        return rounded(number(int(not exponent)), scale)
    return rounded(_enough(digits, scale).power(base, exponent), scale)


@function("factorial(int8) -> numeric")
def _factorial(count: int) -> str:
    if count < 0:
        raise sql_error("22003", "factorial of a negative number is undefined")
    _check_size(count, 32_178)
    return printed(number(math.factorial(count)))


@function(*(f"width_bucket({name}, {name}, {name}, int4) -> int4" for name in ("numeric", "float8")))
def _width_bucket(value: Any, low: Any, high: Any, count: int) -> int:
    if isinstance(value, str):
        value, low, high = number(value), number(low), number(high)
    if count <= 0 or low == high or math.inf in {abs(float(low)), abs(float(high))}:
        raise sql_error("2201G", "width_bucket needs a count above zero, and two different finite bounds")
    if value < low if low < high else value > low:
        return 0
    if value >= high if low < high else value <= high:
        return int4(count + 1)
    with decimal.localcontext(EXACT):
        above, width = count * (value - low), high - low
        return int(above // width + 1 if isinstance(value, Decimal) else above / width + 1)


declare("log log10(numeric) -> numeric", "pg_numeric_log('10', {0})")
