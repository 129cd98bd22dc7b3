"""Turns the errors of apsw into those that `sqlite3` raises in the same situation."""

import sqlite3

import apsw

from quorate.sqlcore import with_code

CLOSED = "Cannot operate on a closed database."

_CLASSES: dict[int, type[Exception]] = {
    apsw.SQLITE_INTERNAL: sqlite3.InternalError,
    apsw.SQLITE_NOTFOUND: sqlite3.InternalError,
    apsw.SQLITE_NOMEM: MemoryError,
    apsw.SQLITE_TOOBIG: sqlite3.DataError,
    apsw.SQLITE_CONSTRAINT: sqlite3.IntegrityError,
    apsw.SQLITE_MISMATCH: sqlite3.IntegrityError,
    apsw.SQLITE_MISUSE: sqlite3.InterfaceError,
    apsw.SQLITE_RANGE: sqlite3.InterfaceError,
    apsw.SQLITE_CORRUPT: sqlite3.DatabaseError,
    apsw.SQLITE_NOTADB: sqlite3.DatabaseError,
    apsw.SQLITE_AUTH: sqlite3.DatabaseError,
}


def translated(error: Exception) -> Exception:
    """Return the error of `sqlite3` for one of apsw. Any other error is returned as it is."""
    if not isinstance(error, apsw.Error):
        return error
    if isinstance(error, apsw.ConnectionClosedError | apsw.CursorClosedError):
        return sqlite3.ProgrammingError(CLOSED)
    if isinstance(error, apsw.BindingsError):
        text = str(error).partition("  Current offset")[0]
        return sqlite3.ProgrammingError(text.replace(".  ", ". ").replace(" and there", ", and there"))
    if isinstance(error, apsw.ThreadingViolationError):
        return sqlite3.ProgrammingError(str(error))
    code = getattr(error, "extendedresult", apsw.SQLITE_ERROR)
    return with_code(_CLASSES.get(code & 0xFF, sqlite3.OperationalError)(str(error)), code)
