"""The table of types: how each one is read, printed, compared and converted. The other modules fill it.

The *form* of a value is what SQLite has for it: an integer, a float, text or bytes. No function here is given NULL.
"""

import sqlite3
from collections.abc import Callable
from typing import Any, Final, Literal, NamedTuple, TypeAlias

from quorate.sqlbase.values.types import SqlType, sql_error

CastContext: TypeAlias = Literal["implicit", "assignment", "explicit"]
Converter: TypeAlias = Callable[[Any], Any]


class ValueForm(NamedTuple):
    """What is known about one type."""

    # From and to the text that PostgreSQL reads and prints.
    parse: Callable[[str], Any]
    show: Callable[[Any], str] = str
    # To the object that the application gets, if that is not the form itself.
    decode: Converter | None = None
    # If SQLite's own order is wrong: a key made of tuples, lists, str, bytes and numbers. It defines the collation.
    sort_key: Callable[[str], Any] | None = None
    # Applies the modifiers, which follow the value as further arguments.
    fit: Callable[..., Any] | None = None
    # For an array: to and from nested lists of the forms of its elements.
    unpack: Callable[[str], list[Any]] | None = None
    pack: Callable[[list[Any]], str] | None = None


class TypeCast(NamedTuple):
    """A conversion between two types. Those from and to text, and those between arrays, need no entry."""

    context: CastContext
    convert: Converter
    # SQL with `{0}` that does the same without a call of Python.
    template: str = ""


class PythonClass(NamedTuple):
    """How the instances of a class become parameters."""

    type: SqlType | Callable[[Any], SqlType]
    encode: Converter


class TypedValue:
    """A parameter with a given type, as the text that PostgreSQL would read."""

    __slots__ = ("text", "type")

    def __init__(self, given: SqlType | str, text: str, /) -> None:
        self.type = SqlType(given) if isinstance(given, str) else given
        self.text = text

    def __repr__(self) -> str:
        return f"TypedValue({str(self.type)!r}, {self.text!r})"


FORMS: Final[dict[str, ValueForm]] = {}
"""By the name of the type. Each type of array has its own entry."""
CASTS: Final[dict[tuple[str, str], TypeCast]] = {}
CLASSES: Final[dict[str, PythonClass]] = {}
"""By the top-level package and the name of a class, as in "psycopg.Jsonb", so that nothing has to be imported."""


def same(value: Any) -> Any:
    """Return the argument."""
    return value


def add_casts(sources: str, targets: str, context: CastContext, convert: Converter = same, template: str = "") -> None:
    """Register a conversion from each of some types to each of some others. Spaces separate the names."""
    for source in sources.split():
        for target in targets.split():
            CASTS[source, target] = TypeCast(context, convert, "{0}" if convert is same else template)


def invalid_input(type_name: str, text: object, sqlstate: str = "22P02") -> sqlite3.Error:
    """Return the error for text that is not a value of a type."""
    return sql_error(sqlstate, f'invalid input syntax for type {type_name}: "{text!s:.200}"')


def form_of(type_name: str) -> ValueForm:
    """Return the entry of a type. A value without a fixed type is printed as it is."""
    if type_name in FORMS:
        return FORMS[type_name]
    if type_name in {"unknown", "dynamic"}:
        return ValueForm(same)
    raise sql_error("0A000", f"type {type_name} is not supported")


VALUE_ERRORS: Final = (ArithmeticError, ValueError, TypeError, AttributeError, LookupError, RecursionError)
"""What Python raises for a result out of range, or for a wrong form that a connection without types has stored."""


def data_error(error: Exception) -> sqlite3.Error:
    """Return the error of SQL for one of `VALUE_ERRORS`."""
    if isinstance(error, ZeroDivisionError):
        return sql_error("22012", "division by zero")
    if isinstance(error, OverflowError):
        return sql_error("22003", f"value out of range: {error}")
    return sql_error("22000", f"invalid value: {error!s:.200}")
