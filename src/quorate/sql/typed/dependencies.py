"""Decides whether a statement of several steps has to begin again for the definitions of other transactions.

Each step may show a later version. If every new schema undid the earlier steps, a long statement would never end beside
a stream of definitions. So it goes on while the objects that the compiler may have looked at are the same. The
statements inside its functions are compiled when they run, and check the schema by themselves.

Above read committed the shown schema stays, and the statement fails instead; see `outdated_definitions.py`.
"""

from collections.abc import Callable, Iterator
from functools import cached_property, partial
from typing import Final, TypeVar

from quorate.sql.concurrent.driver import Driver
from quorate.sql.concurrent.foreign_definitions import SchemaDifference
from quorate.sql.concurrent.options import READ_COMMITTED
from quorate.sql.concurrent.transaction import RowTransaction, current_head
from quorate.sql.concurrent.workspace import SchemaChangedError
from quorate.sql.databases.errors import not_serializable
from quorate.sql.typed.effects import written_tables
from quorate.sql.typed.outdated_definitions import has_other_query, is_view_replaced, outdated_tables
from quorate.sql.typed.prepared import Parsed, Prepared, TypedSchema
from quorate.sql.typed.routines.grammar import program_of
from quorate.sql.typed.routines.reach import reach_of
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sqlbase.core import Tokens, folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import Reader
from quorate.sqlbase.syntax.routine_model import FUNCTION_PREFIX
from quorate.sqlbase.syntax.schema_texts import INTERNAL, QUERY_PREFIX
from quorate.sqlbase.syntax.tree_search import named_tables, walk

T = TypeVar("T")

# What comes before the name of each kind of object in the stored schema.
_PREFIXES: Final = ("", FUNCTION_PREFIX, QUERY_PREFIX, f"{INTERNAL}type_", f"{INTERNAL}collation_")


