"""Wraps the functions that SQLite calls, so that their errors and results are treated as in `sqlite3`."""

import sqlite3
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any

import apsw

from quorate.base.common.sql_errors import DataError, OperationalError
from quorate.sqlbase.core import with_code

Function = Callable[..., Any]


def report(callback: Function, error: Exception) -> None:
    """Print the error of a callback if `sqlite3.enable_callback_tracebacks` is on.

    That setting cannot be read, so the error is raised once more in a callback of the real module.
    """

    def fail() -> None:
        raise error

    fail.__name__ = fail.__qualname__ = str(getattr(callback, "__name__", "callback"))
    with closing(sqlite3.connect(":memory:")) as real, suppress(sqlite3.Error, MemoryError):
        real.create_function("fail", 0, fail)
        real.execute("SELECT fail()")


def _failure(callback: Function, error: Exception, message: str) -> Exception:
    report(callback, error)
    if isinstance(error, MemoryError):
        return MemoryError()
    if isinstance(error, OverflowError):
        return with_code(DataError("string or blob too big"), apsw.SQLITE_TOOBIG)
    return with_code(OperationalError(message), apsw.SQLITE_ERROR)


def _storable(value: Any) -> Any:
    if isinstance(value, int):
        if not -(2**63) <= value < 2**63:
            raise OverflowError("Python int too large to convert to SQLite INTEGER")
    elif isinstance(value, str):
        if not value.isascii():
            value.encode()
    elif value is not None and not isinstance(value, float | bytes) and not memoryview(value).c_contiguous:
        raise BufferError("the underlying buffer is not C-contiguous")
    return value


def scalar(function: Function) -> Function:
    """Wrap a function of SQL values."""

    def call(*values: Any) -> Any:
        try:
            return _storable(function(*values))
        except Exception as error:
            raise _failure(function, error, "user-defined function raised exception") from error

    return call


class Aggregate:
    """Computes one group or window with the user's class. A group without rows is NULL and creates no instance."""

    def __init__(self, factory: Function) -> None:
        self._factory = factory
        self._instance: Any = None
        self._is_window = False

    def step(self, *values: Any) -> None:
        """Add a row."""
        self._call("step", values)

    def inverse(self, *values: Any) -> None:
        """Remove a row from the window."""
        self._call("inverse", values)

    def value(self) -> Any:
        """Return the result for the current window."""
        self._is_window = True
        return self._call("value", (), has_result=True)

    def final(self) -> Any:
        """Return the result for the group."""
        if self._instance is None:
            return None
        if not self._is_window:
            return self._call("finalize", (), has_result=True)
        with suppress(sqlite3.Error):  # SQLite uses neither the result nor the error at the end of a window.
            self._call("finalize", ())
        return None

    def _call(self, name: str, values: tuple[Any, ...], *, has_result: bool = False) -> Any:
        problem = "'__init__' method raised error"
        try:
            if self._instance is None:
                self._instance = self._factory()
            problem = ""
            result = getattr(self._instance, name)(*values)
            return _storable(result) if has_result else None
        except Exception as error:
            problem = problem or f"'{name}' method {'raised error' if hasattr(self._instance, name) else 'not defined'}"
            raise _failure(self._factory, error, f"user-defined aggregate's {problem}") from error


def collation(compare: Function) -> Callable[[str, str], int]:
    """Wrap a comparison. Texts count as equal if it fails, because SQLite cannot stop a sort."""

    def call(left: str, right: str) -> int:
        try:
            order = compare(left, right).__index__()
        except Exception as error:  # noqa: BLE001
            report(compare, error)
            return 0
        return int(order > 0) - int(order < 0)

    return call


def authorizer(decide: Function) -> Callable[..., int]:
    """Wrap an authorizer. An error or an invalid answer denies the access."""

    def call(*request: Any) -> int:
        try:
            answer = decide(*request)
        except Exception as error:  # noqa: BLE001
            report(decide, error)
            return apsw.SQLITE_DENY
        return answer if isinstance(answer, int) and -(2**31) <= answer < 2**31 else apsw.SQLITE_DENY

    return call


def progress(handler: Function) -> Callable[[], bool]:
    """Wrap a progress handler. An error interrupts the statement."""

    def call() -> bool:
        try:
            return bool(handler())
        except Exception as error:  # noqa: BLE001
            report(handler, error)
            return True

    return call


def tracer(callback: Function) -> Callable[[apsw.Cursor, str, Any], bool]:
    """Wrap a trace callback, which gets each statement with its parameters filled in."""

    def call(cursor: apsw.Cursor, text: str, parameters: Any) -> bool:
        if cursor.has_vdbe:
            # An attempt to expand beyond the limit would make the statement fail. Quoting at most doubles a value.
            values = parameters.values() if isinstance(parameters, dict) else parameters or ()
            length = len(text) + 2 * sum(len(value) for value in values if isinstance(value, str | bytes | memoryview))
            if length <= cursor.connection.limit(apsw.SQLITE_LIMIT_LENGTH):
                text = cursor.expanded_sql
            else:
                report(callback, sqlite3.DataError("Expanded SQL string exceeds the maximum string length"))
            try:
                callback(text)
            except Exception as error:  # noqa: BLE001
                report(callback, error)
        return True

    return call
