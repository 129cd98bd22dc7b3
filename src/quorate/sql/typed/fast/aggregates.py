"""Sums and averages of decimals and large integers, and the aggregates that collect values.

SQLite's `sum` fails if it exceeds 64 bits. So the high and the low half of the units have a sum each, which is enough
for two billion rows. A row with a doubt adds whatever its units are, and a correction makes up for that.

Where the rows have no units with one scale, SQLite lists their texts, and one call adds them. A list cannot exceed
SQLite's limit for a text, which is a gigabyte. So only a statement that can run again without lists gets any.
"""

from typing import Final

from quorate.sql.typed.facts import Role
from quorate.sql.typed.fast.arrays import PLAIN_ELEMENTS
from quorate.sql.typed.fast.casts import converted
from quorate.sql.typed.fast.comparisons import may_be_indexed
from quorate.sql.typed.fast.decimals import of_units, units_of
from quorate.sql.typed.fast.natives import Native, Units, unless
from quorate.sql.typed.operands import INTEGERS, Value
from quorate.sql.typed.scopes import MARK, Scope, Unit
from quorate.sql.typed.wire.announced_types import common_varchar
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import TEXT, SqlType, intervals, shortcuts

_NUMERIC: Final = SqlType("numeric")
_TYPES: Final = {"sum": ("int8", "numeric"), "avg": (*INTEGERS, "numeric")}
# The further arguments of `spread_of_list`.
_SPREADS: Final = {
    "var_pop": "0, 'variance'",
    "var_samp": "1, 'variance'",
    "variance": "1, 'variance'",
    "stddev_pop": "0, 'root'",
    "stddev_samp": "1, 'root'",
    "stddev": "1, 'root'",
}
# SQLite takes 2,000 aggregates in a query.
_SPLIT_COUNT_MAX: Final = 100


def fast_aggregate(
    call: nodes.FunctionCall, arguments: list[Value], order: str, over: str, scope: Scope
) -> Value | None:
    """Return the fast form of an aggregate, if it has one. `over` has its FILTER and its window."""
    unit = scope.unit
    if not unit.has_fast_forms or unit.facts.has([call, scope.windows], Role.VOLATILE | Role.FOREIGN):
        return None
    if call.is_distinct or any(one.collation for one in arguments):
        return None
    name = folded(call.name)
    texts = ", ".join(one.sql for one in arguments) + order
    match name, [one.type.name for one in arguments]:
        case "string_agg", ["text", "text" | "unknown"] if call.window is None:
            return Value(f"group_concat({texts}){over}", TEXT)
        case "array_agg", [kind] if kind in PLAIN_ELEMENTS and call.window is None and arguments[0].native:
            announced = common_varchar(arguments, SqlType(kind).array)
            # The empty text removes the mark by which SQLite's functions would embed it as a document.
            sql = f"nullif(json_group_array({texts}){over} || '', '[]')"
            return Value(sql, SqlType(kind).array, announced=announced)
        case "min" | "max", ["numeric"] if call.window is None and not order and not arguments[0].form:
            # Beside SQLite's own, a bare column of an untyped table comes from the same row.
            if all(one.is_typed for one in unit.tables) and not may_be_indexed(call.arguments[0], scope):
                return _of_list(name, texts, over, unit)
        case _, [kind] if name in _SPREADS and kind in _TYPES["avg"] and call.window is None and not order:
            return _of_list("spread", texts, over, unit, _SPREADS[name])
        case "jsonb_agg", ["jsonb"] if call.window is None and all(one.is_typed for one in unit.tables):
            items = f"group_concat(coalesce({arguments[0].sql}, 'null'), ', '{order}){over}"
            return Value(f"pg_jsonb_of_items({items})", arguments[0].type)
        case "min" | "max", ["interval"] if call.window is None and arguments[0].native:
            if length := arguments[0].native.microseconds:
                return Value(f"pg_interval_of_length({name}({length}){over})", SqlType("interval"))
        case "sum" | "avg", ["interval"] if call.window is None and not order and arguments[0].native:
            return _sum_of_durations(name, arguments[0].native.microseconds, over)
        case _, [kind] if kind in _TYPES.get(name, ()) and not order:
            return _sum(call, name, converted(arguments[0], _NUMERIC), over, scope)
    return None


def _of_list(name: str, item: str, over: str, unit: Unit, *more: str) -> Value | None:
    if not unit.allows_lists:
        return None
    unit.has_lists = True
    arguments = ", ".join([f"group_concat({item}){over}", *more])
    return Value(f"pg_{name}_of_list({arguments})", _NUMERIC)


def _sum_of_durations(name: str, length: str, over: str) -> Value | None:
    if not length:
        return None
    sql = f"pg_interval_of_sums(sum({length} / {intervals.DAY_US}){over}, sum({length} % {intervals.DAY_US}){over})"
    if name == "avg":
        sql = f"pg_interval_divide({sql}, count({length}){over})"
    return Value(sql, SqlType("interval"))


def _sum(call: nodes.FunctionCall, name: str, number: Value, over: str, scope: Scope) -> Value | None:
    has_subquery = any(isinstance(one, nodes.Subquery) for one in walk(call))
    # SQLite computes equal aggregates once. But no two parameters are equal to it.
    has_parameter = MARK in number.sql + over
    has_units = number.native and (number.native.units or number.stored)
    if number.native and has_units and not has_subquery and next(scope.unit.sum_numbers) < _SPLIT_COUNT_MAX:
        units = units_of(number.native, number.type)
        is_simple = not (units.all_doubts or has_parameter)
        if units.places == str(units.scale) and (call.window is None or is_simple):
            total = _in_halves(units, number.native.exact, over, scope.unit)
            if name == "avg":
                counted = unless(units.doubts, units.sql, number.native.exact)
                return Value(f"pg_numeric_divide({total.exact}, count({counted}){over} || '')", _NUMERIC)
            if has_parameter:
                return Value(total.exact, _NUMERIC)
            return Value(total.guarded, _NUMERIC, native=total)
    if call.window is None:
        return _of_list(name, number.sql, over, scope.unit)
    return None


def _corrections(doubt: str, correction: str, over: str, unit: Unit) -> str:
    if unit.allows_lists:
        unit.has_lists = True
        return f"group_concat(iif({doubt}, {correction})){over}"
    if over:
        return f"pg_numeric_sum(iif({doubt}, {correction})){over}"
    return f"pg_numeric_sum({correction}) FILTER (WHERE {doubt})"


def _in_halves(units: Units, exact: str, over: str, unit: Unit) -> Native:
    bit_count = shortcuts.LOW_BIT_COUNT
    high = f"sum({units.sql} >> {bit_count}){over}"
    low = f"sum({units.sql} & {2**bit_count - 1}){over}"
    total = Units(f"({high} * {2**bit_count} + {low})", units.scale, units.places, 2**96)
    arguments = f"{high}, {low}, {units.scale}"
    if units.all_doubts:
        correction = f"pg_correction({exact}, coalesce({units.sql} | 0, 0), {units.scale})"
        corrections = _corrections(" OR ".join(units.all_doubts), correction, over, unit)
        total = total._replace(doubts=(f"{corrections} NOTNULL",))
        arguments += f", {corrections}"
    native = of_units(total)
    assert native is not None, "the rows have this scale"
    return native._replace(exact=f"pg_sum_of_halves({arguments})", is_column=True)
