"""SQL through PEP 249 (DB-API): `open` for whole SQLite databases, `connect` for tables in a keyspace in ranges."""

from quorate.base.common import sql_errors as errors  # the module was here in earlier releases
from quorate.base.common.sql_errors import (
    CommitUnknown,
    DatabaseError,
    DataError,
    Deadlock,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    LockTimeout,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    SerializationFailure,
    StatementTimeout,
    Warning,  # noqa: A004  (PEP 249 requires the name)
)
from quorate.sql.asynchronous import AsyncDatabase, open_async
from quorate.sql.database_script import DatabaseScript, Shell, reported
from quorate.sql.databases import Database, drop, names, open, parse_url, shared_client  # noqa: A004
from quorate.sql.files import export_file, import_file
from quorate.sql.output import OUTPUT_FORMATS
from quorate.sql.script import Script
from quorate.sql.tables.connection import Connection, Cursor
from quorate.sql.text import split_statements

apilevel, threadsafety, paramstyle = "2.0", 1, "qmark"
connect = Connection

__all__ = [
    "OUTPUT_FORMATS",
    "AsyncDatabase",
    "CommitUnknown",
    "Connection",
    "Cursor",
    "DataError",
    "Database",
    "DatabaseError",
    "DatabaseScript",
    "Deadlock",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "LockTimeout",
    "NotSupportedError",
    "OperationalError",
    "ProgrammingError",
    "Script",
    "SerializationFailure",
    "Shell",
    "StatementTimeout",
    "Warning",
    "apilevel",
    "connect",
    "drop",
    "export_file",
    "import_file",
    "names",
    "open",
    "open_async",
    "paramstyle",
    "parse_url",
    "reported",
    "shared_client",
    "split_statements",
    "threadsafety",
]
