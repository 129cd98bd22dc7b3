"""The type `name` outside of the catalog. It is computed as text, with at most 63 bytes and in the order of bytes."""

from collections.abc import Sequence

from quorate.sql.typed.operands import ASCII, NAME, Value, coerced
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.values import TEXT, UNKNOWN


def _shortened(value: Value) -> Value:
    sql = coerced(value, NAME.array if value.type.is_array else NAME, "explicit").sql
    return value if sql == value.sql else value.renamed(sql)


def cast_to_name(cast: nodes.Cast, given: Value, result: Value, *, is_stored: bool) -> Value:
    """Finish a cast whose result is text so far. As in PostgreSQL, a value that has a collation keeps it."""
    match cast.term:
        case nodes.Operation("array", items):
            has_collation = not any(isinstance(one, nodes.Constant) for one in items)
        case _:
            has_collation = given.type.element.name in (TEXT.name, "bpchar", "citext")
    if not has_collation:
        result = result._replace(collation=ASCII)
    return result if is_stored else _shortened(result)


def with_literals_as_names(values: Sequence[Value], *, is_stored: bool) -> Sequence[Value]:
    """Shorten the literals that are compared with a name."""
    if is_stored or not any(one.announced == NAME for one in values):
        return values
    return [_shortened(one) if one.type == UNKNOWN else one for one in values]
