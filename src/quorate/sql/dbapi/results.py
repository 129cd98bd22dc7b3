"""Remembers what queries have returned to the application, so that a repetition can be compared with it."""

import hashlib
import marshal
import time
from collections.abc import Iterable
from contextlib import closing
from itertools import islice
from typing import Any, Final, NamedTuple

import apsw

# Later versions of marshal encode equal values differently, depending on how often they are referenced.
MARSHAL_VERSION: Final = 2


class Outcome(NamedTuple):
    """What a statement has returned, if something other than the cursor has run it."""

    rows: Iterable[Any]
    # None if SQLite has to be asked.
    columns: tuple[tuple[str, str | None], ...] | None
    changed_count: int = -1


class SeenResult:
    """A query, and a hash of the rows that were fetched from it."""

    __slots__ = (
        "_began_s",
        "_digest",
        "_is_complete",
        "_parameters",
        "_row_count",
        "_text",
        "has_failed",
        "is_needed",
        "took_s",
    )

    def __init__(self, text: str, parameters: Any) -> None:
        self._text, self._parameters = text, parameters
        self._digest = hashlib.blake2b()
        self._row_count = 0
        self._is_complete = False
        self.has_failed = False
        # The time until its last row was fetched.
        self._began_s, self.took_s = time.monotonic(), 0.0
        # False once it will not be compared.
        self.is_needed = True

    def add(self, rows: Iterable[Any], is_complete: bool) -> None:  # noqa: FBT001
        """Note the next rows, and whether the result ends with them."""
        if self.is_needed:
            for row in rows:
                self._digest.update(marshal.dumps(row, MARSHAL_VERSION))
                self._row_count += 1
            self._is_complete, self.took_s = is_complete, time.monotonic() - self._began_s

    def is_repeated_by(self, engine: apsw.Connection) -> bool:
        """Run the query again, as far as it was fetched, and return whether it gives the same rows."""
        if self.has_failed:
            return False
        again = SeenResult(self._text, self._parameters)
        try:
            with closing(engine.cursor()) as cursor:
                rows = cursor.execute(self._text, self._parameters)
                again.add(islice(rows, self._row_count + self._is_complete), is_complete=True)
        except apsw.IOError, apsw.InterruptError:
            raise
        except Exception:  # noqa: BLE001  (also those of the user's functions)
            return False
        return again._digest.digest() == self._digest.digest()
