"""Whether both sides have the same rows, while one of them is written. Each server hashes its own.

Most tables are not written at a given moment. So small ones are first hashed without a lock: on the writer, and after
a drain on the follower. If the hashes differ, or the table is large, its writers wait until the stream has drained and
both sides have a snapshot. They do not wait for the hashes.
"""

import json
import math
import time
from collections.abc import Callable, Sequence
from typing import Final

from quorate.postgresql.imports import comparison
from quorate.postgresql.imports.comparison import Content
from quorate.postgresql.imports.copy import listed
from quorate.postgresql.moves.link import Link, batches, together
from quorate.postgresql.moves.side import Relation, Side
from quorate.postgresql.moves.stream import Stream
from quorate.postgresql.moves.table_locks import CONFLICTS, PATIENCE_S, TableLock
from quorate.postgresql.session import SqlFailed

_SMALL_BYTES_MAX: Final = 8 << 20
_TABLES_PER_STATEMENT: Final = 100
# The longest time for which the writers of one table wait for the stream.
_DRAIN_S: Final = 1.0
# Between two attempts at a busy table, each of which delays its writers.
_PAUSE_S_MIN: Final = 0.5
_PAUSE_S_MAX: Final = 10.0
_PROGRESS_S: Final = 5.0
_SNAPSHOT: Final = ("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY", "SELECT")


class RowComparison:
    """One pass over all tables of a stream."""

    def __init__(self, stream: Stream, report: Callable[[str], None]) -> None:
        self._stream, self._report = stream, report
        self._writer, self._follower = stream.publisher, stream.subscriber
        self._queries: dict[Side, dict[Relation, str]] = {}
        self._sizes: dict[Relation, int] = {}
        self._began_s = self._reported_s = time.monotonic()
        # What is equal, and what differs.
        self.table_count = 0
        self.differing: list[str] = []
        # The generated columns that have other values.
        self.generated: list[str] = []

    def run(self) -> None:
        """Fill in the results."""
        scope, tables = self._writer.record.scope, self._writer.streamed_tables()
        listing = comparison.listing_of(scope.excluded_schemas, scope.excluded_extensions)
        for side in (self._follower, self._writer):
            rows = side.link.rows(listing)
            self._queries[side] = {Relation(schema, name): query for schema, name, _size_bytes, query in rows}
            self._sizes = {Relation(schema, name): size_bytes for schema, name, size_bytes, _query in rows}
        doubtful = [table for table in tables if self._sizes[table] > _SMALL_BYTES_MAX]
        for batch in batches([t for t in tables if self._sizes[t] <= _SMALL_BYTES_MAX], _TABLES_PER_STATEMENT):
            expected = self._contents(self._writer, batch)
            self._stream.catch_up(self._report)
            for table, of_writer, of_follower in zip(
                batch, expected, self._contents(self._follower, batch), strict=True
            ):
                if of_writer == of_follower:
                    self._note_equal(len(tables))
                else:
                    doubtful.append(table)
        with Link(self._writer.link.clients, self._writer.link.place) as locker:
            locker.run("SET idle_in_transaction_session_timeout = '3s'")  # in case this process freezes
            self._compare_with_locks(locker, doubtful, len(tables))

    def _compare_with_locks(self, locker: Link, tables: list[Relation], total_count: int) -> None:
        """Busy tables come last. Giving up discards all work so far, so the wait for them may be as long as that."""
        compared_s, writer = time.monotonic(), self._writer
        locks = {table: TableLock(writer.link, [table.sql], writer.pause_s_max) for table in tables}
        while tables:
            busy = []
            for table in tables:
                if locks[table].is_worth_trying() and self._maybe_take_snapshots(locker, table, locks[table]):
                    self._compare_snapshots(table, total_count)
                    compared_s = time.monotonic()
                else:
                    busy.append(table)
            if tables := busy:
                names, waited_s = listed([str(table) for table in busy]), time.monotonic() - compared_s
                if waited_s > max(PATIENCE_S, compared_s - self._began_s):
                    raise locks[busy[0]].refusal(names, waited_s)
                self._maybe_report(f"  waiting for the transactions that have locked {names}")
                time.sleep(min(max(_PAUSE_S_MIN, waited_s / 10), _PAUSE_S_MAX))

    def _contents(self, side: Side, tables: Sequence[Relation]) -> list[Content]:
        """One transaction hashes them all, so it holds a lock on each."""
        lines = side.owner.run(*(self._queries[side][table] for table in tables), timeout_s=math.inf).split("\n")
        return [Content(*values) for _name, *values in map(json.loads, lines)]

    def _maybe_take_snapshots(self, locker: Link, table: Relation, lock: TableLock) -> bool:
        self._stream.catch_up(self._report)
        try:
            locker.run("BEGIN", *lock.statements(), f"LOCK ONLY {table.sql} IN SHARE MODE")
            if not self._stream.has_drained(_DRAIN_S):
                return False
            for side in (self._writer, self._follower):
                side.owner.run(*_SNAPSHOT)
        except SqlFailed as cause:
            if cause.state not in CONFLICTS:
                raise
            lock.note_failure()
            return False
        finally:
            locker.run("ROLLBACK")  # it fails if the lock was lost
        return True

    def _compare_snapshots(self, table: Relation, total_count: int) -> None:
        [of_writer], [of_follower] = together(
            lambda: self._contents(self._writer, [table]), lambda: self._contents(self._follower, [table])
        )
        for side in (self._writer, self._follower):
            side.owner.run("COMMIT")
        if of_writer.description != of_follower.description:
            self.differing.append(
                f"{table} has {of_writer.description} in {self._writer.title}, "
                f"and {of_follower.description} in {self._follower.title}"
            )
        elif of_writer.digest != of_follower.digest:
            self.differing.append(f"{table} has other values on each side")
        else:
            self.generated += [
                name for name, value in of_writer.generated.items() if of_follower.generated[name] != value
            ]
            self._note_equal(total_count)

    def _note_equal(self, total_count: int) -> None:
        self.table_count += 1
        self._maybe_report(f"  {self.table_count:,} of {total_count:,} tables")

    def _maybe_report(self, line: str) -> None:
        if time.monotonic() - self._reported_s > _PROGRESS_S:
            self._reported_s = time.monotonic()
            self._report(line)
