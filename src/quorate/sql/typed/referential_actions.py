"""Runs CASCADE, SET NULL, SET DEFAULT and RESTRICT after the last row of a statement, as PostgreSQL does.

SQLite's own foreign keys are off meanwhile. Each removed key joins a queue, and so do the keys that the actions remove
in turn. Unlike SQLite's recursion, which ends after 1,000 levels, the queue allows a chain of any length.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple, TypeAlias

import apsw

from quorate.sql.concurrent.spooled_rows import CallQueue, TaggedRows
from quorate.sql.databases.errors import broken_foreign_key
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.columns import typed_column
from quorate.sql.typed.schema.errors import translated
from quorate.sql.typed.schema.resolution import column_in
from quorate.sqlbase.core import ColumnFacts, ForeignKey, Values, picked, quoted
from quorate.sqlbase.syntax.schema_model import ConstraintDefinition, TableDefinition, listed


def _facts(table: TableDefinition, names: Sequence[str]) -> tuple[ColumnFacts, ...]:
    columns = [column_in(table, name) for name in names]
    return tuple(
        ColumnFacts(table.columns.index(one), one.name, one.stored.declared, one.stored.collation, key_rank=0, hidden=0)
        for one in columns
    )


class KeyLink:
    """A foreign key with its statements. Their parameters are the parent's old values, and then its new ones."""

    def __init__(self, child: TableDefinition, constraint: ConstraintDefinition, parent: TableDefinition) -> None:
        self.constraint = constraint
        self.key = ForeignKey(
            child.name,
            _facts(child, constraint.columns),
            parent.name,
            _facts(parent, constraint.parent_columns),
            constraint.is_deferrable,
            constraint.is_deferred,
            acts_on_update=constraint.on_update not in ("no action", "restrict"),
            acts_on_delete=constraint.on_delete not in ("no action", "restrict"),
        )
        children = f"FROM {quoted(child.name)} WHERE {self._has_old_values(constraint.columns)}"
        parents = f"FROM {quoted(parent.name)} WHERE {self._has_old_values(constraint.parent_columns)}"
        self.has_child = f"SELECT EXISTS (SELECT 1 {children})"
        self.has_orphan = f"SELECT iif(EXISTS (SELECT 1 {parents}), 0, EXISTS (SELECT 1 {children}))"
        self.delete = f"DELETE {children}"
        width = len(constraint.columns)
        self.set_new = self._update([f"?{width + number + 1}" for number in range(width)])
        self.set_null = self._update(["NULL"] * width)
        self.set_default = self._update([typed_column(column_in(child, name)).default for name in constraint.columns])

    def _has_old_values(self, names: Sequence[str]) -> str:
        pairs = enumerate(zip(names, self.key.parent_columns, strict=True), 1)
        return " AND ".join(f"{quoted(name)} = ?{at} COLLATE {quoted(like.collation)}" for at, (name, like) in pairs)

    def _update(self, values: Sequence[str]) -> str:
        names = self.constraint.columns
        assignment = f"{listed(names)} = ({', '.join(values)})"
        return f"UPDATE OR ABORT {quoted(self.key.child)} SET {assignment} WHERE {self._has_old_values(names)}"


RemovedKeys: TypeAlias = CallQueue
"""What follows the last row of a statement: the action for each removed key, and the triggers that wait for those."""


class _TableLinks(NamedTuple):
    """The foreign keys of which a table is the child, and those of which it is the parent."""

    references: list[KeyLink]
    referrers: list[KeyLink]
    has_triggers: bool

    def removed_keys(
        self, old_row: Values | None, new_row: Values | None
    ) -> Iterator[tuple[KeyLink, Values, Values | None]]:
        for link in self.referrers:
            old = old_row and picked(link.key.parent_columns, old_row)
            new = new_row and picked(link.key.parent_columns, new_row)
            if old and old != new and None not in old:
                yield link, old, new

    def added_references(self, old_row: Values | None, new_row: Values | None) -> Iterator[tuple[KeyLink, Values]]:
        for link in self.references:
            old = old_row and picked(link.key.child_columns, old_row)
            new = new_row and picked(link.key.child_columns, new_row)
            if new and new != old and None not in new:
                yield link, new


class SchemaLinks:
    """The foreign keys of one version of a schema, with those of temporary tables. It reads them on demand."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._tables: dict[str, _TableLinks] = {}

    def of_table(self, name: str) -> _TableLinks:
        """Return the keys in the order of their definitions, in which PostgreSQL acts on them."""
        if name not in self._tables:
            links = _TableLinks([], [], bool(self._catalog.attached(name, "trigger")))
            if (table := self._catalog.describe(name)) is not None:
                for key in table.constraints:
                    if key.parent and (parent := self._catalog.describe(key.parent)) is not None:
                        links.references.append(KeyLink(table, key, parent))
                links.referrers.extend(KeyLink(child, key, table) for child, key in self._catalog.referrers(name))
            self._tables[name] = links
        return self._tables[name]

    def violation(self, key: ForeignKey) -> Exception:
        """Return the error for a key. SQLite's code makes the driver wait for those who are removing the children."""
        error = translated(broken_foreign_key(key), self._catalog)
        vars(error)["extendedresult"] = apsw.SQLITE_CONSTRAINT_FOREIGNKEY
        return error


class ActionQueue:
    """What the foreign keys still require of one statement."""

    def __init__(self, engine: apsw.Connection, links: SchemaLinks) -> None:
        self._engine = engine
        self._links = links
        # The values that a child may have without a parent.
        self._in_doubt: TaggedRows[KeyLink] = TaggedRows()

    def note(self, update: apsw.PreUpdate, removed: RemovedKeys) -> None:
        """Handle a row that is about to change, and add to the removed keys of its statement."""
        links = self._links.of_table(update.table_name)
        if links.references or links.referrers:
            rows = (update.old, update.new)
            for link, old, new in links.removed_keys(*rows):
                removed.add(self.act, link, old, new)
            for link, values in links.added_references(*rows):
                self._in_doubt.add(link, values)

    def act(self, link: KeyLink, old: Values, new: Values | None) -> None:
        """Run the action for a removed key. `note` must see the rows that it changes."""
        execute = self._engine.execute
        action = link.constraint.on_delete if new is None else link.constraint.on_update
        if action == "restrict":
            if execute(link.has_child, old).get:
                raise self._links.violation(link.key)
        elif action == "cascade":
            if new is None:
                execute(link.delete, old)
            else:
                execute(link.set_new, old + new)
        elif action == "set null":
            execute(link.set_null, old)
        elif action == "set default":
            execute(link.set_default, old)
        # A default may be the removed value itself, and a trigger may have made an action skip a row.
        if action in ("no action", "set default") or self._links.of_table(link.key.child).has_triggers:
            self._in_doubt.add(link, old)

    def broken_keys(self) -> Iterator[ForeignKey]:
        """Yield the keys for which the statement and its actions have left a child without a parent."""
        for link, values, _ in map(self._in_doubt.at, range(len(self._in_doubt))):
            if self._engine.execute(link.has_orphan, values).get:
                yield link.key
