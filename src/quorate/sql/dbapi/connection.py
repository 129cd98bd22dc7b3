"""A connection with the interface and the transactions of `sqlite3.Connection`."""

import sqlite3
from collections.abc import Callable, Iterable
from functools import partial, wraps
from threading import get_ident
from types import TracebackType
from typing import Any, Literal, Self, TypeVar, cast

import apsw

from quorate.base.common.sql_errors import OperationalError, ProgrammingError
from quorate.sql.dbapi import backup, callbacks
from quorate.sql.dbapi.backup import Progress
from quorate.sql.dbapi.base import LEGACY_TRANSACTION_CONTROL, BaseConnection
from quorate.sql.dbapi.blob import Blob
from quorate.sql.dbapi.callbacks import Function
from quorate.sql.dbapi.cursor import Cursor
from quorate.sql.dbapi.errors import CLOSED
from quorate.sql.dbapi.statements import Statement
from quorate.sqlbase.core import formats

_LEVELS = ("", "DEFERRED", "IMMEDIATE", "EXCLUSIVE")
_new_cursor = partial(Cursor.__new__, Cursor)


_Method = TypeVar("_Method", bound=Callable[..., Any])


def _setting(name_count: int) -> Callable[[_Method], _Method]:
    """Keep the latest calls of a method for `_replace_engine`. This many of its arguments say what it sets."""

    def decorate(method: _Method) -> _Method:
        @wraps(method)
        def call(self: "Connection", /, *args: Any, **options: Any) -> Any:
            result = method(self, *args, **options)
            self._settings.pop(key := (method, *(*args, *options.values())[:name_count]), None)
            self._settings[key] = lambda connection: method(connection, *args, **options)
            return result

        return cast("_Method", call)

    return decorate


