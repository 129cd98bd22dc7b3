"""Integers and truth values."""

import itertools
import json
import math
import re
from collections.abc import Iterable
from decimal import Decimal
from fractions import Fraction
from functools import partial
from typing import Any, Final

from quorate.sqlbase.values.forms import CLASSES, FORMS, PythonClass, ValueForm, add_casts, invalid_input
from quorate.sqlbase.values.signatures import declare, function
from quorate.sqlbase.values.sizes import check_item_count
from quorate.sqlbase.values.types import BOOL, INT4, INT8, NUMERIC, SqlType, sql_error

_BATCH_ROW_COUNT: Final = 10_000
SPACES: Final = " \t\n\r\v\f"
_INTEGER: Final = re.compile(r"[-+]?[0-9]+")
_TRUTHS: Final = {"on": 1, "of": 0, "off": 0} | {
    word[: end + 1]: truth
    for word, truth in {"true": 1, "yes": 1, "1": 1, "false": 0, "no": 0, "0": 0}.items()
    for end in range(len(word))
}


@function()
def int2(value: int) -> int:
    """Return a value that fits into 16 bits."""
    if -(2**15) <= value < 2**15:
        return value
    raise sql_error("22003", "smallint out of range")


@function()
def int4(value: int) -> int:
    """Return a value that fits into 32 bits."""
    if -(2**31) <= value < 2**31:
        return value
    raise sql_error("22003", "integer out of range")


@function()
def int8(value: float) -> int:
    """Return a value that fits into 64 bits. SQLite's arithmetic gives a float after an overflow."""
    if isinstance(value, int) and -(2**63) <= value < 2**63:
        return value
    raise sql_error("22003", "bigint out of range")


RANGE_CHECKS: Final = {"int2": int2, "int4": int4, "int8": int8}


def cut(value: int, unit: int) -> tuple[int, int]:
    """Return quotient and remainder as C does, rounding towards zero. The unit is positive."""
    quotient = value // unit if value >= 0 else -(-value // unit)
    return quotient, value - quotient * unit


def series(values: Iterable[Any], step: int | Fraction, distance: int | Fraction) -> str:
    """Return the rows of `generate_series`. If the length of its steps varies, `step` is an upper bound for that."""
    if not step:
        raise sql_error("22023", "step size cannot equal zero")
    what = "rows for generate_series (WITH RECURSIVE can give more)"
    check_item_count(distance // step + 1, what)
    rest = iter(values)
    batches = []
    row_count = 0
    while rows := list(itertools.islice(rest, _BATCH_ROW_COUNT)):  # other threads run between two batches
        row_count += len(rows)
        check_item_count(row_count, what)
        batches.append(json.dumps(rows, separators=(",", ":"))[1:-1])
    return f"[{','.join(batches)}]"


@function(
    *(f"generate_series({name}, {name}{step}) -> {name}" for name in ("int4", "int8") for step in ("", f", {name}")),
    role="set",
)
def _integer_series(start: int, stop: int, step: int = 1) -> str:
    return series(range(start, stop + (1 if step > 0 else -1), step or 1), step, stop - start)


@function()
def _integer_divide(left: int, right: int) -> int:
    return int8(cut(left if right > 0 else -left, abs(right))[0])


@function(*(f"% mod({name}, {name}) -> {name}" for name in RANGE_CHECKS))
def _integer_modulo(left: int, right: int) -> int:
    return cut(left, abs(right))[1]


@function(*(f"# {name}xor({name}, {name}) -> {name}" for name in RANGE_CHECKS))
def _xor(left: int, right: int) -> int:
    return left ^ right


@function()
def _shift_left(value: int, count: int, bit_count: int) -> int:
    half = 1 << bit_count - 1
    return ((value << count % max(bit_count, 32)) + half) % (2 * half) - half


@function("gcd(int8, int8) -> int8")
def _gcd(left: int, right: int) -> int:
    return int8(math.gcd(left, right))


@function("lcm(int8, int8) -> int8")
def _lcm(left: int, right: int) -> int:
    return int8(math.lcm(left, right))


@function("num_nulls(any...) -> int4", is_strict=False)
def _num_nulls(*values: object) -> int:
    return values.count(None)


@function("num_nonnulls(any...) -> int4", is_strict=False)
def _num_nonnulls(*values: object) -> int:
    return len(values) - values.count(None)


def _parse_integer(name: str, long_name: str, text: str) -> int:
    if not _INTEGER.fullmatch(text.strip(SPACES)):
        raise invalid_input(long_name, text)
    return RANGE_CHECKS[name](int(text))


def _parse_bool(text: str) -> int:
    truth = _TRUTHS.get(text.strip(SPACES).lower())
    if truth is None:
        raise invalid_input("boolean", text)
    return truth


def _type_of_integer(value: int) -> SqlType:
    return INT4 if -(2**31) <= value < 2**31 else INT8 if -(2**63) <= value < 2**63 else NUMERIC


def _encode_integer(value: int) -> int | str:
    return int(value) if -(2**63) <= value < 2**63 else f"{Decimal(value):f}"


def _add_type(name: str, long_name: str, bit_count: int) -> None:
    FORMS[name] = ValueForm(partial(_parse_integer, name, long_name))
    CLASSES[f"psycopg.{name.title()}"] = PythonClass(SqlType(name), lambda value: RANGE_CHECKS[name](int(value)))
    one, two = f"({name}) -> {name}", f"({name}, {name}) -> {name}"
    for symbol in "+-*":
        declare(symbol + two, f"pg_{name}({{0}} {symbol} {{1}})")
    declare("/" + two, f"pg_{name}(pg_integer_divide({{all}}))")
    declare("+" + one, "({0})")
    declare("-" + one, f"pg_{name}(0 - {{0}})")
    declare("@ abs" + one, f"pg_{name}(pg_abs({{0}}))")
    declare(f"& {name}and{two}", "({0} & {1})")
    declare(f"| {name}or{two}", "({0} | {1})")
    declare(f"~ {name}not{one}", "(~ {0})")
    declare(f"<< {name}shl({name}, int4) -> {name}", f"pg_shift_left({{all}}, {bit_count})")
    declare(f">> {name}shr({name}, int4) -> {name}", f"({{0}} >> ({{1}} & {max(bit_count, 32) - 1}))")


@function("@ abs(float4) -> float4", "@ abs(float8) -> float8")
def _abs(value: float) -> float:
    return int8(abs(value)) if isinstance(value, int) else abs(value)


_add_type("int2", "smallint", 16)
_add_type("int4", "integer", 32)
_add_type("int8", "bigint", 64)
declare("gcd(int4, int4) -> int4", "pg_int4(pg_gcd({all}))")
declare("lcm(int4, int4) -> int4", "pg_int4(pg_lcm({all}))")
add_casts("int2", "int4", "implicit")
add_casts("int2 int4", "int8", "implicit")
add_casts("int4 int8", "int2", "assignment", int2, "pg_int2({0})")
add_casts("int8", "int4", "assignment", int4, "pg_int4({0})")
add_casts("int2 int4 int8", "text bpchar", "assignment", str, "CAST({0} AS TEXT)")
CLASSES["builtins.int"] = PythonClass(_type_of_integer, _encode_integer)

FORMS["bool"] = ValueForm(_parse_bool, lambda value: "t" if value else "f", bool)
add_casts("bool", "int4", "explicit")
add_casts("int4", "bool", "explicit", lambda value: int(value != 0), "({0} <> 0)")
add_casts("bool", "text bpchar", "assignment", lambda value: "true" if value else "false")
CLASSES["builtins.bool"] = PythonClass(BOOL, int)
