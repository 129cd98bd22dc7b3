"""Gives errors the attributes that those of `sqlite3` have."""

import tempfile
from typing import TypeVar

import apsw

from quorate.base.common.sql_errors import OperationalError

AnyError = TypeVar("AnyError", bound=Exception)


def with_code(error: AnyError, code: int) -> AnyError:
    """Set `sqlite_errorcode` and `sqlite_errorname` from an extended result code, and return the error."""
    name = apsw.mapping_extended_result_codes.get(code) or apsw.mapping_result_codes.get(code, "unknown")
    vars(error).update(sqlite_errorcode=code, sqlite_errorname=name)
    return error


def temporary_failure(cause: Exception, directory: str | None = None) -> Exception:
    """Return the error for a temporary file that cannot be written. Without the place, it would blame the cluster."""
    text = (
        f"a temporary file in {directory or tempfile.tempdir or 'the temporary directory'} on this machine cannot be "
        f"written: {cause}; free space there, or set TMPDIR"
    )
    return with_code(OperationalError(text), apsw.SQLITE_IOERR)
