"""The SQL errors for failures of the cluster. Each says whether the transaction has committed."""

import sqlite3
from typing import Final

import apsw

from quorate.base.common.sql_errors import (
    CommitUnknown,
    Deadlock,
    IntegrityError,
    InternalError,
    LockTimeout,
    OperationalError,
    ProgrammingError,
    SerializationFailure,
    add_sqlstate,
)
from quorate.kernel.errors import Conflict, Denied, DiskFull, IndefiniteError, QuorateError, UsageError
from quorate.sql.databases.turn import Busy
from quorate.sqlbase.core import ForeignKey, with_code

_RULES: Final = "; a user needs +@read +@write database=NAME to change a database, and %R~quorate:sql:* to list them"


def not_serializable(why: str) -> Exception:
    """Return the error for a transaction with row locks that has a conflict."""
    text = f"could not serialize access: {why}; roll back, and run the transaction again"
    return with_code(SerializationFailure(text), apsw.SQLITE_BUSY_SNAPSHOT)


def deadlock(other: str) -> Exception:
    """Return the error for the transaction that would close a cycle of waits."""
    text = f"deadlock detected; roll back, and run the transaction again. It would have waited for {other}"
    return with_code(Deadlock(text), apsw.SQLITE_BUSY)


def possible_deadlock(wait: str) -> Exception:
    """Return the error for a handler that waits while it has locks elsewhere."""
    text = f"a deadlock is possible, because this handler also has another database or a lock: {wait}"
    return with_code(Deadlock(text), apsw.SQLITE_BUSY)


def lock_timeout(what: str) -> Exception:
    """Return the error for a lock that another transaction has."""
    return with_code(LockTimeout(f"could not obtain a lock: {what}"), apsw.SQLITE_BUSY)


def aborted(failure: Exception) -> Exception:
    """Return the error for a statement after a conflict."""
    return with_code(type(failure)(f"the transaction has failed earlier: {failure}"), apsw.SQLITE_ABORT)


class _InFailedTransactionError(InternalError):
    sqlstate = "25P02"


def in_failed_transaction() -> Exception:
    """Return the error of a strict connection for a statement after any other error."""
    return _InFailedTransactionError("current transaction is aborted, commands ignored until end of transaction block")


def ended(why: str) -> Exception:
    """Return the error for a statement of a transaction that has been ended from outside."""
    return with_code(OperationalError(why), apsw.SQLITE_ABORT)


def broken_foreign_key(*keys: ForeignKey | None) -> Exception:
    """Return the error that SQLite has for it. A typed connection names the keys."""
    error = with_code(IntegrityError("FOREIGN KEY constraint failed"), apsw.SQLITE_CONSTRAINT_FOREIGNKEY)
    vars(error)["_foreign_keys"] = [key for key in keys if key]
    return error


def stale_snapshot() -> Exception:
    """Return the error for a write after a read that is no longer current."""
    text = (
        "database is locked: another transaction has committed since this one began to read; roll back and run it "
        "again. To wait instead, start with BEGIN IMMEDIATE (in SQLAlchemy: isolation_level='IMMEDIATE'), or fetch "
        "all rows of open cursors before writing"
    )
    return with_code(SerializationFailure(text), apsw.SQLITE_BUSY_SNAPSHOT)


def new_encoding(*, is_renewed: bool) -> Exception:
    """Return the error for a connection whose database was replaced by one with another text encoding."""
    advice = "run the transaction again" if is_renewed else "open a new connection"
    text = f"the database was replaced by one with another text encoding; {advice}"
    return with_code((SerializationFailure if is_renewed else OperationalError)(text), apsw.SQLITE_SCHEMA)


def to_sqlite(cause: BaseException, *, is_commit: bool = False) -> BaseException:
    """Return the error to raise for one of the store. Others, such as KeyboardInterrupt, stay as they are."""
    if not isinstance(cause, QuorateError | OSError) or isinstance(cause, sqlite3.Error):
        return cause
    text = str(cause)
    if "same slot" in text:
        text = "the database and the queue, stream or workflow are in different Raft groups; give them the same name"
    kind: type[Exception] = OperationalError
    code = apsw.SQLITE_IOERR
    if isinstance(cause, Busy):
        kind, code = LockTimeout, apsw.SQLITE_BUSY
    elif is_commit and isinstance(cause, IndefiniteError):
        kind, text = CommitUnknown, f"the transaction may have committed: {text}"
    else:
        text = f"the transaction did not commit: {text}" if is_commit else text
        if isinstance(cause, Conflict):
            kind, code = SerializationFailure, apsw.SQLITE_BUSY_SNAPSHOT
        elif isinstance(cause, UsageError):
            kind, code = ProgrammingError, apsw.SQLITE_MISUSE
        elif isinstance(cause, Denied):
            code = apsw.SQLITE_PERM
            if "no permissions to run" in text or "'quorate:sql:" in text:
                text += _RULES
        elif isinstance(cause, DiskFull):
            code = apsw.SQLITE_FULL
    error = with_code(kind(text), code)
    add_sqlstate(cause, error)
    error.__cause__ = cause
    return error
