"""Cursors with the interfaces of `psycopg.Cursor` and `psycopg.ClientCursor`."""

import contextlib
import functools
import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Self

import psycopg
from psycopg.adapt import AdaptersMap
from psycopg.rows import tuple_row

from quorate.sql.dbapi.results import Outcome
from quorate.sql.pgapi.copies import PgCopy, copying
from quorate.sql.pgapi.errors import as_psycopg_error
from quorate.sql.pgapi.placeholders import QueryTemplate, template_of
from quorate.sql.pgapi.results import PgResult, described
from quorate.sql.pgapi.session import PgSession
from quorate.sql.pgapi.spans import statement_span
from quorate.sql.pgapi.values import TimeDisplay, adapted, loader_for, row_decoder
from quorate.sql.typed.wire.values import WireColumn, text_column


class PgCursor:
    """Its parameters have the types of their values, as when a server binds them."""

    arraysize = 1
    _encoding = "utf-8"  # psycopg's row factories read it

    def __init__(self, connection: PgSession, name: str = "", row_factory: Any = None) -> None:
        self.connection = connection
        self.name = name or None
        self.row_factory = row_factory or connection.row_factory
        self.closed = False
        # The last statement and its parameters, as they were given.
        self.last: tuple[str, Any] | None = None
        self._adapters = connection.adapters
        self._inner = connection.database.cursor()
        # The current result, and those that `nextset` moves to.
        self._result: PgResult | None = None
        self._later_results: Iterator[PgResult] = iter(())

    @functools.cached_property
    def adapters(self) -> AdaptersMap:
        """Those of this cursor alone."""
        self._adapters = AdaptersMap(self._adapters)
        return self._adapters

    # -- statements --------

    def execute(self, query: Any, params: Any = None, **_transport: object) -> Self:
        """Run one or several statements."""
        text = self._start(query, params)
        with statement_span(self.connection.database.name, text):
            self._show(self._results_of(text, params))
        return self

    def executemany(self, query: Any, params_seq: Iterable[Any], *, returning: bool = False) -> None:
        """Run a statement for each item. As in psycopg's pipeline, all of them are one transaction."""
        text = self._start(query, None)
        self.last = None
        template = template_of(text, with_formats=True)
        with statement_span(self.connection.database.name, text), contextlib.ExitStack() as stack:
            if not self.connection.database.in_transaction:
                self.connection.database._run("BEGIN")
                stack.enter_context(self.connection.database)
            if returning:
                self._show([result for params in params_seq for result in self._results_of(text, params)])
                return
            if bound_text := self._bound_text(template):
                count = self._run_items(bound_text, (self._filled(template, params)[1] for params in params_seq))
            else:
                count = sum(max(self._results_of(text, params)[0].count, 0) for params in params_seq)
            self._show([PgResult(bound_text or text, (), iter(()), count)])

    def _run_items(self, text: str, items: Iterator[Any]) -> int:
        """As with psycopg, an item that is refused ends the run, and the transaction keeps the earlier ones."""
        failures = []

        def accepted() -> Iterator[Any]:
            try:
                yield from items
            except Exception as error:  # noqa: BLE001  (it is raised below)
                failures.append(error)

        count: int = self._inner.executemany(text, accepted()).rowcount
        if failures:
            raise failures.pop()
        return count

    def stream(self, query: Any, params: Any = None, **_transport: object) -> Iterator[Any]:
        """Yield the rows of a query as they are read."""
        with type(self)(self.connection, "stream", self.row_factory) as named:
            named._adapters = self._adapters
            yield from named.execute(query, params)

    @contextlib.contextmanager
    def copy(self, statement: Any, params: Any = None) -> Iterator[PgCopy]:
        """Run COPY FROM STDIN or COPY TO STDOUT during a block."""
        text = self._start(statement, params)
        span = statement_span(self.connection.database.name, text)
        with span, copying(self.connection, self._adapters, self.mogrify(text, params)) as copy:
            yield copy
        self._show([PgResult(text, (), iter(()), copy.transfer.count)])

    def mogrify(self, query: Any, params: Any = None) -> str:
        """Return a statement with its values."""
        text = self._text_of(query)
        if params is None:
            return text
        template = template_of(text, with_formats=True)
        try:
            return template.written(self._adapted(template, params))
        except sqlite3.Error as error:
            raise as_psycopg_error(error) from None

    def _text_of(self, query: Any) -> str:
        if isinstance(query, str):
            return query
        if isinstance(query, bytes):
            return query.decode()
        if not isinstance(query, psycopg.sql.Composable):
            raise TypeError(f"a query must be a str, bytes or an object of psycopg.sql, got {type(query).__name__}")
        return query.as_string(self.connection)

    def _start(self, query: Any, params: Any) -> str:
        self._check_open()
        text = self._text_of(query)
        self.last = (text, params)
        self._show([])
        self.connection.before_statement()
        return text

    def _check_open(self) -> None:
        if self.closed:
            raise psycopg.InterfaceError("the cursor is closed")

    def _adapted(self, template: QueryTemplate, params: Any) -> Any:
        if not isinstance(params, (tuple, list)):
            if isinstance(params, Mapping):
                params = template.split.values(params)
            if isinstance(params, (str, bytes)) or not isinstance(params, Sequence):
                raise TypeError(f"query parameters should be a sequence or a mapping, got {type(params).__name__}")
        return adapted(self._adapters, params)

    def _bound_text(self, template: QueryTemplate) -> str | None:
        return template.server_text

    def _bound_values(self, template: QueryTemplate, params: Any) -> Any:
        return template.split.values(params)

    def _filled(self, template: QueryTemplate, params: Any) -> tuple[str, Any]:
        try:
            params = self._adapted(template, params)
            if bound_text := self._bound_text(template):
                return bound_text, self._bound_values(template, params)
            return template.written(params), ()
        except sqlite3.Error as error:
            raise as_psycopg_error(error) from None

    def _results_of(self, text: str, params: Any) -> list[PgResult]:
        values = ()
        if params is not None:
            text, values = self._filled(template_of(text, with_formats=True), params)
        database = self.connection.database
        typed = database._typed
        of_script: list[PgResult] = []
        with database._lock:
            typed.gives_stored_rows = True
            typed.on_script_outcome = lambda part, outcome: of_script.append(self._result_of(part, outcome))
            try:
                inner = self._inner.execute(text, values)
            finally:
                typed.gives_stored_rows = False
                typed.on_script_outcome = None
        rows = inner if self.name else inner.fetchall()
        return of_script or [self._result_of(text, Outcome(rows, inner._columns, inner.rowcount))]

    def _result_of(self, text: str, outcome: Outcome) -> PgResult:
        rows, given, count = outcome
        columns = tuple([one if isinstance(one, WireColumn) else text_column(one[0]) for one in given or ()])
        if columns and isinstance(rows, list):
            count = len(rows)
        if rows and columns:
            loaders = tuple([loader_for(self._adapters, one) for one in columns])
            if decode := row_decoder(columns, loaders, self._time_display()):
                rows = map(decode, rows)
        return PgResult(text, columns, iter(rows), count)

    def _time_display(self) -> TimeDisplay:
        return TimeDisplay(self.connection.settings.time_zone)

    # -- results --------

    def _show(self, results: list[PgResult]) -> None:
        self._later_results = iter(results)
        self._result = next(self._later_results, None)

    def nextset(self) -> bool | None:
        """Move to the result of the next statement, if there is one."""
        if (result := next(self._later_results, None)) is None:
            return None
        self._result = result
        return True

    @property
    def rowcount(self) -> int:
        """The number of rows that the statement has found or changed, or -1."""
        return -1 if self._result is None else self._result.count

    @property
    def description(self) -> list[psycopg.Column] | None:
        """The columns, if the statement has a result."""
        return list(described(self._result.columns)[1]) if self._result and self._result.columns else None

    @property
    def statusmessage(self) -> str | None:
        """What PostgreSQL reports about the statement, such as "UPDATE 3"."""
        return None if self._result is None else self._result.tag()

    @property
    def pgresult(self) -> Any:
        """The columns as libpq describes them."""
        return self._result and described(self._result.columns)[0]

    def _fetch(self, count: int | None) -> list[Any]:
        self._check_open()
        if self._result is None or not self._result.columns:
            raise psycopg.ProgrammingError("the last operation didn't produce records")
        try:
            rows = list(islice(self._result.rows, count))
        except sqlite3.Error as error:
            raise as_psycopg_error(error) from error.__cause__
        return rows if self.row_factory is tuple_row else list(map(self.row_factory(self), rows))

    def fetchone(self) -> Any:
        """Return the next row, or None."""
        return next(iter(self._fetch(1)), None)

    def fetchmany(self, size: int = 0) -> list[Any]:
        """Return at most `size` rows; by default `arraysize`."""
        return self._fetch(size or self.arraysize)

    def fetchall(self) -> list[Any]:
        """Return the remaining rows."""
        return self._fetch(None)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        return next(iter(self._fetch(1)))

    def close(self) -> None:
        """Drop the remaining rows."""
        self.closed = True
        if self.name and not self.connection.closed:
            self._inner.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class PgClientCursor(PgCursor):
    """Its parameters mean what their literals would mean in the text."""

    def _bound_text(self, template: QueryTemplate) -> str | None:
        return template.bound_text

    def _bound_values(self, template: QueryTemplate, params: Any) -> Any:
        return template.bound_values(params)
