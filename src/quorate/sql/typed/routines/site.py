"""What routines need of their connection."""

import re
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Final, NamedTuple, Protocol

from quorate.sql.concurrent.driver import Driver
from quorate.sql.dbapi.results import Outcome
from quorate.sql.dbapi.statements import Statement
from quorate.sql.typed.connection_functions import ConnectionFunctions
from quorate.sql.typed.prepared import Parsed, TypedSchema
from quorate.sql.typed.routines.bindings import Bindings
from quorate.sql.typed.routines.fragments import Fragment
from quorate.sql.typed.routines.variables import Cell, RowVariable, conversion
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.identities import table_of_ids
from quorate.sql.typed.sequences import TABLE, all_sequences
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax.plain_statements import PlainStatement, plain_statements
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.relations import TypedColumn
from quorate.sqlbase.syntax.routine_model import FunctionDefinition
from quorate.sqlbase.values import ALIAS_TYPES, TEXT, quote_ident, sql_error

CALL_DEPTH_MAX: Final = 24
"""Each level takes some 25 of Python's 1,000 frames."""
DEFINING_VERBS: Final = ("create", "alter", "drop", "truncate")
_NEEDS_QUOTES: Final = re.compile(r'\A\Z|["\\(),\s]', re.ASCII)


class RoutineSite(Protocol):
    """See `TypedDriver`."""

    driver: Driver

    def _shown(self, *, moves: bool = False) -> TypedSchema:
        """Return the schema of the shown version."""

    def _as_one(self, level: str = ...) -> AbstractContextManager[None]:
        """Make several statements succeed or fail together."""

    def with_short_names(self, text: str, *, is_plain: bool = True) -> str:
        """See `long_names.py`."""

    def run(self, sql: str, parameters: Any = ()) -> list[Any]:
        """Run a statement of SQLite."""

    def translated(self, error: Exception) -> Exception:
        """Return PostgreSQL's error for one of SQLite."""

    def _execute_one(self, plain: PlainStatement, parameters: Any) -> Outcome:
        """Run any statement."""

    def _run_compiled(self, parsed: Parsed, items: list[Any]) -> Outcome:
        """Run a query or a write. With bindings, the result has stored values and each `TypedColumn`."""

    def _run_together(self, statement: Statement, items: list[Any]) -> Outcome:
        """Run a statement of SQLite for some items."""


class FragmentResult(NamedTuple):
    """The rows of a statement, and how many it has found or changed."""

    columns: list[TypedColumn]
    rows: list[Any]
    row_count: int


class Services:
    """A site, with the operations that routines build on it."""

    def __init__(self, site: RoutineSite) -> None:
        assert isinstance(site.driver.companion, ConnectionFunctions), "the library is installed"
        self.site = site
        self.driver = site.driver
        self.space = site.driver.space
        self.companion = site.driver.companion
        self.state = self.companion.routines

    def catalog(self) -> Catalog:
        """Return the schema, without a request."""
        return self.site._shown().catalog

    def note_call(self, function: FunctionDefinition) -> None:
        """Record that the transaction depends on a function. Fail it if that is known to be replaced."""
        if (tx := self.driver.tx) is None:
            return
        name = folded(function.name)
        tx.functions.called.add(name)
        if name not in tx.functions.replaced:
            return
        if self.driver.is_running:
            tx.functions.require_current()
        else:
            self.driver.guarded("", tx.functions.require_current)

    @contextmanager
    def nested(self) -> Iterator[None]:
        """Count a call."""
        if self.state.call_depth >= CALL_DEPTH_MAX:
            text = f"stack depth limit exceeded: functions and triggers may be nested {CALL_DEPTH_MAX} deep"
            raise sql_error("54001", text)
        self.state.call_depth += 1
        try:
            yield
        finally:
            self.state.call_depth -= 1

    @contextmanager
    def with_path(self, schemas: tuple[str, ...]) -> Iterator[None]:
        """Apply the `SET search_path` of a function, if it has one."""
        settings = self.companion.settings
        outer = settings.path_of_function
        settings.path_of_function = ", ".join(map(quote_ident, schemas)) or outer
        try:
            yield
        finally:
            settings.path_of_function = outer

    def respell(self, value: Cell | RowVariable) -> None:
        """Give a regclass or one of its relatives the name that it has under the current path."""
        if isinstance(value, Cell) and (kind := value.column.type.element.name) in ALIAS_TYPES:
            query = "SELECT pg_catalog('respelled', ?, ?)"
            value.value = self.space.engine.execute(query, (kind, value.value)).get

    @contextmanager
    def in_trigger(self) -> Iterator[None]:
        """Count a trigger for `pg_trigger_depth`. In PostgreSQL, the action of a foreign key is one too."""
        self.state.trigger_depth += 1
        try:
            yield
        finally:
            self.state.trigger_depth -= 1

    @contextmanager
    def as_statement(self) -> Iterator[None]:
        """Give the statements inside one time limit and one timestamp. Each checks the schema by itself."""
        expected = self.space.expected_schema
        self.space.expected_schema = None
        try:
            self.companion.begin_statement(self.driver)
            with self.driver.clock.held():
                yield
        finally:
            self.space.expected_schema = expected
            if not self.state.trigger_depth:
                self.state.reserved_ids.clear()

    def query(self, fragment: Fragment, bindings: Bindings, values: list[Any]) -> FragmentResult:
        """Run a query or a write."""
        parsed = Parsed(fragment.text, fragment.tree, (), 0, 0, "", bindings=bindings)
        outcome = self.site._run_compiled(parsed, [((), values)])
        columns: Any = outcome.columns
        rows = list(outcome.rows)
        return FragmentResult(columns, rows, max(outcome.changed_count, len(rows)))

    def names_sequence(self, error: Exception) -> bool:
        """Return whether a missing table is a sequence, which PostgreSQL can read like a table."""
        name = str(error).partition('"')[2].partition('"')[0].removeprefix("main.")
        stored = all_sequences(self.site.run) if TABLE in self.catalog().by_name else {}
        return name in stored or table_of_ids(self.catalog(), name) is not None

    def run_utility(self, text: str) -> int:
        """Run any other statement, and return the number of its rows."""
        (plain,) = plain_statements(text)
        if self.state.trigger_depth and plain.verb in DEFINING_VERBS:
            raise unsupported(f"{plain.verb.upper()} in a trigger")
        return max(self.site._execute_one(plain, ()).changed_count, 0)

    def converted(self, value: Cell | RowVariable, target: TypedColumn | None) -> Any:
        """Return what a variable or a column stores for a value."""
        if isinstance(value, RowVariable):
            value = Cell.of(TEXT, self.printed(value))
        if value.value is None or value.column is target:
            return value.value
        query = conversion(value.column, target, self.companion.settings.time_zone)
        return self.space.engine.execute(query, (value.value,)).get if query else value.value

    def printed(self, value: Cell | RowVariable) -> str | None:
        """Return a value as PostgreSQL prints it."""
        if isinstance(value, Cell):
            text: str | None = self.converted(value, None)
            return text
        fields = []
        for text in map(self.printed, value.cells.values()):
            if text is not None and _NEEDS_QUOTES.search(text):
                fields.append('"' + text.replace("\\", "\\\\").replace('"', '""') + '"')
            else:
                fields.append(text or "")
        return None if value.is_null else f"({','.join(fields)})"