class Connection(BaseConnection):
    """Behaves as `sqlite3.Connection`, and runs its statements on `engine`.

    It is a subclass of that class only so that libraries such as pandas accept it; that part is never opened.
    """

    Warning, Error, InterfaceError = sqlite3.Warning, sqlite3.Error, sqlite3.InterfaceError
    DatabaseError, DataError, OperationalError = sqlite3.DatabaseError, sqlite3.DataError, sqlite3.OperationalError
    IntegrityError, InternalError = sqlite3.IntegrityError, sqlite3.InternalError
    ProgrammingError, NotSupportedError = sqlite3.ProgrammingError, sqlite3.NotSupportedError

    def __init__(
        self,
        engine: apsw.Connection,
        *,
        timeout: float = 5.0,
        detect_types: int = 0,
        isolation_level: str | None = "",
        check_same_thread: bool = True,
        autocommit: bool | int = LEGACY_TRANSACTION_CONTROL,
    ) -> None:
        self._isolation_level = _checked_level(isolation_level)
        self._autocommit = _checked_autocommit(autocommit)
        self._take_engine(engine, detect_types, check_same_thread=check_same_thread)
        engine.set_busy_timeout(int(min(timeout * 1000, 2**31 - 1)))
        if autocommit is False:
            self._run("BEGIN")

    # Statements

    def cursor(self, factory: Any = Cursor) -> Any:
        """Return a new cursor."""
        if self._thread != get_ident():
            self._check()
        if factory is Cursor:
            return _new_cursor()._attach(self, self.row_factory)
        cursor = factory(self)
        if not issubclass(type(cursor), Cursor):
            raise TypeError(f"factory must return a cursor of quorate.sql.dbapi, not {type(cursor).__name__}")
        if self.row_factory is not None:
            cursor.row_factory = self.row_factory
        return cursor

    def execute(self, sql: str, parameters: Any = (), /) -> Cursor:
        """Run one statement on a new cursor."""
        return _new_cursor()._attach(self, self.row_factory).execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Cursor:
        """Run one statement for each item, on a new cursor."""
        return _new_cursor()._attach(self, self.row_factory).executemany(sql, parameters)

    def executescript(self, sql_script: str, /) -> Cursor:
        """Run several statements on a new cursor."""
        return _new_cursor()._attach(self, self.row_factory).executescript(sql_script)

    def __call__(self, sql: str = "", /) -> Any:
        """Compile a statement without running it."""
        with self._using() as engine:
            statement = Statement(engine, sql)
            statement.prepare(engine)
            return statement

    def interrupt(self) -> None:
        """Abort the statement that is running. Any thread may call this."""
        self._opened().interrupt()

    def _opened(self) -> apsw.Connection:
        if self._refusal is not None:
            raise ProgrammingError(self._refusal)
        return self.engine

    @property
    def total_changes(self) -> int:
        """The number of rows that this connection has inserted, updated or deleted."""
        return self._opened().total_changes()

    # Transactions

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open."""
        return self._opened().in_transaction

    @property
    def isolation_level(self) -> Any:
        """The kind of transaction that begins before a write, or None if each statement commits by itself."""
        self._opened()
        return self._isolation_level

    @isolation_level.setter
    def isolation_level(self, level: str | None) -> None:
        self._isolation_level = _checked_level(level)
        if level is None:
            self.commit()

    @property
    def autocommit(self) -> int:
        """True: only BEGIN opens a transaction. False: one is always open. By default `isolation_level` decides."""
        self._check()
        return self._autocommit

    @autocommit.setter
    def autocommit(self, mode: int) -> None:
        self._check()
        self._autocommit = _checked_autocommit(mode)
        if mode is True and self.in_transaction:
            self._run("COMMIT")
        elif mode is False and not self.in_transaction:
            self._run("BEGIN")

    def commit(self) -> None:
        """Commit the open transaction, if there is one."""
        self._end("COMMIT")

    def rollback(self) -> None:
        """Undo the open transaction, if there is one."""
        self._end("ROLLBACK")

    def _end(self, how: str) -> None:
        self._check()
        if self._autocommit is True:
            return
        with self._lock:
            try:
                if self.in_transaction:
                    self._run(how)
            finally:
                # Also after a commit that failed and rolled back: later statements must not commit one by one.
                if self._autocommit is False and not self.in_transaction:
                    self._run("BEGIN")

    def __enter__(self) -> Self:
        self._opened()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None, /
    ) -> Literal[False]:
        if kind is not None:
            self.rollback()
            return False
        try:
            self.commit()
        except BaseException:
            self.rollback()
            raise
        return False

    def close(self) -> None:
        """Close the connection. An open transaction is rolled back."""
        if self._refusal is CLOSED:
            return
        with self._using() as engine:
            if self._autocommit is False and engine.in_transaction:
                self._run("ROLLBACK")
            self._thread, self._refusal = None, CLOSED
            self._idle.clear()
            engine.close()

    # Callbacks

    @_setting(2)
    def create_function(self, name: str, narg: int, func: Function | None, *, deterministic: bool = False) -> None:
        """Add a function, or remove it with None. `narg` is the number of its arguments, or -1 for any."""
        with self._using() as engine:
            _check_argument_count(engine, narg, OperationalError)
            wrapped = None if func is None else callbacks.scalar(func)
            if wrapped is not None and not deterministic:
                wrapped = self._volatile(name, wrapped)
            engine.create_scalar_function(name, wrapped, narg, deterministic=bool(deterministic))
            self._on_defined(name)

    @_setting(2)
    def create_aggregate(self, name: str, n_arg: int, aggregate_class: Function | None) -> None:
        """Add an aggregate function: a class with `step` and `finalize`."""
        with self._using() as engine:
            _check_argument_count(engine, n_arg, OperationalError)
            engine.create_aggregate_function(name, _aggregates(aggregate_class), n_arg)

    @_setting(2)
    def create_window_function(self, name: str, num_params: int, aggregate_class: Function | None, /) -> None:
        """Add a window function: a class with `step`, `inverse`, `value` and `finalize`."""
        with self._using() as engine:
            _check_argument_count(engine, num_params, ProgrammingError)
            engine.create_window_function(name, _aggregates(aggregate_class), num_params)

    @_setting(1)
    def create_collation(self, name: str, compare: Function | None, /) -> None:
        """Add an order of texts."""
        with self._using() as engine:
            if compare is not None and not callable(compare):
                raise TypeError("parameter must be callable")
            engine.create_collation(name, None if compare is None else callbacks.collation(compare))
            self._on_defined(name)

    @_setting(0)
    def set_authorizer(self, authorizer_callback: Function | None) -> None:
        """Ask a function about each access while a statement is compiled."""
        with self._using() as engine:
            engine.authorizer = None if authorizer_callback is None else callbacks.authorizer(authorizer_callback)

    @_setting(0)
    def set_progress_handler(self, progress_handler: Function | None, n: int) -> None:
        """Call a function after every `n` instructions. If it returns true, the statement is interrupted."""
        with self._using() as engine:
            wrapped = None if progress_handler is None or n < 1 else callbacks.progress(progress_handler)
            engine.set_progress_handler(wrapped, max(n, 1))

    def set_trace_callback(self, trace_callback: Function | None) -> None:
        """Call a function with the text of each statement."""
        with self._using():
            self._tracer = None if trace_callback is None else callbacks.tracer(trace_callback)
            self._idle.clear()

    # Settings

    def getlimit(self, category: int, /) -> int:
        """Return one of SQLite's limits."""
        return self.setlimit(category, -1)

    @_setting(2)
    def setlimit(self, category: int, limit: int, /) -> int:
        """Set one of SQLite's limits, and return its previous value."""
        with self._using() as engine:
            previous = engine.limit(category, limit)
            if previous < 0:
                raise ProgrammingError("'category' is out of bounds")
            if limit >= 0:
                self._statements.clear()
            return previous

    def getconfig(self, op: int, /) -> bool:
        """Return one of the switches `SQLITE_DBCONFIG_*`."""
        with self._using() as engine:
            return bool(engine.config(op, -1))

    @_setting(1)
    def setconfig(self, op: int, enable: bool = True, /) -> None:  # type: ignore[override]  # noqa: FBT001, FBT002  (as in sqlite3)
        """Set one of the switches `SQLITE_DBCONFIG_*`."""
        with self._using() as engine:
            engine.config(op, int(enable))

    @_setting(1)
    def enable_load_extension(self, enable: bool, /) -> None:  # noqa: FBT001  (as in sqlite3)
        """Allow or forbid `load_extension`."""
        with self._using() as engine:
            engine.enable_load_extension(bool(enable))
            if enable:  # an extension may replace anything, even the collation that every table uses
                self._on_defined("binary")

    @_setting(1)
    def load_extension(self, path: str, /, *, entrypoint: str | None = None) -> None:
        """Load an extension of SQLite into this connection."""
        with self._using() as engine:
            engine.load_extension(path, entrypoint)

    # Whole values and whole databases

    def blobopen(self, table: str, column: str, row: int, /, *, readonly: bool = False, name: str = "main") -> Any:
        """Open one value, to read or write it in pieces."""
        with self._using() as engine:
            return Blob(self._using, engine.blob_open(name, table, column, row, not readonly))

    def backup(
        self,
        target: sqlite3.Connection,
        *,
        pages: int = -1,
        progress: Progress | None = None,
        name: str = "main",
        sleep: float = 0.25,
    ) -> None:
        """Replace the database of the target with a copy of this one. The target may be a connection of `sqlite3`."""
        if not isinstance(target, sqlite3.Connection):
            raise TypeError(f"the target must be a connection, not {type(target).__name__}")
        if target is self:
            raise ValueError("target cannot be the same connection instance")
        if progress is not None and not callable(progress):
            raise TypeError("progress argument must be a callable")
        with self._using() as engine:
            self._before_reading_pages()
            if isinstance(target, Connection):
                with target._using() as other:
                    target._before_copy_of(engine, name)
                    backup.copy(engine, name, other, pages, progress, sleep)
            else:
                backup.copy_to_sqlite3(engine, name, target, pages, progress, sleep)

    def _before_copy_of(self, source: apsw.Connection, name: str) -> None:
        """Raise an error if this connection cannot store a database. A local one can store any."""

    def iterdump(self, **options: Any) -> Any:
        """Yield the statements that would create this database again."""
        from sqlite3.dump import _iterdump  # type: ignore[attr-defined]

        (cursor := self.cursor()).row_factory = None
        [(number,)] = cursor.execute("PRAGMA application_id").fetchall()
        mark = [f"PRAGMA application_id = {number};"] if number in formats.MARKED_FORMATS else []
        return (line for lines in (mark, _iterdump(self, **options)) for line in lines)

    def serialize(self, *, name: str = "main") -> bytes:
        """Return the database as the bytes of an SQLite file."""
        with self._using() as engine:
            self._before_reading_pages()
            data: bytes | None = engine.serialize(name)
            if data is None:
                raise OperationalError(f"unable to serialize '{name}'")
            return data

    def deserialize(self, data: Any, /, *, name: str = "main") -> None:
        """Leave the stored database, which does not change, and continue on a copy of these bytes in memory."""
        with self._using() as engine:
            if not memoryview(data).c_contiguous:
                raise BufferError("the underlying buffer is not C-contiguous")
            engine.deserialize(name, data)


def _checked_level(level: object) -> str | None:
    if level is None:
        return None
    if not isinstance(level, str):
        raise TypeError("isolation_level must be str or None")
    if str.upper(level) not in _LEVELS:
        raise ValueError("isolation_level string must be '', 'DEFERRED', 'IMMEDIATE', or 'EXCLUSIVE'")
    return str.upper(level)


def _checked_autocommit(mode: object) -> int:
    if not isinstance(mode, int) or not (isinstance(mode, bool) or mode == LEGACY_TRANSACTION_CONTROL):
        raise ValueError("autocommit must be True, False, or sqlite3.LEGACY_TRANSACTION_CONTROL")
    return mode


def _check_argument_count(engine: apsw.Connection, count: int, error: type[Exception]) -> None:
    most = engine.limit(apsw.SQLITE_LIMIT_FUNCTION_ARG)
    if not -1 <= count <= most:
        raise error(f"the number of arguments must be between -1 and {most}, got {count}")


def _aggregates(factory: Function | None) -> Any:
    return None if factory is None else partial(callbacks.Aggregate, factory)
