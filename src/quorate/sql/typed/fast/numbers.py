"""Arithmetic on integers and floats."""

from typing import Final

from quorate.sql.typed.fast.natives import Native, derived
from quorate.sql.typed.fast.rules import Application, rule

BOUNDS: Final = {"int2": 2**15 - 1, "int4": 2**31 - 1, "int8": 2**63 - 1}
# The floats around it are the integers. So adding it rounds, in a third of the time of `round`.
ROUNDER: Final = 3 << 51
_PAIRS: Final = [f"{name} {name}" for name in BOUNDS]


def is_beyond(sql: str, bound: int | str) -> str:
    """Return the doubt that a number is too far from zero. Unlike `abs`, it never fails."""
    return f"{sql} NOT BETWEEN -{bound} AND {bound}"


def _checked(sql: str, call: Application, *doubts: str) -> Native:
    return derived(sql, call.operands, is_beyond(sql, BOUNDS[call.result.name]), *doubts)


def _overflowing(sql: str, call: Application, *doubts: str) -> Native:
    if call.result.name == "int8":  # the float that follows an overflow may have been rounded back into the range
        return derived(sql, call.operands, f"typeof({sql}) = 'real'", *doubts)
    return _checked(sql, call, *doubts)


@rule("+ - *", *_PAIRS)
def _arithmetic(call: Application) -> Native:
    left, right = call.operands
    return _overflowing(f"({left.quick} {call.name} {right.quick})", call)


@rule("/ % mod", *_PAIRS)
def _division(call: Application) -> Native:
    left, right = call.operands
    operator = "/" if call.name == "/" else "%"
    return derived(f"({left.quick} {operator} {right.quick})", call.operands, f"{right.quick} BETWEEN -1 AND 0")


@rule("-", *BOUNDS)
def _negation(call: Application) -> Native:
    return _overflowing(f"(0 - {call.operands[0].quick})", call)


@rule("@ abs", *BOUNDS)
def _absolute(call: Application) -> Native:
    sql = call.operands[0].quick
    return _overflowing(f"max({sql}, 0 - {sql})", call)


@rule("cast", "int8 int4", "int8 int2", "int4 int2")
def _narrowed(call: Application) -> Native:
    return _checked(call.operands[0].quick, call)


@rule("+ - * /", "float8 float8", "float4 float8", "float8 float4")
def _float_arithmetic(call: Application) -> Native:
    """Operands with less than half of the largest exponent give neither an overflow, nor an underflow, nor NaN."""
    left, right = (one.quick for one in call.operands)
    doubts = [f"(abs({one}) NOT BETWEEN 1e-150 AND 1e150 AND {one} <> 0)" for one in (left, right)]
    if call.name == "/":
        doubts.append(f"{right} = 0")
    return derived(f"({left} * 1.0 {call.name} {right})", call.operands, *doubts)


@rule("@ abs", "float4", "float8")
def _float_absolute(call: Application) -> Native:
    return derived(f"(abs({call.operands[0].quick}) + 0.0)", call.operands)  # SQLite keeps the sign of a zero


@rule("cast", *(f"float8 {name}" for name in BOUNDS))
def _nearest_integer(call: Application) -> Native:
    sql = call.operands[0].quick
    bound = min(BOUNDS[call.result.name], 2**50)
    return derived(f"(CAST({sql} + {ROUNDER}.0 AS INTEGER) - {ROUNDER})", call.operands, is_beyond(sql, bound))
