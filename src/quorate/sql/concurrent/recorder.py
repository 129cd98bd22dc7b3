"""Records the rows that a statement changes."""

from typing import Any

import apsw

from quorate.sql.concurrent.locking_clauses import IS_FREE, LOCK
from quorate.sql.concurrent.new_ids import NEW_ID
from quorate.sql.concurrent.spooled import RowLog
from quorate.sqlbase.core import (
    RowChange,
)


class Recorder:
    """What SQLite calls during a statement. The engine refers only to this, so a dropped connection ends at once."""

    def __init__(self, engine: apsw.Connection) -> None:
        # None while nothing is recorded.
        self.changes: RowLog | None = None
        # Those of a mixed run in temporary tables, for the check of their foreign keys.
        self.temporary_changes: RowLog | None = None
        # Whether a change could not be recorded.
        self.has_failed = False
        # The tables whose position in `sqlite_sequence` a statement of the transaction has set.
        self.repositioned: dict[str, None] = {}
        # The running statement, which has the methods of these functions.
        self.run: Any = None
        engine.preupdate_hook(self._record, id=Recorder)
        engine.create_scalar_function(NEW_ID, lambda *given: self.run.new_id(given[0]), 1)
        engine.create_scalar_function(LOCK, lambda target, *row: self.run.lock(target, row))
        engine.create_scalar_function(IS_FREE, lambda target, *row: self.run.is_free(target, row))

    def _record(self, update: apsw.PreUpdate) -> None:
        if (changes := self.changes) is None:
            if update.table_name == "sqlite_sequence":
                self.repositioned |= {str(row[0]): None for row in (update.old, update.new) if row}
            return
        if update.database_name == "temp" and (changes := self.temporary_changes) is None:
            return
        try:
            old, new = update.old, update.new
        except apsw.RangeError, UnicodeDecodeError:
            self.changes, self.has_failed = None, True
            return
        changes.add(RowChange(update.table_name, update.rowid, old, update.rowid_new, new))
        if new is None and update.blob_write >= 0:
            self.changes, self.has_failed = None, True
