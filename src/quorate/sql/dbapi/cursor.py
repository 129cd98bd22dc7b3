"""Runs statements and returns their rows.

`execute`, `fetchone` and `fetchall` repeat a few lines instead of calling helpers: a warm query takes about as long as
twenty calls of a Python function.
"""

import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from threading import get_ident
from typing import Any, NoReturn, Self

import apsw

from quorate.base.common.sql_errors import OperationalError, ProgrammingError
from quorate.sql.dbapi.base import BaseConnection
from quorate.sql.dbapi.inlining import LONG_TEXT, exceeds_sqlite, inlined
from quorate.sql.dbapi.parameters import ADAPTER_KEYS, ADAPTERS, bindable, kept
from quorate.sql.dbapi.results import Outcome, SeenResult
from quorate.sql.dbapi.rows import Converters, Description, Spool, converted, converters_of, described
from quorate.sql.dbapi.statements import Columns, Statement, check_text

_NO_CONVERTERS: Converters = []
_ROW_NAMES_COUNT_MAX = 1024
_NO_ROWS: Iterator[Any] = iter(())


class Cursor(sqlite3.Cursor):
    """Behaves as `sqlite3.Cursor`.

    Like that class, it reads one row ahead. So a statement ends when its last row is fetched, and outside a transaction
    its snapshot ends with it.
    """

    __slots__ = (
        "_closed",
        "_columns",
        "_confirm",
        "_converters",
        "_is_named",
        "_lastrowid",
        "_next_row",
        "_ready",
        "_rowcount",
        "_rows",
        "_seen",
        "_statement",
        "arraysize",
        "connection",
        "row_factory",
    )

    connection: BaseConnection
    _lastrowid: int | None
    _rowcount: int
    row_factory: Any
    _ready: BaseConnection | None  # None while the cursor is closed or one of its methods runs
    _statement: Statement
    _columns: Columns | None  # None after a statement without rows: `description` then asks the statement
    _next_row: Any  # None after the last row; otherwise `_rows` has those that follow
    _rows: Iterator[Any]
    _converters: Converters
    _seen: SeenResult | None  # gets the rows that the application gets
    _confirm: Callable[[], None] | None  # see `BaseConnection._after_write`
    _is_named: bool  # whether a row factory can pass this cursor to `sqlite3.Row`

    def __init__(self, connection: BaseConnection, /) -> None:
        if not isinstance(connection, sqlite3.Connection):
            raise TypeError(f"a cursor needs a connection, not {type(connection).__name__}")
        if getattr(self, "_ready", connection) is None and not self._closed:
            raise ProgrammingError("Recursive use of cursors not allowed.")
        self._attach(connection, None)

    def _attach(self, connection: BaseConnection, row_factory: Any) -> Self:
        self.connection = self._ready = connection
        self.row_factory = row_factory
        self.arraysize = 1
        self._rowcount = -1
        self._lastrowid = self._next_row = self._seen = self._confirm = None
        self._columns = ()
        self._closed = False
        return self

    def _check(self) -> BaseConnection:
        if not hasattr(self, "_ready"):
            raise ProgrammingError("Base Cursor.__init__ not called.")
        if self._closed:
            raise ProgrammingError("Cannot operate on a closed cursor.")
        self.connection._check()
        if self._ready is None:
            raise ProgrammingError("Recursive use of cursors not allowed.")
        return self._ready

    @property
    def rowcount(self) -> int:
        """The number of rows that the last statement has changed, or -1."""
        if self._confirm is not None:
            self._confirm()
        return self._rowcount

    @property
    def lastrowid(self) -> int | None:
        """The id of the last row that was inserted."""
        if self._confirm is not None:
            self._confirm()
        return self._lastrowid

    @property
    def description(self) -> Description | None:
        """The names of the columns of the last statement, or None if it has no result."""
        connection, columns = self.connection, self._columns
        if columns is None:
            # apsw forgets the columns of a statement that has ended. Those of an earlier run may be outdated.
            if not self._statement.is_prepared or self._statement.columns_follow_schema():
                with suppress(sqlite3.Error), connection._using() as engine:
                    self._statement.prepare(engine)
            columns = self._columns = self._statement.columns
        return described(columns, connection._detect_types, is_typed=bool(connection._typed)) if columns else None

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        """Run one statement, up to its first row."""
        try:
            connection = self._ready
        except AttributeError:
            connection = None
        if connection is None or connection._thread != get_ident():
            connection = self._check()
        self._ready, given = None, parameters
        connection._lock.acquire()
        try:
            if self._next_row is not None:
                self._abandon()
            self._rowcount, self._seen, self._confirm = -1, None, None
            if connection._typed is not None:
                return self._execute_typed(connection, sql, parameters)
            statement = self._statement = connection._statements.get(sql) or connection._statement(sql)
            connection._watch.start(sql)
            if len(sql) > LONG_TEXT:
                text, parameters = inlined(sql, bindable(parameters))
                statement = self._statement = statement if text is sql else Statement(connection.engine, text)
            elif type(parameters) is tuple or type(parameters) is list:
                for value in parameters:
                    key = ADAPTER_KEYS.get(type(value))
                    if key is None or key in ADAPTERS:
                        parameters = bindable(parameters)
                        break
            else:
                parameters = bindable(parameters)
            if connection._driver is not None:
                return self._show(connection._driver.execute(connection, statement, parameters))
            idle = connection._idle
            rows = self._rows = idle.pop() if idle else connection._engine_cursor()
            if not statement.is_prepared:
                self._run_first_time(rows, statement, parameters)
            else:
                if not statement.is_readonly:
                    connection._before_write(statement)
                else:
                    self._seen = connection._before_query(statement, parameters)
                rows.execute(statement.text, parameters)
            row = self._next_row = next(rows, None)
            if row is None:
                self._columns = None
                self._finish()
                if self._seen is not None:
                    self._seen.add((), is_complete=True)
            else:
                columns = self._columns = rows.get_description()
                detect_types = connection._detect_types
                self._converters = converters_of(columns, detect_types) if detect_types else _NO_CONVERTERS
                self._is_named = False
                if not statement.is_readonly:
                    self._finish_write(rows)
                elif connection._unfinished is not None:
                    connection._unfinished.add(self)
            if not statement.is_readonly:
                self._confirm = connection._after_write(statement)
            self._lastrowid = connection.engine.last_insert_rowid()
        except BaseException as error:  # noqa: BLE001
            self._columns = ()
            if not connection._may_repeat(error):
                self._fail(error, parameters)
        else:
            return self
        finally:
            self._ready = connection
            connection._lock.release()
            connection._watch.stop()
        return Cursor.execute(self, sql, given)

    def _execute_typed(self, connection: BaseConnection, sql: str, parameters: Any) -> Self:
        self._statement = connection._statements.get("") or connection._statement("")
        return self._show(connection._typed.execute(sql, parameters))

    def _show(self, outcome: Outcome) -> Self:
        connection, (rows, columns, self._rowcount) = self.connection, outcome
        self._rows, self._columns, self._is_named = iter(rows), columns, False
        self._next_row = next(self._rows, None)
        detect_types = 0 if connection._typed else connection._detect_types
        self._converters = converters_of(columns, detect_types) if detect_types and columns else _NO_CONVERTERS
        self._lastrowid = connection.engine.last_insert_rowid()
        return self

    def _run_first_time(self, rows: apsw.Cursor, statement: Statement, parameters: Any) -> None:
        """Record the columns between compilation and the first step. A syntax error begins no transaction."""
        connection, tracer = self.connection, rows.exec_trace

        def learn(cursor: apsw.Cursor, text: str, values: Any) -> bool:
            statement.columns, statement.is_readonly = cursor.get_description(), cursor.is_readonly
            statement.is_prepared = True
            if not statement.is_readonly:
                connection._before_write(statement)
            else:
                self._seen = connection._before_query(statement, parameters)
            return tracer is None or tracer(cursor, text, values)

        rows.exec_trace = learn
        rows.execute(statement.text, parameters)
        rows.exec_trace = tracer

    def _finish_write(self, rows: apsw.Cursor) -> None:
        """Commit a write with RETURNING now, so that the caller gets an error even if it fetches no row."""
        engine = self.connection.engine
        if not engine.in_transaction:
            self._rows = iter(rows.fetchall())
            if self._statement.changes_rows:
                self._rowcount = engine.changes()
        elif self._statement.changes_rows:
            self._rowcount = 0

    def _finish(self) -> None:
        """Count the changes of a statement that has ended, and give its cursor to the next statement."""
        rows, connection = self._rows, self.connection
        if type(rows) is apsw.Cursor:
            if self._statement.changes_rows:
                self._rowcount = connection.engine.changes()
            if rows.exec_trace is connection._tracer:
                connection._idle.append(rows)
        self._rows = _NO_ROWS

    def _buffer(self) -> None:
        """Read the remaining rows ahead, which ends the statement. They count as seen, since they will not change."""
        if self._ready is not None and self._next_row is not None and type(rows := self._rows) is apsw.Cursor:
            seen, self._seen = self._seen, None
            spool = self._rows = Spool()
            spool.fill(rows if seen is None else _noted(seen, self._next_row, rows))

    def _abandon(self) -> None:
        rows, self._rows, self._next_row = getattr(self, "_rows", None), _NO_ROWS, None
        if isinstance(rows, apsw.Cursor):
            rows.close(force=True)

    def _fail(self, error: BaseException, parameters: Any = ()) -> NoReturn:
        """End the statement and raise the error that `sqlite3` would."""
        self._abandon()
        self._rowcount = -1
        if self._seen is not None:
            self._seen.has_failed = True
        if isinstance(error, KeyError) and hasattr(parameters, "keys") and error.args[0] not in parameters:
            raise ProgrammingError(f"You did not supply a value for binding parameter :{error.args[0]}.") from None
        if isinstance(error, OverflowError) and "int too big" in str(error):
            raise OverflowError("Python int too large to convert to SQLite INTEGER") from None
        if isinstance(error, UnicodeDecodeError):
            names = " or ".join(f"'{name}'" for name, _ in self._statement.columns)
            text = error.object[:100].decode(errors="replace")
            raise OperationalError(
                f"Could not decode to UTF-8 column {names} with text '{text}'; select it with CAST(... AS BLOB)"
            ) from None
        try:
            self.connection._raise(error)
        finally:
            self.connection._after_failure(error)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Self:
        """Run one statement that writes for each item. Rows that it returns are dropped."""
        connection, count = self._check(), 0
        items, values = iter(parameters), ()
        if exceeds_sqlite(sql, connection._lexical_rules):
            self._rowcount = sum(Cursor.execute(self, sql, item).rowcount for item in items)
            return self
        self._ready = None
        connection._lock.acquire()
        try:
            self._abandon()
            self._columns, engine = (), connection.engine
            self._seen = self._confirm = None
            if connection._typed is not None:
                self._statement = connection._statements.get("") or connection._statement("")
                self._rowcount = connection._typed.execute_many(sql, items)
                return self
            statement = self._statement = connection._statements.get(sql) or connection._statement(sql)
            connection._watch.start(sql)
            if connection._driver is not None:
                self._rowcount = connection._driver.execute_many(connection, statement, map(kept, map(bindable, items)))
                return self
            if not statement.is_prepared:
                statement.prepare(engine)
            if statement.is_readonly:
                raise ProgrammingError("executemany() can only execute DML statements.")
            connection._before_write(statement)
            rows = self._rows = connection._engine_cursor()
            for item in items:
                values = bindable(item)
                rows.execute(statement.text, values).fetchall()
                count += engine.changes()
                values = ()
            connection._after_many()
            self._columns = None
            self._rowcount = count if statement.changes_rows else -1
        except BaseException as error:  # noqa: BLE001
            self._fail(error, values)
        finally:
            self._ready = connection
            connection._lock.release()
            connection._watch.stop()
        return self

    def executescript(self, sql_script: str, /) -> Self:
        """Run several statements. Unless `autocommit` is set, an open transaction is committed first."""
        connection = self._check()
        with connection._using() as engine:
            check_text(engine, sql_script, ValueError)
            self._abandon()
            connection._commit_before_script()
            connection._run_script(sql_script)
        return self

    def fetchone(self) -> Any:
        """Return the next row, or None."""
        connection = self._ready
        if connection is None or connection._thread != get_ident():
            connection = self._check()
        row = self._next_row
        if row is None:
            return None
        self._ready = None
        connection._lock.acquire()
        try:
            following = self._next_row = next(self._rows, None)
            if following is None:
                self._finish()
            if self._seen is not None:
                self._seen.add((row,), following is None)
        except BaseException as error:  # noqa: BLE001
            self._fail(error)
        finally:
            self._ready = connection
            connection._lock.release()
        if self.row_factory is None and not self._converters and connection.text_factory is str:
            return row
        if self.row_factory is sqlite3.Row and not self._converters and connection.text_factory is str:
            return sqlite3.Row(connection._row_names.get(self._columns) or self._row_names(), row)
        return self._built([row])[0]

    def fetchall(self) -> list[Any]:
        """Return the remaining rows."""
        connection = self._ready
        if connection is None or connection._thread != get_ident():
            connection = self._check()
        if self._next_row is None:
            return []
        self._ready = None
        connection._lock.acquire()
        try:
            connection._watch.start(self._statement.text)
            rows = [self._next_row, *self._rows]
            self._next_row = None
            self._finish()
            if self._seen is not None:
                self._seen.add(rows, is_complete=True)
        except BaseException as error:  # noqa: BLE001
            self._fail(error)
        finally:
            self._ready = connection
            connection._lock.release()
            connection._watch.stop()
        if self.row_factory is None and not self._converters and connection.text_factory is str:
            return rows
        return self._built(rows)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        """Return at most `size` rows; by default `arraysize`."""
        connection = self._check()
        size = self.arraysize if size is None else size
        if size < 0:
            return Cursor.fetchall(self)
        if self._next_row is None or size == 0:
            return []
        self._ready = None
        connection._lock.acquire()
        try:
            rows = [self._next_row, *islice(self._rows, size)]
            self._next_row = rows.pop() if len(rows) > size else None
            if self._next_row is None:
                self._finish()
            if self._seen is not None:
                self._seen.add(rows, self._next_row is None)
        except BaseException as error:  # noqa: BLE001
            self._fail(error)
        finally:
            self._ready = connection
            connection._lock.release()
        return self._built(rows)

    def _built(self, rows: list[Any]) -> list[Any]:
        """Apply the converters, the text factory and the row factory."""
        connection, factory, converters = self.connection, self.row_factory, self._converters
        if converters or connection.text_factory is not str:
            self._ready = None
            try:
                rows = [converted(row, converters, connection.text_factory, connection._scratch) for row in rows]
            finally:
                self._ready = connection
        if factory is None:
            return rows
        if factory is sqlite3.Row:
            named = connection._row_names.get(self._columns) or self._row_names()
            return [factory(named, row) for row in rows]
        if not self._is_named:
            connection._scratch().name_columns(self, self.description or ())
            self._is_named = True
        return [factory(self, row) for row in rows]

    def _row_names(self) -> sqlite3.Cursor:
        """Return a real cursor with these columns, from which `sqlite3.Row` takes their names."""
        known = self.connection._row_names
        if len(known) >= _ROW_NAMES_COUNT_MAX:
            known.clear()
        scratch = self.connection._scratch()
        named = known[self._columns] = scratch.cursor()
        scratch.name_columns(named, self.description or ())
        return named

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        if self._next_row is None:
            self._check()
            raise StopIteration
        return Cursor.fetchone(self)

    def close(self) -> None:
        """End the current statement. The cursor cannot be used again."""
        if not getattr(self, "_closed", False):
            with self._check()._lock:
                if self._next_row is not None:
                    self._abandon()
                self._closed, self._ready = True, None


def _noted(seen: SeenResult, first: Any, rest: Iterator[Any]) -> Iterator[Any]:
    seen.add((first,), is_complete=True)
    for row in rest:
        seen.add((row,), is_complete=True)
        yield row
