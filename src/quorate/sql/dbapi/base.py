"""The part of a connection that its cursors use, and that subclasses extend."""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from threading import RLock, get_ident
from typing import Any, NoReturn, Protocol
from weakref import WeakSet

import apsw

from quorate.base.common.sql_errors import ProgrammingError
from quorate.sql.dbapi.callbacks import Function
from quorate.sql.dbapi.errors import translated
from quorate.sql.dbapi.results import SeenResult
from quorate.sql.dbapi.rows import Scratch
from quorate.sql.dbapi.statements import Columns, Statement, StatementWatch
from quorate.sqlbase.core import POSTGRESQL, SQLITE, LexicalRules

LEGACY_TRANSACTION_CONTROL = -1

_REMEMBERED_COUNT = 512
_REMEMBERED_LENGTH_MAX = 16384


class _Unfinished(Protocol):
    def _buffer(self) -> None: ...


class BaseConnection(sqlite3.Connection):
    """Has the engine and its compiled statements, and is told before and after a statement runs."""

    _isolation_level: str | None
    _autocommit: int
    row_factory: Any = None
    text_factory: Any = str
    _thread: int | None = None  # the thread that may use the connection without further checks
    # A subclass sets this to get the cursors that may have rows left.
    _unfinished: WeakSet[_Unfinished] | None = None
    # A subclass sets this to have statements run by its `execute` and `execute_many`.
    _driver: Any = None
    # Compiles the statements for that driver, if they are to have the meaning of PostgreSQL.
    _typed: Any = None
    # Gives an error the further classes that the application expects.
    _public_error: Callable[[BaseException], BaseException] | None = None
    _refusal: str | None = "Base Connection.__init__ not called."
    _watch = StatementWatch()

    def _take_engine(self, engine: apsw.Connection, detect_types: int, *, check_same_thread: bool) -> None:
        self.engine = engine
        self.row_factory, self.text_factory = None, str
        self._detect_types = detect_types
        self._check_same_thread = check_same_thread
        self._lock = RLock()  # apsw refuses a second thread, where sqlite3 makes it wait
        self._statements: dict[str, Statement] = {}
        self._settings: dict[object, Callable[[BaseConnection], object]] = {}
        self._idle: list[apsw.Cursor] = []
        self._tracer: Callable[[apsw.Cursor, str, Any], bool] | None = None
        self._scratch_database: Scratch | None = None
        self._row_names: dict[Columns | None, sqlite3.Cursor] = {}
        self._thread, self._refusal = get_ident(), None

    @property
    def _lexical_rules(self) -> LexicalRules:
        return SQLITE if self._typed is None else POSTGRESQL

    def _translated(self, error: Exception) -> Exception:
        """Return the error to raise for one that came out of the engine. A subclass can add what its VFS knows."""
        return translated(error)

    def _on_defined(self, name: str) -> None:
        """Tell the driver that a function or collation is the connection's own."""
        if self._driver is not None:
            self._driver.space.own_words.add(name.lower())

    def _after_failure(self, error: BaseException) -> None:
        """Do nothing. It is called with the error that a cursor is about to raise."""

    def _may_repeat(self, error: BaseException) -> bool:
        """Return False. A subclass can remove the cause for which a statement has not begun, and return True."""
        return False

    def _replace_engine(self, engine: apsw.Connection) -> None:
        self.engine = engine
        self._idle.clear()
        self._statements.clear()
        for apply in self._settings.values():
            apply(self)

    def _raise(self, error: BaseException) -> NoReturn:
        replacement = self._translated(error) if isinstance(error, Exception) else error
        if self._public_error is not None:
            replacement = self._public_error(replacement)
        if replacement is error:
            raise error
        raise replacement from replacement.__cause__

    def _check(self) -> None:
        if self._refusal is not None:
            raise ProgrammingError(self._refusal)
        if not self._check_same_thread:
            self._thread = get_ident()
        elif self._thread != get_ident():
            raise ProgrammingError(
                "SQLite objects created in a thread can only be used in that same thread. The object was created in "
                f"thread id {self._thread} and this is thread id {get_ident()}."
            )

    @contextmanager
    def _using(self) -> Iterator[apsw.Connection]:
        """Lend the engine to this thread, and translate its errors."""
        self._check()
        with self._lock:
            try:
                yield self.engine
            except Exception as error:  # noqa: BLE001
                self._raise(error)

    def _statement(self, sql: str) -> Statement:
        statement = Statement(self.engine, sql)
        if len(sql) <= _REMEMBERED_LENGTH_MAX and not statement.pragma:  # a pragma acts while it is compiled
            if len(self._statements) >= _REMEMBERED_COUNT:
                del self._statements[next(iter(self._statements))]
            self._statements[sql] = statement
        return statement

    def _engine_cursor(self) -> apsw.Cursor:
        cursor = self.engine.cursor()
        cursor.exec_trace = self._tracer
        return cursor

    def _trace(self, text: str, parameters: Any) -> None:
        """Show a statement to the trace callback, without running it."""
        if (tracer := self._tracer) is not None:
            cursor = self.engine.cursor()
            cursor.exec_trace = lambda *args: not tracer(*args)
            with suppress(apsw.Error):
                cursor.execute(text, parameters)

    def _scratch(self) -> Scratch:
        if self._scratch_database is None:
            self._scratch_database = Scratch()
        return self._scratch_database

    def _run(self, sql: str) -> None:
        with self._lock:
            try:
                self._engine_cursor().execute(sql)
            except Exception as error:  # noqa: BLE001
                self._raise(error)

    def _before_query(self, statement: Statement, parameters: Any) -> SeenResult | None:
        """Prepare for a compiled statement that does not write. A subclass can return a record for its rows."""
        return None

    def _volatile(self, name: str, function: Function) -> Function:
        """Return what SQLite is to call for a function that is not deterministic."""
        return function

    def _after_write(self, statement: Statement) -> Callable[[], None] | None:
        """Return None. A subclass can return a check that must pass before the counts of the statement are shown."""
        return None

    def _before_write(self, statement: Statement) -> None:
        """Prepare for a compiled statement that may write."""
        if statement.changes_rows:
            self._begin_implicitly()

    def _begin_implicitly(self) -> None:
        """Begin a transaction if `sqlite3` would before an INSERT."""
        level = self._isolation_level
        if level is not None and self._autocommit == LEGACY_TRANSACTION_CONTROL and not self.in_transaction:
            self._run(f"BEGIN {level}")

    def _commit_before_script(self) -> None:
        if self._autocommit == LEGACY_TRANSACTION_CONTROL and self.in_transaction:
            self.commit()

    def _after_many(self) -> None:
        """Do nothing. It is called when `executemany` has run all its items."""

    def _before_reading_pages(self) -> None:
        """Do nothing. It is called before content is read without a query."""

    def _run_script(self, script: str) -> None:
        for _ in self._engine_cursor().execute(script, can_cache=False):
            pass
