"""Keeps a connection without an isolation level from committing an orphan beside a key that is NOT VALID.

SQLite alone runs the statements of such a connection, and its count of violations can cancel out (see `orphans.py`).
So the commit looks at the changed rows. SQLite allows no query at that time, so a second engine reads the new pages.
"""

from collections.abc import Iterator
from contextlib import closing, contextmanager

import apsw

from quorate.sql.concurrent.orphans import orphans_query
from quorate.sql.concurrent.watched_changes import WatchedChanges
from quorate.sql.databases.errors import broken_foreign_key
from quorate.sql.databases.file import DatabaseFile
from quorate.sql.databases.vfs import open_engine
from quorate.sql.typed.schema.stored import read_table
from quorate.sqlcore import SCHEMA_COOKIE, Changes, Schema, View, broken_reference


class _ViewFile(DatabaseFile):
    """Shows `view`, and leaves the locks of the session to the file that is committing."""

    def xLock(self, level: int) -> None:  # noqa: N802
        self._show(self.view)

    def xUnlock(self, level: int) -> None:  # noqa: N802
        pass


@contextmanager
def _reading(committing: DatabaseFile, view: View) -> Iterator[tuple[apsw.Connection, Schema]]:
    file = _ViewFile(committing.session)
    file.view = view
    try:
        with closing(open_engine(file, 16)) as engine:
            yield engine, Schema(engine)
    except apsw.Error as error:
        raise file.failure or error from None


def _allows_orphans(schema: Schema) -> bool:
    tables = (read_table(one.sql)[0] for name, one in schema.entries.items() if schema.stored_table(name))
    return any(one.parent and not one.is_valid for table in tables for one in table.constraints)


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
        with _reading(file, View(view.head, (changes, *view.layers))) as (engine, schema):
            if not _allows_orphans(schema):
                if not is_altered:
                    self._valid_schema = view.head.schema
                return
            rows = [one for one in watch.changes if schema.stored_table(one.table) == one.table]
            if not (is_altered or watch.unlisted or broken_reference(engine, schema, rows)):
                return
            with _reading(file, view) as (earlier, earlier_schema):
                for key in watch.keys(engine, schema):
                    query = orphans_query(engine, schema, key)
                    # A table that was renamed has no earlier rows to compare with.
                    if key in watch.keys(earlier, earlier_schema):
                        old = earlier.execute(orphans_query(earlier, earlier_schema, key)).fetchall()
                        if set(engine.execute(query)).difference(old):
                            raise broken_foreign_key(key)
