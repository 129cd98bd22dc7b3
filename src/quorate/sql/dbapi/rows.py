"""Describes the columns of a result, converts its rows, and stores those that are read ahead."""

import marshal
import re
import sqlite3
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Any, NamedTuple

from quorate.sql.dbapi.statements import Columns
from quorate.sqlbase.core import temporary_failure

Description = tuple[tuple[str, Any, None, None, None, None, None], ...]
Converters = list[tuple[int, Callable[[bytes], Any]]]

_TYPE_IN_NAME = re.compile(r"\[([^\[\]]*)\]")
_FIRST_WORD = re.compile(r"[^ (]*")
_CACHED_COUNT = 1024
_SPOOL_MEMORY_BYTES = 4 << 20


class _Described(NamedTuple):
    """A column of a result, with the attributes that psycopg has."""

    name: str
    type_code: Any
    display_size: None = None
    internal_size: None = None
    precision: None = None
    scale: None = None
    null_ok: None = None


@lru_cache(_CACHED_COUNT)
def described(columns: Columns, detect_types: int, *, is_typed: bool = False) -> Description:
    """Return the `description` of a cursor. That of a typed connection has the names of the types."""
    if is_typed:
        return tuple(_Described(name, kind) for name, kind in columns)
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

    def __del__(self) -> None:
        self.close()

    def name_columns(self, cursor: sqlite3.Cursor, description: Description) -> None:
        """Make `sqlite3.Row(cursor, values)` work."""
        sqlite3.Cursor.__init__(cursor, self)
        sqlite3.Cursor.execute(cursor, _query_with(description))

    def text_of(self, number: float) -> bytes:
        """Return the digits that `sqlite3` gives a converter for a real number."""
        text: bytes = self.execute("SELECT CAST(? AS BLOB)", (number,)).fetchone()[0]
        return text


@lru_cache(_CACHED_COUNT)
def _query_with(description: Description) -> str:
    names = (column[0].replace('"', '""') for column in description)
    return "SELECT " + ", ".join(f'0 AS "{name}"' for name in names) + " WHERE 0"


class Spool:
    """Rows that were read ahead. Beyond a few megabytes they wait in a temporary file."""

    def __init__(self) -> None:
        self._file = tempfile.SpooledTemporaryFile(_SPOOL_MEMORY_BYTES, prefix="quorate-sql-")  # noqa: SIM115
        self._error: BaseException | None = None

    def fill(self, rows: Iterator[Any]) -> None:
        """Store all rows. An error is raised now, and again after the last stored row."""
        try:
            for row in rows:
                data = marshal.dumps(row)
                self._file.write(len(data).to_bytes(8) + data)
            self._file.flush()
        except OSError as cause:
            self._close()
            self._error = temporary_failure(cause)
            raise self._error from cause
        except BaseException as error:
            self._error = error  # The reader must not take the rows so far for all of them.
            raise
        finally:
            if not self._file.closed:
                self._file.seek(0)

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        if not self._file.closed and (length := self._file.read(8)):
            return marshal.loads(self._file.read(int.from_bytes(length)))
        raise self._error or StopIteration

    def _close(self) -> None:
        with suppress(OSError):  # it repeats a write that has failed
            self._file.close()

    __del__ = _close


def spooled(rows: Iterable[Any]) -> Iterable[Any]:
    """Read all rows now, so that an error comes before the first one."""
    if isinstance(rows, list):
        return rows
    spool = Spool()
    spool.fill(iter(rows))
    return spool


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
