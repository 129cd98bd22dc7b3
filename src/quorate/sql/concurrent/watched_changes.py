"""Collects changed rows for the checks of foreign keys."""

from contextlib import suppress
from sys import getsizeof
from typing import Final

import apsw

from quorate.sqlbase.core import ForeignKey, RowChange, Schema, Values, quoted

_ROW_BYTES: Final = 250
WATCHED_BYTES_MAX: Final = 16 << 20
"""After more changes, it is cheaper to search their tables."""


def _stored_row(engine: apsw.Connection, database: str, table: str, rowid: int) -> Values | None:
    rows = engine.execute(f"SELECT * FROM {quoted(database)}.{quoted(table)} WHERE _rowid_ = ?", (rowid,)).fetchall()
    return rows[0] if rows else None


class WatchedChanges:
    """Those of one of SQLite's databases, such as "main"."""

    def __init__(self) -> None:
        self.changes: list[RowChange] = []
        # The tables of the changes that are not listed, because they are too large or cannot be read.
        self.unlisted: dict[str, None] = {}
        self.change_count = 0
        self._size_bytes = 0
        # The first change without its new values, if the hook cannot show it because of a virtual column.
        self._first: RowChange | None = None

    def record(self, update: apsw.PreUpdate) -> None:
        """Handle a row that is about to change."""
        self.change_count += 1
        name = update.table_name
        if self._size_bytes > WATCHED_BYTES_MAX:
            self.unlisted[name] = None
            return
        try:
            change = RowChange(name, update.rowid, update.old, update.rowid_new, update.new)
        except apsw.RangeError, UnicodeDecodeError:
            self.unlisted[name] = None
            if self.change_count == 1:
                with suppress(apsw.SQLError, UnicodeDecodeError):  # it has no rowid, or invalid text
                    old = _stored_row(update.connection, update.database_name, name, update.rowid)
                    self._first = RowChange(name, update.rowid, old, update.rowid_new, None)
            return
        self.changes.append(change)
        self._size_bytes += _ROW_BYTES + sum(map(getsizeof, (change.old or ()) + (change.new or ())))

    def list_single_change(self, engine: apsw.Connection, database: str) -> None:
        """Read the only changed row after its statement, which saves the search of its table."""
        if self.change_count == 1 and (first := self._first) is not None:
            with suppress(UnicodeDecodeError):
                new = _stored_row(engine, database, first.table, first.new_rowid)
                self.changes = [RowChange(first.table, first.old_rowid, first.old, first.new_rowid, new)]
                self.unlisted = {}

    def keys(self, engine: apsw.Connection, schema: Schema) -> list[ForeignKey]:
        """Return the foreign keys from and to the changed tables."""
        names = filter(None, map(schema.stored_table, self.unlisted | {one.table: None for one in self.changes}))
        tables = [schema.table(engine, name) for name in names if not name.startswith("sqlite_")]
        return list({key: None for table in tables for key in table.references + table.referrers})
