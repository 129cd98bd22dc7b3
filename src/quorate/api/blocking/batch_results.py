"""The results of `map_reduce` in a keyspace. They are too large for one commit, so one key publishes them.

    NAME                    the prefix of the last complete run
    NAME#run                the number of the only run that may write
    NAME#run:NUMBER:KEY     one result

Every commit of a task compares `NAME#run`, and each start and end of a run increases it. So a task that Dask has given
up, but that is still running, changes nothing after its run has ended. A run with a lower number can never be
published again, which makes it safe to delete its rows while other runs start and end.
"""

import contextlib
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any, Final, NamedTuple

from quorate.client import Value, encode_value
from quorate.kernel.errors import Fenced, OperationError, UsageError

# One commit. It leaves room for the entries of global indexes.
_ROW_COUNT_MAX: Final = 500
_BYTES_MAX: Final = 1 << 20


class BatchRun(NamedTuple):
    """One run of a job. Its methods take the `SyncRangeKeyspace` of the calling process."""

    name: bytes
    number: int

    @property
    def prefix(self) -> bytes:
        """The prefix of its results."""
        return b"%b#run:%012d:" % self

    @property
    def _fence(self) -> bytes:
        return self.name + b"#run"

    def write(self, keyspace: Any, results: Iterable[tuple[bytes, Value]]) -> int:
        """Store results, and return their number. Raise Fenced if the run has ended."""

        def put(rows: list[tuple[bytes, bytes]], tx: Any) -> None:
            self._require_current(tx)
            for key, value in rows:
                tx.put(self.prefix + key, value)

        written_count = 0
        for rows in _commits_of(results):
            keyspace.run(partial(put, rows), isolation="serializable")
            written_count += len(rows)
        return written_count

    def _require_current(self, tx: Any) -> None:
        if tx.get(self._fence, int) != self.number:
            raise Fenced(f"run {self.number} of the job {self.name!r} has ended, or a later run has replaced it")

    def _begin(self, tx: Any) -> "BatchRun":
        published, last = tx.get_many([self.name, self._fence])
        if published is not None and not published.startswith(self._fence + b":"):
            raise UsageError(f"the key {self.name!r} holds other data than results of map_reduce; choose another name")
        tx.put(self._fence, number := int(last or 0) + 1)
        return BatchRun(self.name, number)

    def _publish(self, tx: Any) -> None:
        self._require_current(tx)
        tx.put(self.name, self.prefix)
        tx.put(self._fence, self.number + 1)

    def _end(self, tx: Any) -> None:
        if tx.get(self._fence, int) == self.number:
            tx.put(self._fence, self.number + 1)

    def _delete_ended(self, keyspace: Any) -> None:
        """Delete the rows of all runs that have ended, except the published one."""
        published, current = keyspace.get_many([self.name, self._fence])
        first, last = (BatchRun(self.name, number).prefix for number in (0, int(current)))
        spans = [(first, published), (published[:-1] + b";", last)] if published else [(first, last)]
        for start, end in spans:
            # Each page has a new snapshot, because deleting a large run can take longer than `history_s`.
            while keys := [key for key, _value in next(filter(None, keyspace.pages(start=start, end=end)), [])]:
                del keys[_ROW_COUNT_MAX:]
                keyspace.run(partial(_delete, keys))
                start = keys[-1]  # noqa: PLW2901


@contextlib.contextmanager
def publishing(keyspace: Any, name: bytes) -> Iterator[BatchRun]:
    """Begin a run, which replaces any run in progress. Publish its results unless the block raises an error."""
    run: BatchRun = keyspace.run(BatchRun(name, 0)._begin, isolation="serializable")
    try:
        yield run
        keyspace.run(run._publish, isolation="serializable")
    finally:
        with contextlib.suppress(OperationError):  # the next run deletes what remains
            keyspace.run(run._end, isolation="serializable")
            run._delete_ended(keyspace)


def _delete(keys: list[bytes], tx: Any) -> None:
    for key in keys:
        tx.delete(key)


def _commits_of(results: Iterable[tuple[bytes, Value]]) -> Iterator[list[tuple[bytes, bytes]]]:
    rows: list[tuple[bytes, bytes]] = []
    total_bytes = 0
    for key, value in results:
        data = encode_value(value)
        if rows and (len(rows) == _ROW_COUNT_MAX or total_bytes + len(data) > _BYTES_MAX):
            yield rows
            rows, total_bytes = [], 0
        rows.append((key, data))
        total_bytes += len(data)
    if rows:
        yield rows
