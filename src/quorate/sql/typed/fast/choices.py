"""The constructs that return one of their operands."""

from typing import Final

from quorate.sql.typed.fast.casts import converted
from quorate.sql.typed.fast.decimals import of_units, one_of, rescaled, units_of
from quorate.sql.typed.fast.natives import Native, merged
from quorate.sql.typed.operands import Value
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.values import SqlType, library

_NUMERIC: Final = SqlType("numeric")


def of_choice(term: nodes.Term, value: Value, operands: list[Value]) -> Native:
    """Describe a construct of SQLite. If it chooses between decimals, it can also choose between their units."""
    native = Native(value.sql)
    if value.type.name != "numeric" or len(operands) == 1:
        return native
    if isinstance(term, nodes.Case):
        conditions = [converted(one, SqlType("bool")).sql for one in operands[:-1:2]]
        operands = [*operands[1::2], operands[-1]]
    else:
        conditions = [f"{_presence(one)} NOTNULL" for one in operands[:-1]]
    choices = []
    for number in (converted(one, _NUMERIC) for one in operands):
        if number.native is None:
            return native
        choices.append(None if number.sql == "NULL" else units_of(number.native, number.type))
    return native._replace(units=one_of(conditions, choices))


def of_two(name: str, value: Value, operands: list[Value]) -> Native | None:
    """Describe `greatest`, `least` or `nullif`. Of equal decimals, the first one decides about the places."""
    if library.collation_of(value.type) == "binary":
        return Native(value.sql)
    if len(operands) != 2:
        return None
    first, second = (converted(one, SqlType(value.type.name)) for one in operands)
    if name == "nullif" and value.is_in_dictionary_order:
        return Native(f"nullif({first.equated}, {second.sql})")
    if value.type.name != _NUMERIC.name or not (first.native and second.native):
        return None
    sides = [units_of(first.native, first.type), units_of(second.native, second.type)]
    left, right = (rescaled(one, max(side.scale for side in sides)) for one in sides)
    if name == "nullif":
        units = one_of([f"{left.sql} = {right.sql}"], [None, sides[0]])
    else:
        operator = "<" if name == "greatest" else ">"
        units = one_of([f"coalesce({left.sql} {operator} {right.sql}, {left.sql} ISNULL)"], [right, left])
    return units and of_units(units._replace(doubts=merged([left.all_doubts, right.all_doubts])))


def _presence(number: Value) -> str:
    """Return the cheapest text that is NULL exactly if a number is."""
    units = number.native and number.native.units
    return units.sql if units and not units.doubts else number.sql
