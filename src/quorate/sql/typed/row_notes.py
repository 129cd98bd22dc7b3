"""The functions by which the steps of one write pass rows to each other. See `steps.py`."""

from collections.abc import Callable
from typing import Any, Final

import apsw

from quorate.base.common.sql_errors import IntegrityError
from quorate.sql.concurrent.spooled_rows import CollectedRows, RowsByNumber, SpooledRows
from quorate.sqlbase.core import with_code
from quorate.sqlbase.values import sql_error

IS_UNTOUCHED: Final = "quorate_is_untouched"
"""Takes the rowid that an upsert is about to update. It fails if the statement has already written that row."""
DUPLICATE_ID: Final = "quorate_duplicate_id"
"""Takes the names of a table and its id, and fails as SQLite does for a duplicate."""
NOTE_MATCH: Final = "quorate_note_match"
"""Takes a rowid, and the values of the rows of FROM or USING that were joined with it. It returns true."""
NOTE_ROW: Final = "quorate_note_row"
"""Takes the name of a list of rows, the number of its next row, and the values of that row."""
NOTED_NUMBERS: Final = "quorate_noted_numbers"
"""Takes the name of a list, and returns a JSON array whose keys are the numbers of its rows."""
NOTED_VALUE: Final = "quorate_noted_value"
"""Takes the name of a list, the number of a row and a place in that row."""
REPORT: Final = "quorate_report"
"""Passes its arguments to `RowNotes.on_report`."""
RESULT: Final = "quorate_result"
"""The list of the rows that RETURNING is computed for."""


def affected_twice() -> Exception:
    """Return the error for an upsert that finds a row which it has written."""
    text = "ON CONFLICT DO UPDATE command cannot affect row a second time; remove the duplicates from its rows"
    return sql_error("21000", text)


def _fail_for_duplicate(table: str, column: str) -> None:
    raise with_code(IntegrityError(f"UNIQUE constraint failed: {table}.{column}"), apsw.SQLITE_CONSTRAINT_PRIMARYKEY)


class RowNotes:
    """Those of one engine."""

    def __init__(self, engine: apsw.Connection) -> None:
        # The rowid of each row that the statement itself has written → the one that it had before.
        self.written = RowsByNumber()
        self.matches = RowsByNumber()
        self.last_match: int | None = None
        self.lists: dict[str, CollectedRows] = {}
        self.on_report: Callable[..., None] | None = None
        functions: dict[str, Any] = {
            IS_UNTOUCHED: self._is_untouched,
            DUPLICATE_ID: _fail_for_duplicate,
            NOTE_MATCH: self._note_match,
            REPORT: self._report,
            NOTE_ROW: self._note_row,
            NOTED_NUMBERS: lambda name: f"[{','.join('0' * len(self.lists.get(name, ())))}]",
            NOTED_VALUE: lambda name, number, place: self.lists[name][number][place],
        }
        for name, function in functions.items():
            engine.create_scalar_function(name, function, flags=apsw.SQLITE_DIRECTONLY)

    def note_written(self, update: apsw.PreUpdate) -> None:
        """Handle a row that is about to change."""
        if update.depth == 0:
            self.written[update.rowid_new] = (update.rowid,)

    def clear(self) -> None:
        """Forget all rows."""
        self.written = RowsByNumber()
        self.matches = RowsByNumber()
        self.last_match = None
        self.lists = {}
        self.on_report = None

    def _is_untouched(self, rowid: int) -> bool:
        if rowid in self.written:
            raise affected_twice()
        return True

    def _note_row(self, name: str, number: int, *values: Any) -> None:
        rows = self.lists.setdefault(name, SpooledRows())
        assert isinstance(rows, SpooledRows), "only this function fills the list"
        if number == len(rows):  # SQLite may run the query that calls this a second time
            rows.add_all([values])

    def _report(self, *values: Any) -> None:
        if self.on_report is not None:
            self.on_report(*values)

    def _note_match(self, rowid: int, *values: Any) -> bool:
        self.matches[rowid] = values  # of several matches, SQLite's UPDATE also takes the last
        self.last_match = rowid
        return True
