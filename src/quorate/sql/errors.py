"""The errors of PEP 249. After each of them except CommitUnknown, the statement has changed nothing."""

from quorate.kernel.errors import QuorateError


class Warning(QuorateError):  # noqa: A001  (PEP 249 requires the name)
    """Never raised."""


class Error(QuorateError):
    """The base of all SQL errors."""

    code = "SQL"


class InterfaceError(Error):
    """The connection or cursor is closed."""


class DatabaseError(Error):
    """A statement failed."""


class DataError(DatabaseError):
    """A number, key or transaction is too large, or a text is not valid Unicode."""


class IntegrityError(DatabaseError):
    """A constraint failed."""


class InternalError(DatabaseError):
    """An index does not match its table, because their keys were changed without SQL."""


class ProgrammingError(DatabaseError):
    """The statement or its parameters are invalid."""


class NotSupportedError(DatabaseError):
    """The statement uses a feature of SQLite that is not available."""


class OperationalError(DatabaseError):
    """The cluster could not serve a request; `__cause__` says why."""


class SerializationFailure(OperationalError):
    """The transaction conflicted with another one and was rolled back. Run it again."""

    sqlstate = "40001"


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


def unsupported(what: str) -> NotSupportedError:
    """Return the error for a feature."""
    return NotSupportedError(f"{what} is not supported; docs/sql-tables.md lists what is")