class StatementDependencies:
    """Those of one execution. They are only looked for once the schema has changed."""

    def __init__(self, driver: Driver, shown: Callable[[], TypedSchema], schema: TypedSchema, parsed: Parsed) -> None:
        # The schema for which the statement was compiled.
        self.schema = schema
        self._driver = driver
        self._space = driver.space
        self._shown = shown
        self._parsed = parsed
        self._accepted_tag = schema.tag

    def begin(self, prepared: Prepared) -> None:
        """Check a statement against the definitions after its snapshot.

        The request for the lock of a table tells of those. Views and functions have no locks, so they need a read.
        """
        tx = self._driver.tx
        if tx is None or tx.level == READ_COMMITTED or self._parsed.explanation:
            return
        routines = prepared.routines
        if not isinstance(self._parsed.tree, nodes.Change) and not (routines and routines.has_several_steps):
            self._check_query(tx, has_calls=routines is not None)
            return
        if self._fixed_transaction() is None:
            return
        # The statements inside a routine rely on the read of the outer one.
        enters_routine = routines is not None and self._parsed.bindings is None
        entries = map(self.schema.catalog.by_name.get, named_tables(self._parsed.tree))
        self.check_snapshot(reads_head=enters_routine or any(one and one.kind == "view" for one in entries))

    def _check_query(self, tx: RowTransaction, *, has_calls: bool) -> None:
        """Fail the first use of a view or function that was replaced after the snapshot.

        Later uses keep the old one. In PostgreSQL, the replacement of a used view waits for the transaction, and that
        of a function need not reach it.
        """
        names = self._queried_names(has_calls=has_calls) - tx.functions.queried
        if not tx.has_snapshot:
            tx.functions.queried |= names
        elif names and self._fixed_transaction() is not None:
            self._guarded(partial(self._require_unreplaced, tx, names))
            tx.functions.queried |= names

    def _queried_names(self, *, has_calls: bool) -> set[str]:
        """Return the views and functions that a query uses, also through others."""
        catalog = self.schema.catalog
        functions = catalog.routines.functions
        waiting = named_tables(self._parsed.tree)
        if has_calls:
            waiting.update(name for name in _names_in(self._parsed.text) if folded(name) in functions)
        found: set[str] = set()
        while waiting:
            name = folded(waiting.pop())
            entry = catalog.by_name.get(name)
            if name not in found and (name in functions or (entry is not None and entry.kind == "view")):
                found.add(name)
                waiting.update(_names_behind(name, catalog))
        return found

    def _require_unreplaced(self, tx: RowTransaction, names: set[str]) -> None:
        _compare_with_current(tx)
        if (difference := tx.functions.difference) is None:
            return
        old = self.schema.catalog
        new = Catalog(difference.new, old.hints)
        for name in sorted(names):
            if name in tx.functions.replaced:
                raise not_serializable(f"another transaction has replaced the function {name}")
            if has_other_query(name, old, new):
                raise not_serializable(f"another transaction has changed the definition of {name}")

    def _fixed_transaction(self) -> RowTransaction | None:
        """Return the transaction if it stays on the schema for which the statement was compiled."""
        tx = self._driver.tx
        if tx is None or not _stays(tx):
            return None
        return tx if self._space.head.schema == self._accepted_tag else None

    def check_snapshot(self, *, reads_head: bool) -> None:
        """Fail a transaction above read committed if the statement would use an outdated definition."""
        tx = self._fixed_transaction()
        if tx is None or not (reads_head or tx.functions.difference):
            return
        self._guarded(partial(self._require_current, tx, reads_head=reads_head))

    def _guarded(self, check: Callable[[], None]) -> None:
        if self._driver.is_running:
            check()
        else:
            self._driver.guarded("", check)

    def _require_current(self, tx: RowTransaction, *, reads_head: bool) -> None:
        if reads_head:
            _compare_with_current(tx)
        difference = tx.functions.difference
        if difference is None or not (changed := difference.tables & self._names):
            return
        old = self.schema.catalog
        new = Catalog(difference.new, old.hints)
        outdated = [name for name in changed if is_view_replaced(name, old, new)]
        for change in self._changes():
            outdated += outdated_tables(change, changed, old, new)
        if outdated:
            raise not_serializable(f"another transaction has changed the definition of {min(outdated)}")

    def check(self) -> None:
        """Raise SchemaChangedError if one of them differs in the shown version. The caller undoes the statement."""
        tag = self._space.head.schema
        if tag != self._accepted_tag:
            difference = SchemaDifference(self.schema.catalog.listing, self._shown().catalog.listing)
            if difference.concerns(prefix + name for name in self._names for prefix in _PREFIXES):
                raise SchemaChangedError
            self._accepted_tag = tag
        self.check_snapshot(reads_head=False)

    def run_step(self, step: Callable[[], T]) -> T:
        """Run a compiled piece of the statement. A schema in which they are the same repeats only that piece."""
        outer = self._space.expected_schema
        try:
            while True:
                self._space.expected_schema = self._accepted_tag
                try:
                    return step()
                except SchemaChangedError:
                    if self._space.head.schema == self._space.expected_schema:  # an undo has hidden the other schema
                        raise
                    self.check()
        finally:
            self._space.expected_schema = outer

    def _changes(self) -> list[nodes.Change]:
        return [node for node in walk(self._parsed.tree) if isinstance(node, nodes.Change)]

    @cached_property
    def _names(self) -> set[str]:
        """Each name counts for all kinds of objects, also for those that do not exist yet."""
        catalog = self.schema.catalog
        waiting = set(_names_in(self._parsed.text))
        for change in self._changes():
            waiting.update(table for table, _ in written_tables(change, catalog))
        found: set[str] = set()
        while waiting:
            name = folded(waiting.pop())
            if name not in found:
                found.add(name)
                waiting.update(_names_behind(name, catalog))
        return found


def note_later_definitions(driver: Driver) -> None:
    """Tell a transaction whose snapshot stays of the definitions since. Its next writes may need no request."""
    tx = driver.tx
    if tx is not None and _stays(tx):
        driver.guarded("", partial(_compare_with_current, tx))


def _stays(tx: RowTransaction) -> bool:
    return tx.level != READ_COMMITTED and tx.has_snapshot and not tx.writes_pages


def _compare_with_current(tx: RowTransaction) -> None:
    tx.show_current()
    tx.functions.compare_with(tx.space, current_head(tx.space.session))


def _names_in(source: str) -> Iterator[str]:
    reader = Reader(source)
    while reader.word:
        if reader.is_name:
            yield reader.name()
        else:
            reader.next()


def _names_behind(name: str, catalog: Catalog) -> Iterator[str]:
    """Yield what the objects with a name use. A changed type also changes the tables and views that have it."""
    routines = catalog.routines
    for entry in catalog.listing.by_table.get(name, {}).values():
        if entry.kind in ("view", "trigger"):
            tokens = Tokens(entry.sql)
            yield from map(tokens.name, range(len(tokens)))
    for trigger in routines.on_table(name):
        yield trigger.function
        yield from _names_in(trigger.condition)
    if (function := routines.functions.get(name)) is not None:
        reach = reach_of(program_of(function), routines)
        yield from reach.calls | reach.tables
        for column in filter(None, (*function.arguments, function.result)):
            yield column.enum
            yield from _names_in(column.default)
