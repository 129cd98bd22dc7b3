"""Whether two ranges overlap that are made from their bounds. Django validates an exclusion constraint with that."""

from typing import Final

from quorate.sqlbase.syntax.nodes import Cast, Constant, FunctionCall, Operation, Term
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.values import SqlType

RANGES: Final = {"tstzrange": "timestamptz", "tsrange": "timestamp", "numrange": "numeric"}
DISCRETE_RANGES: Final = {"daterange": "date", "int4range": "int4", "int8range": "int8"}


def _bounds(call: FunctionCall) -> tuple[Term, Term, str]:
    match call.arguments:
        case [low, high]:
            ends = "[)"
        case [low, high, Constant(str(ends))] if ends in ("[)", "[]", "(]", "()"):
            pass
        case _:
            raise unsupported(f"this call of {call.name}", "give two bounds, and optionally a constant such as '[)'")
    low, high = (Cast(one, SqlType((RANGES | DISCRETE_RANGES)[call.name])) for one in (low, high))
    if call.name in RANGES:
        return low, high, ends
    return Operation("+", [low, Constant(int("(" in ends))]), Operation("+", [high, Constant(int("]" in ends))]), "[)"


def overlap_of(operands: list[Term]) -> Term | None:
    """Return `&&` as comparisons, if its operands are such ranges. NULL is no bound."""
    sides = [_bounds(one) for one in operands if isinstance(one, FunctionCall) and one.name in RANGES | DISCRETE_RANGES]
    if len(sides) != 2:
        return None
    # Each must begin before the other one ends, and before its own end, because it is empty otherwise.
    tests = (
        Operation("<=" if first[0] + last[1] == "[]" else "<", [low, high])
        for low, _, first in sides
        for _, high, last in sides
    )
    return Operation("and", [FunctionCall("coalesce", [one, Constant(value=True)]) for one in tests])
