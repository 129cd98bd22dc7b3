"""Finds the definitions after a snapshot with which a write would do something else.

PostgreSQL uses the current schema at every level. Here a snapshot includes the schema, so such a write fails. Additions
such as an index or a check do not count, because the replay of the rows heeds them. For defaults and functions, see
`concurrent/defaults.py`.
"""

from collections.abc import Iterator

from quorate.sql.typed.effects import written_tables
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.columns import INTEGER_BITS
from quorate.sql.typed.schema.stored import read_view
from quorate.sqlbase.core import Tokens
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.schema_model import TableDefinition
from quorate.sqlbase.values import SqlType


def is_view_replaced(name: str, old: Catalog, new: Catalog) -> bool:
    """Return whether a view was dropped, or has another query. Its comment is not among the tokens."""
    before = old.by_name.get(name)
    after = new.by_name.get(name)
    if before is None or before.kind != "view":
        return False
    return after is None or _spellings(before.sql) != _spellings(after.sql)


def has_other_query(name: str, old: Catalog, new: Catalog) -> bool:
    """Like `is_view_replaced`, but not for a view that was only compiled again, as for a new label."""
    if not is_view_replaced(name, old, new):
        return False
    after = new.by_name.get(name)
    if after is None or after.kind != "view":
        return True
    first, second = (read_view(one.sql) for one in (old.by_name[name], after))
    return not first.is_typed or first.query != second.query or len(first.columns) != len(second.columns)


def _spellings(definition: str) -> list[str]:
    tokens = Tokens(definition)
    return [tokens.spelled(place) for place in range(len(tokens))]


def outdated_tables(change: nodes.Change, changed: set[str], old: Catalog, new: Catalog) -> Iterator[str]:
    """Yield those of some changed tables that a write or its actions would now treat differently."""
    for place, (name, verb) in enumerate(written_tables(change, old)):
        before = old.describe(name)
        if name not in changed or before is None:
            continue
        after = new.describe(name)
        if after is None or old.routines.fired_by(name, verb) != new.routines.fired_by(name, verb):
            yield name
            continue
        has_other_values = not _conversions(before) <= _conversions(after)
        has_lost_key = place == 0 and change.conflicts and not _unique_keys(before) <= _unique_keys(after)
        has_lost_action = place > 0 and not _actions(before) <= _actions(after)
        if has_other_values or has_lost_key or has_lost_action:
            yield name


def _conversions(table: TableDefinition) -> set[object]:
    return {(one.name, _without_limit(one.type), one.collation, one.generated) for one in table.columns}


def _without_limit(kind: SqlType) -> object:
    """A value that fits both the old and the new limit is stored alike. Another scale would round it differently."""
    if kind.name in INTEGER_BITS:
        return "integer"
    if kind.name in ("text", "numeric"):
        return kind.name, kind.modifiers[1:]
    return kind


def _unique_keys(table: TableDefinition) -> set[object]:
    indexes = (one for one in table.all_indexes if one.is_unique or one.constraint)
    keys: set[object] = {(one.parts, one.condition, one.are_nulls_distinct) for one in indexes}
    return keys | {one.columns for one in table.constraints if one.kind in ("primary key", "unique")}


def _actions(table: TableDefinition) -> set[object]:
    keys = (one for one in table.constraints if one.parent)
    return {(one.columns, one.parent, one.parent_columns, one.on_delete, one.on_update) for one in keys}
