"""The cursor of `quorate.django`, which takes statements and values as Django passes them to psycopg."""

import math
import re
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime, tzinfo
from decimal import Decimal
from itertools import count
from operator import itemgetter
from typing import Any, Final, Self

from quorate.django.dialect import with_values
from quorate.sql import _frameworks, _typed, dbapi

_PLACEHOLDER: Final = re.compile(r"%(?:[%s]|\(([^()]*)\)s)")
_QUESTION_MARK: Final = re.compile(
    r"""(?:\bE'(?:[^'\\]|\\.)*'|'[^']*'|"[^"]*"|--[^\n]*|/\*.*?(?:\*/|\Z))|(\?)""", re.DOTALL
)
# It works on PostgreSQL, because psycopg writes the number between the quotes.
_IN_INTERVAL: Final = re.compile(r"\bINTERVAL\s*'(%(?:\(\w+\))?s)( ?\w+)'", re.IGNORECASE)
# For the same reason, a number there is the position of a column.
_MAY_HAVE_POSITION: Final = re.compile(
    r"\b(?:ORDER|GROUP)\s+BY\s(?:(?:[^()]|\([^()]*\)){0,1000}?,)?\s*%[s(]", re.IGNORECASE
).search
_WITHOUT_PARAMETERS: Final = frozenset(["create", "alter", "drop", "comment", "set", "pragma"])
# What `django.contrib.postgres` asks the catalog. It looks only for the types hstore and citext.
_EXTENSION_QUERY: Final = "SELECT 1 FROM pg_extension WHERE extname = %s"
_TYPE_QUERY: Final = "SELECT oid, typarray FROM pg_type WHERE typname = %s"


def _with_question_marks(query: str, *, has_operators: bool) -> tuple[str, list[str]]:
    """Return a statement with the placeholders of a typed connection, and their names if they had any."""
    if has_operators and "?" in query:
        query = _QUESTION_MARK.sub(lambda found: "??" if found[1] else found[0], query)
    if "'%" in query:
        query = _IN_INTERVAL.sub(r"CAST(concat(\1, '\2') AS interval)", query)
    if "%%" not in query and "%(" not in query:
        return query.replace("%s", "?"), []
    names = list(filter(None, _PLACEHOLDER.findall(query)))
    return _PLACEHOLDER.sub(lambda found: "%" if found[0] == "%%" else "?", query), names


def _as_written(value: Any) -> Any:
    """Django's psycopg writes numbers into the text, so PostgreSQL takes 1.5 for a decimal and 4 for an integer."""
    if isinstance(value, float) and math.isfinite(value):
        return Decimal(float.__repr__(value))
    return int(value) if isinstance(value, Decimal) and value.as_tuple().exponent == 0 else value


def _in_order(params: Any, names: list[str]) -> Any:
    try:
        return [params[name] for name in names] if names and isinstance(params, Mapping) else params
    except KeyError as missing:
        raise dbapi.ProgrammingError(f"the parameter {missing} has no value") from None


def _shown(zone: tzinfo, label: tzinfo | None, value: Any) -> Any:
    if type(value) is datetime and value.tzinfo:
        return value.astimezone(zone).replace(tzinfo=label)
    return type(value)([_shown(zone, label, one) for one in value]) if type(value) in {list, tuple} else value


class OrmCursor(dbapi.Cursor):
    """Without autocommit, it begins a transaction before queries and savepoints too, where `sqlite3` begins none."""

    # The last statement and its parameters, as Django gave them.
    last: tuple[str, Any] | None = None
    # It advances with each row of a raw query.
    _numbers: Iterator[int] | None = None

    @property
    def rowcount(self) -> int:
        """The number of changed rows, or of those that a raw query has found. For the latter, it reads them all."""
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
        connection: Any = self.connection
        if not isinstance(query, str):  # composed with `psycopg.sql`
            query = query.as_string(None) if hasattr(query, "as_string") else str(query)  # type: ignore[unreachable]
        if (
            connection.isolation_level is not None
            and not connection.in_transaction
            and _frameworks.needs_transaction(query)
        ):
            connection._begin_for_caller("BEGIN")
        self.last, self._numbers = (query, params), None
        if query in {_EXTENSION_QUERY, _TYPE_QUERY}:
            query, params = "SELECT 1 WHERE %s", [params[0] in connection._catalog().extensions()]
        verb = next(_typed.words_of(query), "")
        if (
            params is not None
            and "%" in query
            and (verb in _WITHOUT_PARAMETERS or _is_script(query) or _MAY_HAVE_POSITION(query))
        ):
            query, params = with_values(query, params), None
        if params is not None:
            query, names = _with_question_marks(query, has_operators=not params or "%s" in query)
            if isinstance(params := _in_order(params, names), list | tuple) and verb != "insert":
                params = [_as_written(one) if isinstance(one, (float, Decimal)) else one for one in params]
        super().execute(query, params or ())
        if self._columns and self._rowcount < 0:
            self._numbers = count(int(self._next_row is not None))
            self._rows = map(itemgetter(0), zip(self._rows, self._numbers, strict=False))
        return self

    def executemany(self, query: str, param_list: Iterable[Any]) -> Self:
        """Run a statement for each item."""
        self._numbers = None
        query, names = _with_question_marks(query, has_operators="%s" in query)
        return super().executemany(query, (_in_order(params, names) for params in param_list))

    def mogrify(self, query: str, params: Any = None) -> str:
        """Return a statement with its values."""
        return with_values(query, params)

    def callproc(self, name: str, *_: object) -> None:
        """Refuse a stored procedure."""
        raise _typed.unsupported(f"the stored procedure {name}", "write it in Python")


def _is_script(query: str) -> bool:
    return ";" in query and sum(any(_typed.words_of(one)) for one in _typed.statements_in(query)) > 1
