"""The cursor of `quorate.django`, which takes statements and values as Django passes them to psycopg."""

from collections.abc import Iterable, Iterator
from datetime import datetime, tzinfo
from itertools import count
from operator import itemgetter
from typing import Any, Self

from quorate.base.sqlcore import POSTGRESQL
from quorate.django.older.hstores import has_dict, with_hstores
from quorate.sql import _frameworks, _typed, dbapi
from quorate.sql.pgapi.placeholders import template_of, with_values


def _text_of(query: Any) -> str:
    if isinstance(query, str):
        return query
    if isinstance(query, bytes):
        return query.decode()
    return str(query.as_string(None) if hasattr(query, "as_string") else query)  # composed with `psycopg.sql`


def _shown(zone: tzinfo, label: tzinfo | None, value: Any) -> Any:
    if type(value) is datetime and value.tzinfo:
        return value.astimezone(zone).replace(tzinfo=label)
    return type(value)([_shown(zone, label, one) for one in value]) if type(value) in {list, tuple} else value


class OrmCursor(dbapi.Cursor):
    """Without autocommit, it begins a transaction before queries and savepoints too, where `sqlite3` begins none."""

    # The last statement and its parameters, as Django gave them.
    last: tuple[str, Any] | None = None
    # It advances with each row of a query.
    _numbers: Iterator[int] | None = None

    @property
    def rowcount(self) -> int:
        """The number of changed rows, or of those that a query has found. For the latter, it reads them all."""
        if self._numbers is not None and not self._closed:
            row_factory, self.row_factory = self.row_factory, None
            try:
                self._rows = iter(self.fetchall())
            finally:
                self.row_factory = row_factory
            self._next_row, self._rowcount, self._numbers = next(self._rows, None), next(self._numbers), None
        return super().rowcount

    @property
    def closed(self) -> bool:
        """Whether `close` was called."""
        return self._closed

    def show_times_in(self, zone: tzinfo, *, are_aware: bool) -> None:
        """Convert the times of results, which are otherwise in UTC."""
        self.row_factory = lambda _, row: _shown(zone, zone if are_aware else None, row)

    def execute(self, query: str, params: Any = None) -> Self:
        """Run one or several statements."""
        query = _text_of(query)
        self._begin_unless_autocommit(query)
        self.last, self._numbers = (query, params), None
        if params is not None:
            query, params = template_of(query).filled(self._adapted(params))
        super().execute(query, params or ())
        if self._columns and self._rowcount < 0:
            self._numbers = count(int(self._next_row is not None))
            self._rows = map(itemgetter(0), zip(self._rows, self._numbers, strict=False))
        return self

    def executemany(self, query: str, param_list: Iterable[Any]) -> Self:
        """Run a statement for each item. As in psycopg's pipeline, all of them are one transaction."""
        connection: Any = self.connection
        query = _text_of(query)
        self._check()
        self._begin_unless_autocommit(query)
        if connection.in_transaction:
            return self._execute_each(query, param_list)
        connection._begin_for_caller("BEGIN")
        with connection:
            return self._execute_each(query, param_list)

    def _execute_each(self, query: str, param_list: Iterable[Any]) -> Self:
        self._numbers = None
        template = template_of(query)
        if template.bound_text is not None:
            return super().executemany(template.bound_text, map(template.bound_values, param_list))
        self._rowcount = sum(max(self.execute(query, params).rowcount, 0) for params in param_list)
        return self

    def _adapted(self, params: Any) -> Any:
        connection: Any = self.connection
        if has_dict(params) and "hstore" in connection._catalog().extensions():
            return with_hstores(params)
        return params

    def _begin_unless_autocommit(self, query: str) -> None:
        connection: Any = self.connection
        if (
            connection.isolation_level is not None
            and not connection.in_transaction
            and _frameworks.needs_transaction(query, POSTGRESQL)
        ):
            connection._begin_for_caller("BEGIN")

    def mogrify(self, query: str, params: Any = None) -> str:
        """Return a statement with its values."""
        return with_values(query, self._adapted(params))

    def callproc(self, name: str, *_: object) -> None:
        """Refuse a stored procedure."""
        raise _typed.unsupported(f"the stored procedure {name}", "write it in Python")
