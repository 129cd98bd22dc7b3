"""A DB-API module like `sqlite3`, whose connections run on an `apsw.Connection`.

Exceptions, constants, adapters, converters and `Row` are those of `sqlite3`. Only the SQLite library is another one.
The errors that it raises are their subclasses in `quorate.sql`.
"""

import sqlite3
from sqlite3 import (
    PARSE_COLNAMES,
    PARSE_DECLTYPES,
    Binary,
    DatabaseError,
    DataError,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    Row,
    Warning,  # noqa: A004  (PEP 249 requires the name)
    register_adapter,
    register_converter,
)
from typing import Any

import apsw

from quorate.sql.dbapi.asynchronous import AsyncConnection, AsyncCursor
from quorate.sql.dbapi.base import LEGACY_TRANSACTION_CONTROL
from quorate.sql.dbapi.blob import Blob
from quorate.sql.dbapi.connection import Connection
from quorate.sql.dbapi.cursor import Cursor
from quorate.sqlbase.core import with_code

apilevel, threadsafety, paramstyle = "2.0", 3, "qmark"
sqlite_version = apsw.sqlite_lib_version()
sqlite_version_info = tuple(map(int, sqlite_version.split(".")))


def connect(source: Any, name: str | None = None, **options: Any) -> Connection:
    """Open a database by its URL; see `quorate.sql.open`."""
    from quorate.sql import databases

    return databases.open(source, name, **options)


def __getattr__(name: str) -> Any:
    """Return the other constants and functions of `sqlite3`, which depend on the version of Python."""
    if name.startswith("_"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(sqlite3, name)


__all__ = [
    "LEGACY_TRANSACTION_CONTROL",
    "PARSE_COLNAMES",
    "PARSE_DECLTYPES",
    "AsyncConnection",
    "AsyncCursor",
    "Binary",
    "Blob",
    "Connection",
    "Cursor",
    "DataError",
    "DatabaseError",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "NotSupportedError",
    "OperationalError",
    "ProgrammingError",
    "Row",
    "Warning",
    "apilevel",
    "connect",
    "paramstyle",
    "register_adapter",
    "register_converter",
    "sqlite_version",
    "sqlite_version_info",
    "threadsafety",
    "with_code",
]
