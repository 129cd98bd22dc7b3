"""Aggregates of floats. SQLite's own `sum` rounds otherwise than PostgreSQL's, so one call gets a list of the rows."""

from collections.abc import Sequence

from quorate.sql.typed.facts import Role
from quorate.sql.typed.fast.casts import converted
from quorate.sql.typed.operands import Value, coerced
from quorate.sql.typed.scopes import Scope
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.values import BOOL


def with_fast_casts(arguments: list[Value], wanted: Sequence[Value]) -> list[Value]:
    """Return the arguments of an aggregate. SQLite converts those that it wants as floats."""
    found = []
    for value, target in zip(arguments, wanted, strict=True):
        native = None
        if target.type.name == "float8":
            native = converted(value, target.type).native
        found.append(target._replace(sql=native.guarded, native=native) if native else value)
    return found


def fast_float_aggregate(call: nodes.FunctionCall, arguments: list[Value], scope: Scope) -> Value | None:
    """Return the fast form of an aggregate, if it has one. See `aggregates.py` for the limit of a list."""
    unit = scope.unit
    if not unit.allows_lists or call.window is not None or unit.facts.has(call, Role.VOLATILE | Role.FOREIGN):
        return None
    natives = [one.native for one in arguments if one.native and one.type.name == "float8"]
    if len(natives) < len(arguments):
        return None
    item = arguments[-1]
    wanted = f"{item.sql} NOTNULL"
    if call.condition is not None:
        wanted = f"iif({coerced(unit.facts.value(call.condition), BOOL).sql}, {wanted})"
    listed = f"pg_floats({item.sql}) FILTER (WHERE {wanted})"
    name = folded(call.name)
    if name in ("sum", "avg") and not call.order:
        sql = f"pg_{name}_of_floats({listed})"
    elif name == "percentile_cont within group" and natives[0].is_constant and not call.order[0].is_descending:
        sql = f"pg_percentile_of_floats({listed}, {arguments[0].sql})"
    else:
        return None
    unit.has_lists = True
    return Value(sql, item.type)
