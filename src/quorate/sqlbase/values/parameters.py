"""Objects of Python as values of SQL, and back, by the rules of psycopg 3."""

from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final

from quorate.sqlbase.values.casts import converter
from quorate.sqlbase.values.forms import CLASSES, FORMS, Converter, PythonClass, TypedValue, form_of, same
from quorate.sqlbase.values.types import INT4, INT8, NUMERIC, UNKNOWN, SqlType, sql_error

_WIDENING: Final = (INT4, INT8, NUMERIC)


@lru_cache(1024)
def _entry(kind: Any) -> PythonClass:
    for base in kind.__mro__:
        if found := CLASSES.get(f"{base.__module__.partition('.')[0]}.{base.__name__}"):
            return found
    raise sql_error("42804", f"cannot adapt type {kind.__name__!r} as a parameter")


def type_of(value: Any) -> SqlType:
    """Return the type of a parameter."""
    found = _entry(value.__class__).type
    return found if isinstance(found, SqlType) else found(value)


def encode(value: Any) -> Any:
    """Return the form of a parameter, for the type that `type_of` gives."""
    return _entry(value.__class__).encode(value)


def decoder(given: SqlType) -> Converter | None:
    """Return the function from a form that is not NULL to the object for the application, if they differ."""
    return FORMS[given.name].decode if given.name in FORMS else None


def _leaves(items: list[Any]) -> Iterator[Any]:
    for item in items:
        if isinstance(item, list):
            yield from _leaves(item)
        elif item is not None:
            yield item


def _type_of_list(items: list[Any]) -> SqlType:
    types = set(map(type_of, _leaves(items)))
    if types <= {UNKNOWN}:
        return UNKNOWN
    if len(types) == 1:
        return types.pop().array
    if not types.issubset(_WIDENING):
        raise sql_error("22000", f"cannot dump lists of mixed types; got: {', '.join(sorted(map(str, types)))}")
    return max(types, key=_WIDENING.index).array


def _array_literal(item: Any) -> str:
    if isinstance(item, list):
        return "{" + ",".join(map(_array_literal, item)) + "}"
    if item is None:
        return "NULL"
    text = form_of(type_of(item).name).show(encode(item))
    if text and text.lower() != "null" and set(text).isdisjoint('"\\{}, \t\n\r\v\f'):
        return text
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _encode_list(items: list[Any]) -> Any:
    # The reader of literals checks that the dimensions agree.
    return form_of(_type_of_list(items).name).parse(_array_literal(items))


class SpelledJson(str):
    """The form of a parameter of the type jsonb, with the text that it was made of."""

    __slots__ = ("spelling",)
    spelling: str


def _encode_typed(value: TypedValue) -> Any:
    form = (converter(UNKNOWN, value.type, "assignment") or form_of(value.type.name).parse)(value.text)
    if value.type.name == "jsonb":
        form = SpelledJson(form)
        form.spelling = value.text
    return form


CLASSES["builtins.NoneType"] = PythonClass(UNKNOWN, same)
CLASSES["builtins.list"] = PythonClass(_type_of_list, _encode_list)
CLASSES["enum.Enum"] = PythonClass(UNKNOWN, lambda member: member.name)
CLASSES["quorate.TypedValue"] = PythonClass(lambda value: value.type, _encode_typed)
CLASSES["numpy.generic"] = PythonClass(lambda value: type_of(value.item()), lambda value: encode(value.item()))
