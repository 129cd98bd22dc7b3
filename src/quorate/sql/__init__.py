"""SQL on a keyspace in ranges, through PEP 249 (DB-API). SQLite runs the statements on virtual tables."""

from importlib.util import find_spec

from quorate.kernel.errors import UsageError

if find_spec("apsw") is None:
    raise UsageError("SQL needs the package apsw: pip install 'quorate-db[sql]'")

from quorate.sql.connection import Connection, Cursor
from quorate.sql.errors import (
    CommitUnknown,
    DatabaseError,
    DataError,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    SerializationFailure,
    Warning,  # noqa: A004  (PEP 249 requires the name)
)
from quorate.sql.output import OUTPUT_FORMATS
from quorate.sql.script import Script
from quorate.sql.text import split_statements

apilevel, threadsafety, paramstyle = "2.0", 1, "qmark"
connect = Connection

__all__ = [
    "OUTPUT_FORMATS",
    "CommitUnknown",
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
    "Script",
    "SerializationFailure",
    "Warning",
    "apilevel",
    "connect",
    "paramstyle",
    "split_statements",
    "threadsafety",
]
