"""The rows of a long query, which are read when the application asks, or before its version is left."""

import contextlib
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Any, Final

import apsw

from quorate.sql.concurrent.limits import StatementClock
from quorate.sql.databases.file import DatabaseFile
from quorate.sql.dbapi.results import SeenResult
from quorate.sql.dbapi.rows import Spool

PART_COUNT: Final = 100


class PendingRows:
    """The rest of one result."""

    def __init__(self, cursor: apsw.Cursor, file: DatabaseFile, clock: StatementClock, seen: SeenResult | None) -> None:
        self._source: Iterator[Any] = cursor
        self._file, self._clock, self._seen = file, clock, seen
        # Only the time in SQLite counts, and not what the application does between rows.
        self._left_ns = clock.deadline_ns - clock.now()

    def rows(self, first: Iterable[Any]) -> Iterator[Any]:
        """Return all rows. The statement ends when they are dropped."""
        return chain(first, chain.from_iterable(iter(self._next_part, [])))

    def _next_part(self) -> list[Any]:
        clock = self._clock
        outer_ns, clock.deadline_ns = clock.deadline_ns, clock.now() + self._left_ns
        try:
            part = list(islice(self._source, PART_COUNT))
        except Exception as error:
            if self._seen is not None:
                self._seen.has_failed = True
            if isinstance(error, apsw.InterruptError):
                clock.check()
            if (failure := self._file.take_failure()) is not None:
                raise failure from failure.__cause__
            raise
        finally:
            self._left_ns, clock.deadline_ns = clock.deadline_ns - clock.now(), outer_ns
        if self._seen is not None:
            self._seen.add(part, len(part) < PART_COUNT)
        return part

    def read_ahead(self) -> None:
        """End the statement. An error is raised when the application reaches it."""
        cursor, spool = self._source, Spool()
        try:
            with contextlib.suppress(Exception):
                spool.fill(self.rows([]))
        finally:
            self._source, self._seen = spool, None
            if isinstance(cursor, apsw.Cursor):
                cursor.close(force=True)
