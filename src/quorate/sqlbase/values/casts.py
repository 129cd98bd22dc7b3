"""Conversions between types: which ones PostgreSQL allows where, and the SQL that does them."""

from functools import lru_cache, partial
from typing import Any, Final

from quorate.sqlbase.values.forms import CASTS, FORMS, CastContext, Converter, TypeCast, same
from quorate.sqlbase.values.json_text import stored_document
from quorate.sqlbase.values.signatures import function
from quorate.sqlbase.values.types import DYNAMIC, FLOAT8, INT8, UNKNOWN, SqlType, sql_error

_RANKS: Final = {"implicit": 0, "assignment": 1, "explicit": 2}
_TEXTS: Final = ("text", "bpchar", "citext")
_STORAGE_TYPES: Final = {int: INT8, float: FLOAT8, str: UNKNOWN, bytes: SqlType("bytea")}


def _from_dynamic(target: str, context: CastContext, value: Any) -> Any:
    source = _STORAGE_TYPES[type(value)].name
    # An implicit conversion must not change the value.
    if source == "float8" and target in {"int2", "int4", "int8"} and context == "implicit" and not value.is_integer():
        raise sql_error("22P02", f"{value} is not an integer; give its type with CAST")
    if source == "int8" and target == "bool":
        return int(value != 0)
    if (source, target, context) == (UNKNOWN.name, "jsonb", "explicit"):
        return stored_document(value)
    found = _base_cast(source, target, "explicit")
    return found.convert(value) if found else FORMS[target].parse(FORMS[source].show(value))


def _each(convert: Converter, items: list[Any]) -> list[Any]:
    return [one if one is None else _each(convert, one) if isinstance(one, list) else convert(one) for one in items]


def _for_elements(source: str, target: str, convert: Converter) -> Converter:
    unpack, pack = FORMS[source].unpack, FORMS[target].pack
    assert unpack and pack, "both types are arrays"
    return lambda value: pack(_each(convert, unpack(value)))


def _base_cast(source: str, target: str, context: CastContext) -> TypeCast | None:
    """Return the conversion without modifiers."""
    found = None
    if target in {source, DYNAMIC.name} or (source == UNKNOWN.name and target in _TEXTS):
        found = TypeCast("implicit", same, "{0}")
    elif (source, target) in CASTS:
        found = CASTS[source, target]
    elif target not in FORMS:
        return None
    elif source == DYNAMIC.name:
        found = TypeCast("implicit", partial(_from_dynamic, target, context))
    elif source == UNKNOWN.name or source in _TEXTS:
        found = TypeCast("explicit" if source in _TEXTS else "implicit", FORMS[target].parse)
    elif source not in FORMS:
        return None
    elif target in _TEXTS:
        found = TypeCast("assignment", FORMS[source].show)
    elif source.endswith("[]") and target.endswith("[]") and (inner := _base_cast(source[:-2], target[:-2], context)):
        found = inner if inner.convert is same else TypeCast(context, _for_elements(source, target, inner.convert))
    return found if found and _RANKS[found.context] <= _RANKS[context] else None


def _fitting(target: SqlType, context: CastContext) -> Converter | None:
    modifiers = target.modifiers
    if not modifiers or target.name not in FORMS or (fit := FORMS[target.element.name].fit) is None:
        return None
    if target.is_array:
        return _for_elements(target.name, target.name, _fitting(target.element, context) or same)
    if context == "explicit" and target.name in _TEXTS:
        return lambda value: fit(value[: modifiers[0]], *modifiers)
    return lambda value: fit(value, *modifiers)


@lru_cache(4096)
def _whole_cast(source: SqlType, target: SqlType, context: CastContext) -> TypeCast | None:
    base = _base_cast(source.name, target.name, context)
    if base is None or source == target or (fit := _fitting(target, context)) is None:
        return base
    convert = base.convert
    return TypeCast(context, fit if convert is same else lambda value: fit(convert(value)))


def converter(source: SqlType, target: SqlType, context: CastContext) -> Converter | None:
    """Return the function from one form to the other, or None if the conversion is not allowed in the context."""
    found = _whole_cast(source, target, context)
    return found.convert if found else None


def cast_template(source: SqlType, target: SqlType, context: CastContext) -> str | None:
    """Return SQL that converts `{0}` and applies the modifiers, or None if that is not allowed in the context."""
    found = _whole_cast(source, target, context)
    if found is None:
        return None
    # An index serves only an expression with the same text. So the context appears only where it changes the result.
    matters = source == DYNAMIC or (target.modifiers and target.element.name in _TEXTS)
    words = [context if matters else "explicit", source.name, target.name, *map(str, target.modifiers)]
    return found.template or f"pg_cast({{0}}, '{' '.join(words)}')"


@lru_cache(4096)
def _described(description: Any) -> Converter:
    context, source, target, *modifiers = description.split()
    found = converter(SqlType(source), SqlType(target, tuple(map(int, modifiers))), context)
    if found is None:
        raise sql_error("42846", f"cannot cast type {source} to {target}")
    return found


@function()
def _cast(value: Any, description: str) -> Any:
    return _described(description)(value)
