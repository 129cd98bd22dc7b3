"""Decides whether a statement of several steps has to begin again for the definitions of other transactions.

Each step may show a later version. If every new schema undid the earlier steps, a long statement would never end beside
a stream of definitions. So it goes on while the objects that the compiler may have looked at are the same. The
statements inside its functions are compiled when they run, and check the schema by themselves.
"""

from collections.abc import Callable, Iterator
from functools import cached_property
from typing import Final, TypeVar

from quorate.sql.concurrent.foreign_definitions import SchemaDifference
from quorate.sql.concurrent.workspace import SchemaChangedError, Workspace
from quorate.sql.typed import nodes
from quorate.sql.typed.effects import written_tables
from quorate.sql.typed.prepared import Parsed, TypedSchema
from quorate.sql.typed.routines.grammar import program_of
from quorate.sql.typed.routines.model import FUNCTION_PREFIX
from quorate.sql.typed.routines.reach import reach_of
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.texts import INTERNAL, QUERY_PREFIX
from quorate.sql.typed.syntax import Reader
from quorate.sql.typed.tree_search import walk
from quorate.sqlcore import Tokens, folded

T = TypeVar("T")

# What comes before the name of each kind of object in the stored schema.
_PREFIXES: Final = ("", FUNCTION_PREFIX, QUERY_PREFIX, f"{INTERNAL}type_", f"{INTERNAL}collation_")


class StatementDependencies:
    """Those of one execution. They are only looked for once the schema has changed."""

    def __init__(self, space: Workspace, shown: Callable[[], TypedSchema], schema: TypedSchema, parsed: Parsed) -> None:
        # The schema for which the statement was compiled.
        self.schema = schema
        self._space = space
        self._shown = shown
        self._parsed = parsed
        self._accepted_tag = schema.tag

    def check(self) -> None:
        """Raise SchemaChangedError if one of them differs in the shown version. The caller undoes the statement."""
        tag = self._space.head.schema
        if tag != self._accepted_tag:
            difference = SchemaDifference(self.schema.catalog.listing, self._shown().catalog.listing)
            if difference.concerns(self._stored_names):
                raise SchemaChangedError
            self._accepted_tag = tag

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

    @cached_property
    def _stored_names(self) -> list[str]:
        """Each name counts for all kinds of objects, also for those that do not exist yet."""
        catalog = self.schema.catalog
        waiting = set(_names_in(self._parsed.text))
        for node in walk(self._parsed.tree):
            if isinstance(node, nodes.Change):
                waiting.update(table for table, _ in written_tables(node, catalog))
        found: set[str] = set()
        while waiting:
            name = folded(waiting.pop())
            if name not in found:
                found.add(name)
                waiting.update(_names_behind(name, catalog))
        return [prefix + name for name in found for prefix in _PREFIXES]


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
