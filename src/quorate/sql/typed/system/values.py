"""Compiles what is special about the catalog's types."""

from collections.abc import Callable, Sequence
from typing import Final

from quorate.sql.typed.operands import Value, coerced
from quorate.sql.typed.type_oids import numbers_of_column
from quorate.sqlbase.syntax.nodes import ARRAY_START
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.relations import Relations, TypedColumn
from quorate.sqlbase.values import ALIAS_TYPES, DYNAMIC, INT4, INT8, TEXT, VECTOR_TYPES, SqlType, labels_of

_FROM_ZERO: Final = (0,)
"""The modifiers of an array that was a vector, and therefore begins at 0. Its elements have no modifiers."""
_ELEMENTS: Final = ("int2", "int4", "int8", "oid", *ALIAS_TYPES)
_TAKING_PLACES: Final = ("subscript", "array_slice")
_GIVING_PLACES: Final = ("array_lower", "array_upper", "array_position")
_IGNORING_PLACES: Final = (
    *("unnest", "array_length", "cardinality", "array_ndims", "array_to_string", "_pg_expandarray"),
    *("@>", "<@", "&&", "to_json", "to_jsonb", "array_to_json"),
)


def begins_at_zero(value: Value) -> bool:
    """Return whether a value is a vector, or was cast from one to an array."""
    kind = value.type
    return kind.name in VECTOR_TYPES or (kind.modifiers == _FROM_ZERO and kind.element.name in _ELEMENTS)


def _from_one(value: Value) -> Value:
    if not begins_at_zero(value):
        return value
    return value._replace(type=SqlType(VECTOR_TYPES.get(value.type.name, value.type.name)).array)


def vector_as_array(vector: Value, target: SqlType) -> Value:
    """Compile the cast of a vector to an array, or any cast of that array."""
    if target.element.name not in _ELEMENTS:
        raise unsupported(f"a cast from a vector to {target}", "use unnest()")
    return coerced(_from_one(vector), target, "explicit")._replace(type=SqlType(target.name, _FROM_ZERO))


def vector_call(name: str, arguments: Sequence[Value], applied: Callable[[str, Sequence[Value]], Value]) -> Value:
    """Compile a call that has a vector among its arguments."""
    first, *others = map(_from_one, arguments)
    if name in _TAKING_PLACES:
        places = [Value(f"({coerced(one, INT4, 'assignment').sql} + 1)", INT4) for one in others]
        if others and others[0].name == ARRAY_START:
            places[0] = others[0]
        return applied(name, [first, *places])
    result = applied(name, [first, *others])
    if name in _GIVING_PLACES and len(others) == 1:
        return result.renamed(f"({result.sql} - 1)")
    if name == "generate_subscripts":
        return applied("generate_series", [Value("0", INT4), applied("array_upper", arguments)])
    if name not in _IGNORING_PLACES:
        raise unsupported(f"{name} of a vector", "use unnest(), or a cast to text")
    return result


def type_of(value: Value, relations: Relations | None) -> Value:
    """Compile pg_typeof."""
    if value.type == DYNAMIC:
        raise unsupported("pg_typeof of a value without a fixed type", "use typeof()")
    if value.type.element.name == "record":
        raise unsupported("pg_typeof of a whole row")
    column = TypedColumn("", value.announced or value.type, collation=value.collation, is_varchar=value.is_varchar)
    enums = relations.enums() if relations else {}
    if (labels := labels_of(value.collation)) and list(enums.values()).count(labels) > 1:
        raise unsupported("pg_typeof of an enum that has the labels of another one", "query pg_attribute")
    oid = numbers_of_column(column, enums).oid
    # The argument is still computed, because it may be an aggregate or have effects.
    return coerced(Value(f"iif({value.sql} IS NULL, {oid}, {oid})", INT4), SqlType("regtype"))


def cast_target(kind: SqlType, *, is_stored: bool) -> SqlType:
    """Return the type of a cast. Nodes have no catalog, so a stored expression keeps a regclass as its text."""
    if not is_stored or kind.element.name not in ("oid", *ALIAS_TYPES, *VECTOR_TYPES):
        return kind
    if kind.element.name != "regclass":
        raise unsupported(f"the type {kind} in a definition")
    return TEXT.array if kind.is_array else TEXT


def storable_type(kind: SqlType) -> SqlType:
    """Return the type that a new table or view gets for a column of its query."""
    name = kind.element.name
    if name in (*ALIAS_TYPES, *VECTOR_TYPES):
        raise unsupported(f"a column of the type {kind}", "cast it to text")
    if (plain := {"name": TEXT, "char": TEXT, "oid": INT8}.get(name)) is None:
        return kind
    return plain.array if kind.is_array else plain
