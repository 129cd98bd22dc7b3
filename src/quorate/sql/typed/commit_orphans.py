"""Keeps a connection without an isolation level from committing an orphan beside a key that is NOT VALID.

SQLite alone runs the statements of such a connection, and its count of violations can cancel out (see `orphans.py`).
So the commit looks at the changed rows. SQLite allows no query at that time, so a second engine reads the new pages.
"""

from operator import attrgetter

import apsw

from quorate.sql.concurrent.orphans import orphans_query
from quorate.sql.concurrent.side_views import side_view
from quorate.sql.concurrent.watched_changes import WatchedChanges
from quorate.sql.databases.errors import broken_foreign_key
from quorate.sql.databases.file import DatabaseFile
from quorate.sql.typed.schema.stored import read_table
from quorate.sqlbase.core import SCHEMA_COOKIE, Changes, ForeignKey, Schema, View, broken_reference, folded


def _allows_orphans(schema: Schema) -> bool:
    tables = (read_table(one.sql)[0] for name, one in schema.entries.items() if schema.stored_table(name))
    return any(one.parent and not one.is_valid for table in tables for one in table.constraints)


def _all_keys(engine: apsw.Connection, schema: Schema) -> list[ForeignKey]:
    names = filter(None, map(schema.stored_table, schema.entries))
    return [key for name in names for key in schema.table(engine, name).references]


def _earlier_key(
    key: ForeignKey, schema: Schema, earlier: apsw.Connection, earlier_schema: Schema
) -> ForeignKey | None:
    """Return what a key was before the transaction. A renamed table keeps its root page, and a column its place."""
    by_root = {one.root_page: earlier_schema.stored_table(name) for name, one in earlier_schema.entries.items()}
    # With auto_vacuum, DROP moves the root page of another table.
    for name in (by_root.get(schema.entries[folded(key.child)].root_page), earlier_schema.stored_table(key.child)):
        if name is None:
            continue
        for trait in (attrgetter("name"), attrgetter("place")):
            for old in earlier_schema.table(earlier, name).references:
                parents = (by_root.get(schema.entries[folded(key.parent)].root_page), key.parent)
                if old.parent in parents and [*map(trait, old.child_columns)] == [*map(trait, key.child_columns)]:
                    return old
    return None


class CommitOrphans:
    """The `CommitCheck` of one engine, which it gets as a weak proxy."""

    def __init__(self, engine: apsw.Connection) -> None:
        self._engine = engine
        self._watch = WatchedChanges()
        # The tag of a schema in which all keys are valid.
        self._valid_schema: bytes | None = None
        engine.preupdate_hook(self._record, id=CommitOrphans)

    def _record(self, update: apsw.PreUpdate) -> None:
        if update.database_name == "main" and self._engine.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, -1):
            self._watch.record(update)

    def clear(self) -> None:
        """See `CommitCheck`."""
        self._watch = WatchedChanges()

    def check(self, file: DatabaseFile, changes: Changes) -> None:
        """See `CommitCheck`. A rollback to a savepoint may have undone some of the watched changes."""
        watch = self._watch
        view = file.view
        if not watch.change_count or view.head.schema == self._valid_schema:
            return
        is_altered = changes.header[SCHEMA_COOKIE] != view.top.header[SCHEMA_COOKIE]
        with side_view(file.session, View(view.head, (changes, *view.layers))) as engine:
            schema = Schema(engine)
            if is_altered:  # the watched changes may have names that no longer exist, or now mean another table
                keys = _all_keys(engine, schema)
            elif not _allows_orphans(schema):
                self._valid_schema = view.head.schema
                return
            else:
                rows = [one for one in watch.changes if schema.stored_table(one.table) == one.table]
                if not (watch.unlisted or broken_reference(engine, schema, rows)):
                    return
                keys = watch.keys(engine, schema)
            with side_view(file.session, view) as earlier:
                _refuse_new_orphans(keys, engine, schema, earlier)


def _refuse_new_orphans(
    keys: list[ForeignKey], engine: apsw.Connection, schema: Schema, earlier: apsw.Connection
) -> None:
    earlier_schema = Schema(earlier)
    if not _allows_orphans(earlier_schema):  # then SQLite's count is right
        return
    for key in keys:
        orphans = set(engine.execute(orphans_query(engine, schema, key)))
        if orphans and (old := _earlier_key(key, schema, earlier, earlier_schema)):
            orphans.difference_update(earlier.execute(orphans_query(earlier, earlier_schema, old)))
        if orphans:
            raise broken_foreign_key(key)
