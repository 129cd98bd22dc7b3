"""Turns the errors of apsw into those that `sqlite3` raises in the same situation."""

import apsw

from quorate.base.common.sql_errors import (
    DatabaseError,
    DataError,
    IntegrityError,
    InterfaceError,
    InternalError,
    OperationalError,
    ProgrammingError,
)
from quorate.sqlbase.core import with_code

CLOSED = "Cannot operate on a closed database."

_CLASSES: dict[int, type[Exception]] = {
    apsw.SQLITE_INTERNAL: InternalError,
    apsw.SQLITE_NOTFOUND: InternalError,
    apsw.SQLITE_NOMEM: MemoryError,
    apsw.SQLITE_TOOBIG: DataError,
    apsw.SQLITE_CONSTRAINT: IntegrityError,
    apsw.SQLITE_MISMATCH: IntegrityError,
    apsw.SQLITE_MISUSE: InterfaceError,
    apsw.SQLITE_RANGE: InterfaceError,
    apsw.SQLITE_CORRUPT: DatabaseError,
    apsw.SQLITE_NOTADB: DatabaseError,
    apsw.SQLITE_AUTH: DatabaseError,
}


def translated(error: Exception) -> Exception:
    """Return the error of `sqlite3` for one of apsw. Any other error is returned as it is."""
    if not isinstance(error, apsw.Error):
        return error
    if isinstance(error, apsw.ConnectionClosedError | apsw.CursorClosedError):
        return ProgrammingError(CLOSED)
    if isinstance(error, apsw.BindingsError):
        text = str(error).partition("  Current offset")[0]
        return ProgrammingError(text.replace(".  ", ". ").replace(" and there", ", and there"))
    if isinstance(error, apsw.ThreadingViolationError):
        return ProgrammingError(str(error))
    code = getattr(error, "extendedresult", apsw.SQLITE_ERROR)
    return with_code(_CLASSES.get(code & 0xFF, OperationalError)(str(error)), code)
