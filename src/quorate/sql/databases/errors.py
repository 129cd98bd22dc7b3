"""The errors of `sqlite3` for failures of the cluster. Each says whether the transaction has committed."""

import sqlite3
from typing import Final

import apsw

from quorate.kernel.errors import Conflict, Denied, DiskFull, IndefiniteError, QuorateError, UsageError
from quorate.sql import errors
from quorate.sql.databases.turn import Busy
from quorate.sql.dbapi import with_code

_RULES: Final = "; a user needs +@read +@write database=NAME to change a database, and %R~quorate:sql:* to list them"


class CommitUnknown(errors.CommitUnknown, sqlite3.OperationalError):
    """The transaction may have committed, completely."""


class SerializationFailure(errors.SerializationFailure, sqlite3.OperationalError):
    """The transaction cannot commit, because of another one. Roll it back and run it again."""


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
    return with_code((SerializationFailure if is_renewed else sqlite3.OperationalError)(text), apsw.SQLITE_SCHEMA)


def to_sqlite(cause: BaseException, *, is_commit: bool = False) -> BaseException:
    """Return the error to raise for one of the store. Others, such as KeyboardInterrupt, stay as they are."""
    if not isinstance(cause, QuorateError | OSError) or isinstance(cause, sqlite3.Error):
        return cause
    text = str(cause)
    if "same slot" in text:
        text = "the database and the queue, stream or workflow are in different Raft groups; give them the same name"
    kind: type[Exception] = sqlite3.OperationalError
    code = apsw.SQLITE_IOERR
    if isinstance(cause, Busy):
        code = apsw.SQLITE_BUSY
    elif is_commit and isinstance(cause, IndefiniteError):
        kind, text = CommitUnknown, f"the transaction may have committed: {text}"
    else:
        text = f"the transaction did not commit: {text}" if is_commit else text
        if isinstance(cause, Conflict):
            kind, code = SerializationFailure, apsw.SQLITE_BUSY_SNAPSHOT
        elif isinstance(cause, UsageError):
            kind, code = sqlite3.ProgrammingError, apsw.SQLITE_MISUSE
        elif isinstance(cause, Denied):
            code = apsw.SQLITE_PERM
            if "no permissions to run" in text or "'quorate:sql:" in text:
                text += _RULES
        elif isinstance(cause, DiskFull):
            code = apsw.SQLITE_FULL
    error = with_code(kind(text), code)
    error.__cause__ = cause
    return error
