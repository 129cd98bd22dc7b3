"""Describes the columns of a result, and applies converters and text factories to its rows."""

import re
import sqlite3
from collections.abc import Callable
from functools import lru_cache
from typing import Any

from quorate.sql.dbapi.statements import Columns

Description = tuple[tuple[str, None, None, None, None, None, None], ...]
Converters = list[tuple[int, Callable[[bytes], Any]]]

_TYPE_IN_NAME = re.compile(r"\[([^\[\]]*)\]")
_FIRST_WORD = re.compile(r"[^ (]*")
_CACHED_COUNT = 1024


@lru_cache(_CACHED_COUNT)
def described(columns: Columns, detect_types: int) -> Description:
    """Return the `description` of a cursor."""
    names = [name for name, _ in columns]
    if detect_types & sqlite3.PARSE_COLNAMES:
        names = [name.partition("[")[0].removesuffix(" ") if "[" in name else name for name in names]
    return tuple((name, None, None, None, None, None, None) for name in names)


@lru_cache(_CACHED_COUNT)
def _type_names(columns: Columns, detect_types: int) -> list[tuple[int, str | None, str | None]]:
    """Return each column's index, the type in its name, and its declared type, if it has one of them."""
    found = []
    for index, (name, declared) in enumerate(columns):
        in_name = _TYPE_IN_NAME.search(name) if detect_types & sqlite3.PARSE_COLNAMES else None
        word = _FIRST_WORD.match(declared) if declared and detect_types & sqlite3.PARSE_DECLTYPES else None
        if in_name or word:
            found.append((index, in_name[1].upper() if in_name else None, word[0].upper() if word else None))
    return found


def converters_of(columns: Columns, detect_types: int) -> Converters:
    """Return the columns for which a converter is registered now."""
    registered: dict[Any, Any] = sqlite3.converters
    found = []
    for index, in_name, declared in _type_names(columns, detect_types):
        if in_name in registered:
            found.append((index, registered[in_name]))
        elif declared in registered:
            found.append((index, registered[declared]))
    return found


class Scratch(sqlite3.Connection):
    """An empty database of the real `sqlite3`, for what only that module can do.

    `sqlite3.Row` reads the names of its columns from the C structure of a real cursor. The only way to put names there
    is to run a query that has them.
    """

    def __init__(self) -> None:
        super().__init__(":memory:", check_same_thread=False)
        self._named: dict[Columns, sqlite3.Cursor] = {}

    def __del__(self) -> None:
        self.close()

    def name_columns(self, cursor: sqlite3.Cursor, description: Description) -> None:
        """Make `sqlite3.Row(cursor, values)` work."""
        sqlite3.Cursor.__init__(cursor, self)
        sqlite3.Cursor.execute(cursor, _query_with(description))

    def cursor_with(self, columns: Columns, detect_types: int) -> sqlite3.Cursor:
        """Return a shared cursor for `sqlite3.Row`."""
        cursor = self._named.get(columns)
        if cursor is None:
            if len(self._named) >= _CACHED_COUNT:
                self._named.clear()
            cursor = self._named[columns] = self.execute(_query_with(described(columns, detect_types)))
        return cursor

    def text_of(self, number: float) -> bytes:
        """Return the digits that `sqlite3` gives a converter for a real number."""
        text: bytes = self.execute("SELECT CAST(? AS BLOB)", (number,)).fetchone()[0]
        return text


@lru_cache(_CACHED_COUNT)
def _query_with(description: Description) -> str:
    names = (column[0].replace('"', '""') for column in description)
    return "SELECT " + ", ".join(f'0 AS "{name}"' for name in names) + " WHERE 0"


def converted(
    row: tuple[Any, ...], converters: Converters, text_factory: Callable[[bytes], Any], scratch: Callable[[], Scratch]
) -> tuple[Any, ...]:
    """Return the row after its converters and the text factory."""
    values = list(row)
    if text_factory is not str:
        taken = {index for index, _ in converters}
        for index, value in enumerate(row):
            if type(value) is str and index not in taken:
                values[index] = text_factory(value.encode())
    for index, converter in converters:
        value = row[index]
        kind = type(value)
        if kind is str:
            value = value.encode()
        elif kind is int:
            value = b"%d" % value
        elif kind is float:
            value = scratch().text_of(value)
        values[index] = converter(value) if value else None
    return tuple(values)
