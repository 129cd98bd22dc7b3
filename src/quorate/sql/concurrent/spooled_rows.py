"""Collections for what a statement has to remember of each row. Like those of `spooled.py`, they overflow to disk."""

from collections.abc import Callable, Hashable, Iterable, Iterator
from itertools import chain, islice
from typing import Any, Final, Generic, TypeAlias, TypeVar

import apsw
import msgspec

from quorate.sql.concurrent import spooled
from quorate.sql.concurrent.spooled import SpooledList
from quorate.sqlbase.core import Values, messages, temporary_failure

T = TypeVar("T", bound=Hashable)
_Entry: TypeAlias = tuple[int, Values | None, Values | None]

FEW_COUNT: Final = 100
# About the memory for the objects of a row, without their content.
_ROW_BYTES: Final = 300
_ROWS: Final = msgspec.msgpack.Decoder(list[Values])
_ROW: Final = msgspec.msgpack.Decoder(Values)
_ENTRIES: Final = msgspec.msgpack.Decoder(list[_Entry])


class SpooledRows(SpooledList[Values]):
    """Rows of SQLite's values."""

    def __init__(self, rows: Iterable[Values] = ()) -> None:
        super().__init__(_ROWS)
        self.add_all(rows)

    def add_all(self, rows: Iterable[Values]) -> None:
        """Add some rows."""
        for row in rows:
            self.append(row, _ROW_BYTES + len(messages.encode(row)))


CollectedRows: TypeAlias = list[Any] | SpooledRows


def collected(rows: Iterable[Values]) -> CollectedRows:
    """Read rows to their end. A few stay in a plain list, which is faster."""
    rest = iter(rows)
    first = list(islice(rest, FEW_COUNT))
    if len(first) < FEW_COUNT:
        return first
    return SpooledRows(chain(first, rest))


def joined(earlier: CollectedRows, rows: CollectedRows) -> CollectedRows:
    """Return the results of two items of a batch as one. It may change the first."""
    if not earlier:
        return rows
    if isinstance(earlier, SpooledRows):
        earlier.add_all(rows)
    else:
        earlier.extend(rows)
    return earlier


class SpooledBytes:
    """A mapping from integers or bytes to bytes."""

    def __init__(self) -> None:
        self._latest: dict[int | bytes, bytes] = {}
        self._latest_bytes = 0
        # A private database in a temporary file.
        self._earlier: apsw.Connection | None = None

    def put(self, key: int | bytes, data: bytes) -> None:
        """Add or replace an entry."""
        if self._latest_bytes > spooled.MEMORY_BYTES_MAX:
            self._store_latest()
        self._latest[key] = data
        self._latest_bytes += spooled.KEY_BYTES + len(data)
        if isinstance(key, bytes):
            self._latest_bytes += len(key)

    def find(self, key: int | bytes) -> bytes | None:
        """Return the value of a key, if it has one."""
        data = self._latest.get(key)
        if data is None and self._earlier is not None:
            data = self._earlier.execute("SELECT data FROM stored WHERE key = ?", (key,)).get
        return data

    def _store_latest(self) -> None:
        if self._earlier is None:
            self._earlier = apsw.Connection("")
            self._earlier.execute("BEGIN; CREATE TABLE stored (key PRIMARY KEY, data) WITHOUT ROWID")
        try:
            self._earlier.executemany("REPLACE INTO stored VALUES (?, ?)", self._latest.items())
        except (apsw.FullError, apsw.IOError) as cause:
            raise temporary_failure(cause) from cause
        self._latest = {}
        self._latest_bytes = 0


class RowsByNumber(SpooledBytes):
    """A mapping from integers, such as rowids, to rows."""

    def __setitem__(self, number: int, row: Values) -> None:
        self.put(number, messages.encode(row))

    def __getitem__(self, number: int) -> Values:
        if (data := self.find(number)) is None:
            raise KeyError(number)
        return _ROW.decode(data)

    def __contains__(self, number: int) -> bool:
        return self.find(number) is not None


class RowidSet(SpooledBytes):
    """A set of integers. An iteration may yield one twice."""

    def add(self, rowid: int) -> None:
        """Add one."""
        self.put(rowid, b"")

    def __iter__(self) -> Iterator[int]:
        yield from map(int, self._latest)
        if self._earlier is not None:
            yield from (rowid for (rowid,) in self._earlier.execute("SELECT key FROM stored"))


class TaggedRows(SpooledList[_Entry], Generic[T]):
    """Pairs of an old and a new row, each with a tag. The tags stay in memory, so there must be few different ones."""

    def __init__(self) -> None:
        super().__init__(_ENTRIES)
        self._tags: list[T] = []
        self._numbers: dict[T, int] = {}

    def add(self, tag: T, old: Values | None = None, new: Values | None = None) -> None:
        """Add a pair."""
        number = self._numbers.setdefault(tag, len(self._tags))
        if number == len(self._tags):
            self._tags.append(tag)
        entry = (number, old, new)
        self.append(entry, 2 * _ROW_BYTES + len(messages.encode(entry)))

    def at(self, position: int) -> tuple[T, Values | None, Values | None]:
        """Return what `add` was given."""
        number, old, new = self[position]
        return self._tags[number], old, new


class CallQueue:
    """Calls that wait for the last row of a statement. Each may add further ones."""

    def __init__(self) -> None:
        self._calls: TaggedRows[tuple[Callable[..., object], Hashable, int]] = TaggedRows()
        self._done_count = 0

    def __len__(self) -> int:
        return len(self._calls) - self._done_count

    def add(self, function: Callable[..., object], subject: Hashable, *rows: Values | None) -> None:
        """Add a call with a subject, such as a trigger or a foreign key, and with up to two rows."""
        self._calls.add((function, subject, len(rows)), *rows)

    def run_next(self) -> None:
        """Make the oldest call."""
        (function, subject, row_count), *rows = self._calls.at(self._done_count)
        self._done_count += 1
        if not self:  # the tags refer to the owner of the queue, which must not have to wait for the garbage collector
            self._calls = TaggedRows()
            self._done_count = 0
        function(subject, *rows[:row_count])
