"""Finds a write that may have used a default or a function which another transaction has replaced since the snapshot.

PostgreSQL reads the current definition at every level. Here a snapshot includes the schema, so such a write fails, and
gets the new one when its transaction runs again.
"""

from dataclasses import dataclass, field
from typing import Any, TypeAlias

import apsw

from quorate.sql.concurrent.foreign_definitions import SchemaDifference, listing_of
from quorate.sql.concurrent.row_keys import as_stored
from quorate.sql.concurrent.spooled import RowLog
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.databases.errors import not_serializable
from quorate.sqlbase.core import ColumnFacts, Head, Tokens, folded, pragma_rows

Defaults: TypeAlias = dict[tuple[str, int], str]
"""Expressions, by table and place of the column."""


def defaults_of(engine: apsw.Connection, changes: RowLog) -> Defaults:
    """Return the defaults of the tables of some changes and locks."""
    return {
        (name, row[0]): row[4] or "NULL" for name in changes.tables for row in pragma_rows(engine, "table_xinfo", name)
    }


@dataclass(slots=True)
class UsedFunctions:
    """The stored functions of one transaction, by their folded names.

    A write may learn of a replacement after the call, as for a BEFORE trigger, or before it, as for an AFTER trigger.
    So both are kept, and the later of the two fails the transaction.
    """

    called: set[str] = field(default_factory=set)
    replaced: set[str] = field(default_factory=set)
    # The functions and views that were current when a query first used them.
    queried: set[str] = field(default_factory=set)
    # From the snapshot to the latest schema that the transaction has learnt of.
    difference: SchemaDifference | None = None
    _compared_schema: bytes = b""

    def compare_with(self, space: Workspace, head: Head) -> None:
        """Note those that a version after the snapshot has replaced."""
        if head.schema not in (space.head.schema, self._compared_schema):
            self.difference = SchemaDifference(space.planner.schema.listing, listing_of(space.session, head))
            self.replaced |= self.difference.replaced_functions
            self._compared_schema = head.schema

    def require_current(self) -> None:
        """Raise SerializationFailure if it has called a replaced one."""
        if outdated := self.called & self.replaced:
            raise not_serializable(f"another transaction has replaced the function {min(outdated)}")


def check_defaults(space: Workspace, old: Defaults, text: str, changes: RowLog) -> None:
    """Raise SerializationFailure if a statement may have stored one of some defaults."""
    for (table, place), default in old.items():
        column = space.planner.schema.table(space.engine, table).columns[place]
        tokens = Tokens(text)
        is_named = folded(column.name) in map(tokens.name, range(len(tokens)))
        values = [
            one.new[place]
            for one in changes
            if one.table == table and one.new and (is_named or one.old is None or one.old[place] != one.new[place])
        ]
        if values and _may_give(space.engine, column, default, values):
            raise not_serializable(f"another transaction has changed the default of {table}.{column.name}")


def _may_give(engine: apsw.Connection, column: ColumnFacts, default: str, values: list[Any]) -> bool:
    """Return whether one of some values can come from a default. Only a constant is evaluated."""
    tokens = Tokens(default)
    is_constant = all(word in ("null", "true", "false", "-") or word[0] in "'0123456789" for word in tokens.words)
    return not is_constant or as_stored(column, engine.execute(f"SELECT {default}").get) in values
