"""Finds the rows that a transaction without a log leaves without their parents.

SQLite only counts violations of foreign keys: one up for each orphan that it makes, and one down for each that goes.
That is wrong as soon as there are old orphans, as under a key that is NOT VALID. Removing one cancels a new one, and
saving one unchanged counts as new. Nor does SQLite count what a replay or TRUNCATE repairs.

So each write is followed by a look at the rows that it has changed. An orphan of an immediate key fails the statement.
One of a deferred key is remembered, and looked at again before the commit. SQLite's count is then cleared. It remains
in use only for what this module cannot see: attached tables, and SQLite's own DROP TABLE.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Final, TypeVar

import apsw

from quorate.sql.concurrent.orphan_lists import ChildSet, Orphan, OrphanList
from quorate.sql.concurrent.watched_changes import WatchedChanges
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.databases.errors import broken_foreign_key
from quorate.sqlbase.core import (
    ForeignKey,
    RowChange,
    Schema,
    Values,
    added_references,
    children_clause,
    folded,
    identity_of,
    quoted,
    removed_parents,
)

T = TypeVar("T")

_VIOLATED: Final = 'SELECT DISTINCT "table", fkid FROM pragma_foreign_key_check'


def orphans_query(engine: apsw.Connection, schema: Schema, key: ForeignKey) -> str:
    """Return the query for the identities and the references of all orphans of a key."""
    child = schema.table(engine, key.child)
    own = [f"child.{quoted(one.name)}" for one in key.child_columns]
    equal = " AND ".join(f"parent.{quoted(a.name)} = +{b}" for a, b in zip(key.parent_columns, own, strict=True))
    conditions = [f"{name} IS NOT NULL" for name in own]
    conditions.append(f"NOT EXISTS (SELECT 1 FROM {schema.database}.{quoted(key.parent)} AS parent WHERE {equal})")
    columns = ", ".join([*child.identity, *(f"CAST({name} AS BLOB)" for name in own)])
    return f"SELECT {columns} FROM {schema.database}.{quoted(child.name)} AS child WHERE {' AND '.join(conditions)}"


def _lacks_parent(engine: apsw.Connection, row: Orphan) -> bool:
    child = row.schema.table(engine, row.key.child)
    if (query := child.statements.get((Orphan, row.key))) is None:
        query = orphans_query(engine, row.schema, row.key) + "".join(f" AND {name} = ?" for name in child.identity)
        child.statements[Orphan, row.key] = query
    return bool(engine.execute(query, row.identity).fetchall())


class _Watch:
    """The changes of one run of a statement."""

    def __init__(self) -> None:
        self.databases: defaultdict[str, WatchedChanges] = defaultdict(WatchedChanges)
        self.has_attached_changes = False

    def record(self, update: apsw.PreUpdate) -> None:
        if update.database_name in ("main", "temp"):
            self.databases[update.database_name].record(update)
        else:
            self.has_attached_changes = True


class Orphans:
    """Those of one transaction."""

    def __init__(self, space: Workspace) -> None:
        # Only a rollback cuts it. Otherwise it grows or is replaced, so a savepoint needs no copy of it.
        self.rows = OrphanList()
        self._space = space
        # The rows that were ever in doubt. If an update gives one a new identity, the doubt has to follow it.
        self._followed = ChildSet()

    def add_from(self, schema: Schema, changes: Iterable[RowChange]) -> None:
        """Remember the orphans of some changes, which were made."""
        self.add(self._left_by(schema, changes))

    def follow(self, schema: Schema, changes: Iterable[RowChange]) -> None:
        """Handle changes that have made no orphan, but may have given one a new identity."""

        def is_moved(one: RowChange) -> bool:
            if one.old is None or one.new is None:
                return False
            table = schema.table(self._space.engine, one.table)
            return identity_of(table, one.old_rowid, one.old) != identity_of(table, one.new_rowid, one.new)

        if self.rows:
            self.add_from(schema, filter(is_moved, changes))

    def remaining(self) -> OrphanList:
        """Return the rows that still lack their parents. Their tables must not have been altered."""
        return OrphanList(row for row in self.rows if _lacks_parent(self._space.engine, row))

    def add(self, rows: Iterable[Orphan]) -> None:
        """Remember some orphans."""
        for row in rows:
            self.rows.append(row)
            self._followed.add(row.key, row.identity)

    def _left_by(self, schema: Schema, changes: Iterable[RowChange]) -> Iterator[Orphan]:
        doubtful = ChildSet()
        for key, identity in self._children_of(schema, changes, doubtful):
            if not doubtful.has(key, identity):
                doubtful.add(key, identity)
                if _lacks_parent(self._space.engine, row := Orphan(schema, key, identity)):
                    yield row

    def _children_of(
        self, schema: Schema, changes: Iterable[RowChange], doubtful: ChildSet
    ) -> Iterator[tuple[ForeignKey, Values]]:
        """Yield the rows that some changes may have left without a parent. The caller adds each to `doubtful`."""
        engine = self._space.engine
        for change in changes:
            if change.is_lock or change.table.startswith("sqlite_"):
                continue
            table = schema.table(engine, change.table)
            if change.new is not None and table.references:
                keys = [key for key, _ in added_references(table, change)]
                new = identity_of(table, change.new_rowid, change.new)
                if change.old is not None and (old := identity_of(table, change.old_rowid, change.old)) != new:
                    keys += [key for key in table.references if doubtful.has(key, old) or self._followed.has(key, old)]
                for key in keys:
                    yield key, new
            for key, values in removed_parents(table, change):
                columns = ", ".join(schema.table(engine, key.child).identity)
                for identity in engine.execute(f"SELECT {columns} {children_clause(key, schema.database)}", values):
                    yield key, identity

    # -- statements --------

    def checked(self, write: Callable[[], T], is_due: Callable[[ForeignKey], bool]) -> T:
        """Run a write, and take it back if it violates a constraint that is not deferred."""
        space = self._space
        was_counting = space.counts_violations
        count = space.engine.total_changes() - space.uncounted
        watch = _Watch()
        space.run("SAVEPOINT checked")
        try:
            try:
                result = self._watched(write, watch)
            except Exception as error:
                if space.may_be_miscounted(error):  # the caller may try again
                    self._undo(count)
                elif space.engine.in_transaction and space.engine.total_changes() - space.uncounted != count:
                    self.add(self._listed(watch))  # those of earlier items, or before OR FAIL
                raise
            with self._undone_on_error(count):
                for database, changes in watch.databases.items():
                    changes.list_single_change(space.engine, database)
                if any(changes.unlisted for changes in watch.databases.values()):
                    result, rows = self._by_search(write, result, watch, count)
                else:
                    rows = self._listed(watch)
                space.deferrals.check_statement(space.engine)
                for row in rows:
                    if is_due(row.key):
                        raise broken_foreign_key(row.key)
            self.add(rows)
            if space.counts_violations and not (was_counting or watch.has_attached_changes):
                space.clear_violation_count()
            return result
        finally:
            if space.engine.in_transaction:
                space.run("RELEASE checked")

    def _listed(self, watch: _Watch) -> OrphanList:
        rows = OrphanList()
        for database, watched in watch.databases.items():
            for row in self._left_by(self._space.schema_of(database), watched.changes):
                rows.append(row)
        return rows

    def _watched(self, write: Callable[[], T], watch: _Watch) -> T:
        engine = self._space.engine
        if self._space.has_foreign_keys:
            engine.preupdate_hook(watch.record, id=_Watch)
        try:
            return write()
        finally:
            engine.preupdate_hook(None, id=_Watch)

    @contextmanager
    def _undone_on_error(self, count: int) -> Iterator[None]:
        try:
            yield
        except BaseException:
            if self._space.engine.in_transaction:
                self._undo(count)
            raise

    def _undo(self, count: int) -> None:
        self._space.run("ROLLBACK TO checked")
        self._space.uncounted = self._space.engine.total_changes() - count

    def _by_search(self, write: Callable[[], T], result: T, watch: _Watch, count: int) -> tuple[T, OrphanList]:
        """Search whole tables. If they have orphans, only the state before the write tells which ones are old."""
        keys = []
        for database, watched in watch.databases.items():
            schema = self._space.schema_of(database)
            keys += [(schema, key) for key in watched.keys(self._space.engine, schema)]
        if not any(self._search(keys)):
            return result, OrphanList()
        self._undo(count)
        old = ChildSet()
        for schema, key, row in self._search(keys):
            old.add(key, (schema.database, *row))
        result = write()
        new = OrphanList()
        for schema, key, row in self._search(keys):
            if not old.has(key, (schema.database, *row)):
                new.append(Orphan(schema, key, row[: -len(key.child_columns)]))
        return result, new

    def _search(self, keys: Iterable[tuple[Schema, ForeignKey]]) -> Iterator[tuple[Schema, ForeignKey, Values]]:
        engine = self._space.engine
        return ((*pair, row) for pair in keys for row in engine.execute(orphans_query(engine, *pair)))

    # -- the end --------

    def check(self, is_due: Callable[[ForeignKey], bool]) -> None:
        """Raise IntegrityError if a row still lacks its parent. Otherwise forget the rows of the keys that are due."""
        if not self.rows:
            return
        engine = self._space.engine
        schemas = {name: self._space.schema_of(name) for name in {row.schema.database for row in self.rows}}
        altered: dict[tuple[Schema, str], None] = {}
        for row in self.rows:
            schema = schemas[row.schema.database]
            is_same = schema.entries.get(folded(row.key.child)) == row.schema.entries[folded(row.key.child)]
            if not is_same or row.key not in schema.table(engine, row.key.child).references:
                altered[row.schema, row.key.child] = None
            elif is_due(row.key) and _lacks_parent(engine, row):
                raise broken_foreign_key(row.key)
        # A table may have been renamed or rebuilt, so its row can be in any table whose definition has changed since.
        # PostgreSQL refuses to alter a table with pending checks.
        for earlier, child in altered:
            schema = schemas[earlier.database]
            for name, entry in schema.entries.items():
                if schema.stored_table(name) and (entry.name == child or earlier.entries.get(name) != entry):
                    for key in filter(is_due, schema.table(engine, entry.name).references):
                        if any(self._search([(schema, key)])):
                            raise broken_foreign_key(key)
        self.rows = OrphanList(row for row in self.rows if not is_due(row.key))

    def check_all_tables(self, *, with_deferred: bool) -> None:
        """Raise IntegrityError for any orphan, including those that no statement has shown."""
        space = self._space
        engine = space.engine
        schema, found = Schema(engine), list(engine.execute(_VIOLATED))
        keys = [key for child, at in found for key in schema.table(engine, child).references[at : at + 1]]
        due = [key for key in keys if with_deferred or space.deferrals.is_immediate(key)]
        if due or (found and with_deferred):
            raise broken_foreign_key(*due)
