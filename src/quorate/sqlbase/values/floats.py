"""Floating-point numbers. SQLite would store NaN as NULL, so it is refused."""

import math
import re
import struct
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Final

from quorate.sqlbase.values.decimals import EXACT, parse_numeric
from quorate.sqlbase.values.forms import CLASSES, FORMS, PythonClass, ValueForm, add_casts, invalid_input
from quorate.sqlbase.values.integers import RANGE_CHECKS, SPACES
from quorate.sqlbase.values.signatures import IMPLEMENTATIONS, Implementation, declare, function
from quorate.sqlbase.values.types import FLOAT8, SqlType, needs_postgresql, sql_error

_FLOAT: Final = re.compile(r"[-+]?(?:([0-9]++\.?[0-9]*+|\.[0-9]++)(?:e[-+]?[0-9]+)?|inf|infinity|nan)")
_SINGLE: Final = struct.Struct("<f")
_DEGREE: Final = math.pi / 180


def checked(result: float, *operands: float, may_be_zero: bool = True) -> float:
    """Return a result, unless it is NaN or has left the range of its type."""
    if not math.isfinite(result):
        if math.isnan(result):
            raise needs_postgresql("NaN", "use NULL")
        if all(map(math.isfinite, operands)):
            raise sql_error("22003", "value out of range: overflow")
    elif not (result or may_be_zero):
        raise sql_error("22003", "value out of range: underflow")
    return float(result)


def _single(value: float) -> float:
    try:
        return float(_SINGLE.unpack(_SINGLE.pack(value))[0])
    except OverflowError:
        return math.inf


@function()
def float4(value: float) -> float:
    """Round to single precision."""
    return checked(_single(value), value, may_be_zero=not value)


def _parse(text: str) -> float:
    match = _FLOAT.fullmatch(text.strip(SPACES).lower())
    if not match:
        raise invalid_input("double precision", text)
    value = float(text)
    return checked(value, may_be_zero=not match[1].strip("0.")) if match[1] else checked(value, value)


def _shortest(value: float, bit_count: int) -> str:
    """Return the fewest digits that are nearer to a value than to its neighbours. Python's `repr` allows a tie."""
    if not math.isfinite(value) or (bit_count == 53 and abs(value) < 2**53):
        return repr(value)
    half_step = EXACT.create_decimal_from_float(math.ldexp(1, math.frexp(value)[1] - bit_count - 1))
    return next(
        text
        for text in (f"{value:.{count}e}" for count in range(17))
        if (float(text) if bit_count == 53 else _single(float(text))) == value
        and EXACT.subtract(Decimal(text), EXACT.create_decimal_from_float(value)).copy_abs() != half_step
    )


def _show(bit_count: int, plain_digits: int, value: float) -> str:
    number = EXACT.normalize(Decimal(_shortest(value, bit_count)))
    if -4 <= number.adjusted() < plain_digits:
        return f"{number:f}"
    return f"{EXACT.scaleb(number, -number.adjusted()):f}e{number.adjusted():+03}"


@function()
def _float_add(left: float, right: float) -> float:
    return checked(left + right, left, right)


@function()
def _float_subtract(left: float, right: float) -> float:
    return checked(left - right, left, right)


@function()
def _float_multiply(left: float, right: float) -> float:
    return checked(left * right, left, right, may_be_zero=not (left and right))


@function()
def _float_divide(left: float, right: float) -> float:
    return checked(left / right, left, may_be_zero=not left or math.isinf(right))


@function("^ power pow(float8, float8) -> float8")
def _float_power(base: float, exponent: float) -> float:
    if base == 0 and exponent < 0:
        raise sql_error("2201F", "zero raised to a negative power is undefined")
    if base < 0 and exponent % 1 > 0:
        raise sql_error("2201F", "a negative number raised to a non-integer power yields a complex result")
    may_be_zero = not base or math.isinf(base) or math.isinf(exponent)
    return checked(math.pow(base, exponent), base, exponent, may_be_zero=may_be_zero)


@function("atan2(float8, float8) -> float8")
def _atan2(y: float, x: float) -> float:
    return math.atan2(y, x)


def _whole(rounding: Callable[[float], int], value: float) -> float:
    return math.copysign(rounding(value), value) if math.isfinite(value) else value


def _to_integer(name: str, value: float) -> int:
    return RANGE_CHECKS[name](round(value))


def _add_function(names: str, compute: Callable[[float], float], sqlstate: str = "22003") -> None:
    name = names.split(maxsplit=1)[0]

    def call(value: float) -> float:
        try:
            return compute(value)
        except ValueError:
            raise sql_error(sqlstate, f"input of {name} is out of range: {value}") from None

    IMPLEMENTATIONS[f"pg_float_{name}"] = Implementation(call, "scalar", is_strict=True)
    declare(f"{names}(float8) -> float8", f"pg_float_{name}({{0}})")


for _name in ("sin", "cos", "tan", "asin", "acos", "atan", "tanh", "asinh", "acosh"):
    _add_function(_name, getattr(math, _name))
_add_function("cbrt", math.cbrt)
_add_function("sqrt", math.sqrt, "2201F")
_add_function("ln", math.log, "2201E")
_add_function("log log10", math.log10, "2201E")
_add_function("exp", lambda value: checked(math.exp(value), value, may_be_zero=math.isinf(value)))
_add_function("cot", lambda value: 1 / math.tan(value) if value else math.copysign(math.inf, value))
_add_function("degrees", lambda value: _float_divide(value, _DEGREE))
_add_function("radians", lambda value: _float_multiply(value, _DEGREE))
_add_function("sign", lambda value: float((value > 0) - (value < 0)))
_add_function("ceil ceiling", partial(_whole, math.ceil))
_add_function("floor", partial(_whole, math.floor))
_add_function("round", partial(_whole, round))
_add_function("trunc", partial(_whole, math.trunc))
declare("pi() -> float8", "pi()")
for _symbol, _name in {"+": "add", "-": "subtract", "*": "multiply", "/": "divide"}.items():
    declare(f"{_symbol}(float4, float4) -> float4", f"pg_float4(pg_float_{_name}({{all}}))")
    for _pair in ("float8, float8", "float4, float8", "float8, float4"):
        declare(f"{_symbol}({_pair}) -> float8", f"pg_float_{_name}({{all}})")
for _name in ("float4", "float8"):
    declare(f"+({_name}) -> {_name}", "({0})")
    declare(f"-({_name}) -> {_name}", "({0} * -1.0)")

FORMS["float8"] = ValueForm(_parse, partial(_show, 53, 15))
FORMS["float4"] = ValueForm(lambda text: float4(_parse(text)), partial(_show, 24, 6), lambda x: float(_shortest(x, 24)))
add_casts("int2 int4 int8", "float8", "implicit", float, "CAST({0} AS REAL)")
add_casts("int2 int4 int8", "float4", "implicit", float4)
add_casts("float4", "float8", "implicit")
add_casts("float8", "float4", "assignment", float4)
add_casts("numeric", "float8", "implicit", _parse)
add_casts("numeric", "float4", "implicit", FORMS["float4"].parse)
add_casts("float8", "numeric", "assignment", lambda value: parse_numeric(f"{value:.15g}"))
add_casts("float4", "numeric", "assignment", lambda value: parse_numeric(f"{value:.6g}"))
for _name in RANGE_CHECKS:
    add_casts("float4 float8", _name, "assignment", partial(_to_integer, _name))
CLASSES["builtins.float"] = PythonClass(FLOAT8, lambda value: checked(value, value))
CLASSES["psycopg.Float4"] = PythonClass(SqlType("float4"), float4)
