"""The errors of PEP 249, for databases and for tables in ranges. Programs use them as `quorate.sql.Error` and so on.

Each is also the error of `sqlite3` with the same name, and a `QuorateError`. So code that handles failures of the
cluster with `except QuorateError` around a statement also gets the errors of the statement itself.
"""

import sqlite3

from quorate.kernel.errors import Denied, DiskFull, QuorateError


class Warning(QuorateError, sqlite3.Warning):  # noqa: A001  (PEP 249 requires the name)
    """Never raised."""


class Error(QuorateError, sqlite3.Error):
    """The base of all SQL errors."""

    code = "SQL"


class InterfaceError(Error, sqlite3.InterfaceError):
    """The connection or cursor is closed."""


class DatabaseError(Error, sqlite3.DatabaseError):
    """A statement failed."""


class DataError(DatabaseError, sqlite3.DataError):
    """A value is not valid for its type, or a number, key or transaction is too large."""


class IntegrityError(DatabaseError, sqlite3.IntegrityError):
    """A constraint failed."""


class InternalError(DatabaseError, sqlite3.InternalError):
    """An index does not match its table, or other objects depend on the one that was to be dropped."""


class ProgrammingError(DatabaseError, sqlite3.ProgrammingError):
    """The statement or its parameters are invalid."""


class NotSupportedError(DatabaseError, sqlite3.NotSupportedError):
    """The statement uses a feature of SQLite that is not available."""


class OperationalError(DatabaseError, sqlite3.OperationalError):
    """SQLite could not run the statement, or the cluster could not serve a request; then `__cause__` says why."""


class SerializationFailure(OperationalError):
    """The transaction cannot commit, because of another one. Roll it back, and run it again."""

    sqlstate = "40001"
    # The id of the failed transaction, if it has row locks.
    _transaction = b""


class Deadlock(SerializationFailure):
    """Transactions waited for each other, and this one has given way. Roll it back, and run it again."""

    sqlstate = "40P01"


class LockTimeout(OperationalError):
    """A lock was not free in time, or at once with NOWAIT."""

    sqlstate = "55P03"


class StatementTimeout(OperationalError):
    """The statement took too long."""

    sqlstate = "57014"


class CommitUnknown(OperationalError):
    """The transaction may have committed, completely."""

    exit_status = 2
    sqlstate = "08007"


def add_sqlstate(cause: BaseException, error: Exception) -> None:
    """Give an error PostgreSQL's code for a missing right, or for a full disk or quota."""
    if isinstance(cause, Denied):
        vars(error)["sqlstate"] = "42501"
    elif isinstance(cause, DiskFull):
        vars(error)["sqlstate"] = "53100"


def unsupported(what: str) -> NotSupportedError:
    """Return the error for a feature."""
    return NotSupportedError(f"{what} is not supported; docs/sql/tables-in-ranges.md lists what is")
