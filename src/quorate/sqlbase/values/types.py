"""The types of values, by the short names that PostgreSQL has for them, and the errors about them."""

import sqlite3
from typing import Final, NamedTuple

from quorate.base.common.sql_errors import (
    DataError,
    IntegrityError,
    InternalError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
)


class SqlType(NamedTuple):
    """A type. The name of an array ends in `[]`, and its modifiers are those of its elements."""

    name: str
    # The length of text, the precision and scale of a decimal, or the digits of a second.
    modifiers: tuple[int, ...] = ()

    @property
    def is_array(self) -> bool:
        """Whether it has an `element`."""
        return self.name.endswith("[]")

    @property
    def element(self) -> "SqlType":
        """The type of the elements, or else the type itself."""
        return SqlType(self.name.removesuffix("[]"), self.modifiers)

    @property
    def array(self) -> "SqlType":
        """The type of an array of such values. The number of dimensions is not a part of a type."""
        return SqlType(self.element.name + "[]", self.modifiers)

    def __str__(self) -> str:
        name = self.element.name
        modifiers = f"({','.join(map(str, self.modifiers))})" if self.modifiers else ""
        return ("varchar" if name == "text" and modifiers else name) + modifiers + "[]" * self.is_array


UNKNOWN: Final = SqlType("unknown")
"""NULL, a literal in quotes, or a parameter that is a `str`. Its use decides its type."""
DYNAMIC: Final = SqlType("dynamic")
"""A value of a virtual table, or of a function of SQLite or the application. Each row may have another type."""
BOOL: Final = SqlType("bool")
INT4: Final = SqlType("int4")
INT8: Final = SqlType("int8")
NUMERIC: Final = SqlType("numeric")
FLOAT8: Final = SqlType("float8")
TEXT: Final = SqlType("text")
RECORD: Final = SqlType("record")
EXTENSION_TYPES: Final = ("citext", "hstore")
"""Each belongs to the extension of the same name."""
ALIAS_TYPES: Final = ("regclass", "regtype", "regproc", "regprocedure", "regnamespace", "regrole")
"""The OIDs that are shown as names. See `alias_form`."""
VECTOR_TYPES: Final = {"int2vector": "int2", "oidvector": "oid"}
"""Arrays that begin at 0, with the types of their elements."""

_ERRORS: Final = {
    "0A": NotSupportedError,
    "20": ProgrammingError,
    "21": ProgrammingError,
    "22": DataError,
    "23": IntegrityError,
    "25": InternalError,
    "2B": InternalError,
    "42": ProgrammingError,
    "P0": ProgrammingError,
}


def alias_form(oid: int, name: str) -> str:
    """Return a value of an alias type. It has the name too, so that only a cast to such a type needs the schema."""
    return f"{oid:010} {name}"


def sql_error(sqlstate: str, text: str) -> sqlite3.Error:
    """Return an error with a code of PostgreSQL, of the class that psycopg has for that code."""
    error = _ERRORS.get(sqlstate[:2], OperationalError)(text)
    vars(error).update(sqlstate=sqlstate, pgcode=sqlstate)
    return error


def uncertain(error: sqlite3.Error) -> sqlite3.Error:
    """Mark an error about something that PostgreSQL may accept. No handler of PL/pgSQL can hide it."""
    vars(error)["_is_uncertain"] = True
    return error


def is_uncertain(error: Exception) -> bool:
    """Return whether an error has that mark."""
    return hasattr(error, "_is_uncertain")


def needs_postgresql(what: str, advice: str = "") -> sqlite3.Error:
    """Return the error for a feature that Quorate leaves to PostgreSQL."""
    start = "; ".join(filter(None, [f"{what} is not supported", advice]))
    return sql_error("0A000", f"{start}. If you need it, keep your PostgreSQL: see docs/services/beside-postgresql.md")
