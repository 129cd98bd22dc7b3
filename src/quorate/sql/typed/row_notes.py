"""The functions by which the steps of one write pass rows to each other. See `steps.py`."""

from typing import Any, Final

import apsw

from quorate.sqlcore import Values
from quorate.sqlvalues import sql_error

IS_UNTOUCHED: Final = "quorate_is_untouched"
"""Takes the rowid that an upsert is about to update. It fails if the statement has already written that row."""
NOTE_MATCH: Final = "quorate_note_match"
"""Takes a rowid, and the values of the rows of FROM or USING that were joined with it. It returns true."""
RESULT_NUMBERS: Final = "quorate_result_numbers"
"""Returns the numbers of the rows that RETURNING is computed for, as JSON."""
RESULT_VALUE: Final = "quorate_result_value"
"""Takes one of these numbers and a place in that row."""


class RowNotes:
    """Those of one engine. They are empty between statements."""

    def __init__(self, engine: apsw.Connection) -> None:
        # The rowid of each row that the statement itself has written → the one that it had before.
        self.written: dict[int, int] = {}
        self.matches: dict[int, Values] = {}
        self.results: list[Values] = []
        functions: dict[str, Any] = {
            IS_UNTOUCHED: self._is_untouched,
            NOTE_MATCH: self._note_match,
            RESULT_NUMBERS: lambda: str(list(range(len(self.results)))),
            RESULT_VALUE: lambda number, place: self.results[number][place],
        }
        for name, function in functions.items():
            engine.create_scalar_function(name, function, flags=apsw.SQLITE_DIRECTONLY)

    def note_written(self, update: apsw.PreUpdate) -> None:
        """Handle a row that is about to change."""
        if update.depth == 0:
            self.written[update.rowid_new] = update.rowid

    def clear(self) -> None:
        """Forget all rows."""
        self.written = {}
        self.matches = {}
        self.results = []

    def _is_untouched(self, rowid: int) -> bool:
        if rowid in self.written:
            raise sql_error(
                "21000",
                "ON CONFLICT DO UPDATE command cannot affect row a second time; remove the duplicates from its rows",
            )
        return True

    def _note_match(self, rowid: int, *values: Any) -> bool:
        self.matches[rowid] = values  # of several matches, SQLite's UPDATE also takes the last
        return True
