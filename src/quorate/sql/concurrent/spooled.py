"""Lists that keep only their last items in memory, so that the size of a transaction is limited by the disk."""

import os
import tempfile
import threading
import weakref
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager
from functools import cached_property
from itertools import chain, islice
from operator import attrgetter, eq
from typing import IO, Final, Generic, NamedTuple, Self, TypeVar

import msgspec

from quorate.sqlbase.core import ROW_LOGS, RowChange, messages, temporary_failure

T = TypeVar("T")

MEMORY_BYTES_MAX: Final = 4 << 20
"""Of one list."""
KEY_BYTES: Final = 100
"""About the memory for the key of a lock."""
# About the memory for the objects of a changed row, without their content.
_CHANGE_BYTES: Final = 600


class Extent(NamedTuple):
    """A part of a `ScratchFile`."""

    offset: int
    size_bytes: int


class ScratchFile:
    """A file without a name, which is created when needed. Other threads may read it."""

    _opened: tuple[IO[bytes], AbstractContextManager[object]] | None = None

    def write(self, data: bytes) -> Extent:
        """Add some bytes."""
        try:
            if self._opened is None:
                self._opened = (tempfile.TemporaryFile(prefix="quorate-sql-", buffering=0), threading.Lock())  # noqa: SIM115
                weakref.finalize(self, self._opened[0].close).atexit = False
            file, lock = self._opened
            with lock:
                extent = Extent(file.seek(0, os.SEEK_END), file.write(data))
        except OSError as cause:
            raise temporary_failure(cause) from cause
        if extent.size_bytes != len(data):
            raise temporary_failure(OSError("there is no space for a large transaction"))
        return extent

    def read(self, extent: Extent) -> bytes:
        """Return what `write` was given."""
        assert self._opened is not None, "it was written"
        file, lock = self._opened
        with lock:
            file.seek(extent.offset)
            return file.read(extent.size_bytes)


class _Chunk(NamedTuple):
    # The position of its first item.
    start: int
    extent: Extent


class SpooledList(Generic[T]):  # noqa: PLW1641  (as a list, it has no hash)
    """See the module. An item must not be changed once it is added."""

    # The chunk that `__getitem__` has read last.
    _loaded: tuple[Extent, list[T]] | None = None

    def __init__(self, decoder: msgspec.msgpack.Decoder[list[T]]) -> None:
        self._decoder = decoder
        self._chunks: list[_Chunk] = []
        self._stored_count = 0
        self._tail: list[T] = []
        self._tail_bytes = 0

    @cached_property
    def _file(self) -> ScratchFile:
        return ScratchFile()

    def __len__(self) -> int:
        return self._stored_count + len(self._tail)

    def __iter__(self) -> Iterator[T]:
        return self.between(0) if self._chunks else iter(self._tail)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, SpooledList) and len(self) == len(other) and all(map(eq, self, other))

    def __getitem__(self, position: int) -> T:
        """It is fast for a position beside the previous one."""
        if position >= self._stored_count:
            return self._tail[position - self._stored_count]
        chunk = self._chunks[bisect_right(self._chunks, position, key=attrgetter("start")) - 1]
        if self._loaded is None or self._loaded[0] != chunk.extent:
            self._loaded = (chunk.extent, self._load(chunk))
        return self._loaded[1][position - chunk.start]

    def between(self, start: int, end: int | None = None) -> Iterator[T]:
        """Return the items of a span."""
        if start >= self._stored_count:
            first = self._stored_count
            items: Iterable[T] = self._tail
        else:
            chunks = self._chunks[bisect_right(self._chunks, start, key=attrgetter("start")) - 1 :]
            first = chunks[0].start
            items = chain(chain.from_iterable(map(self._load, chunks)), self._tail)
        return islice(items, start - first, None if end is None else end - first)

    def encoded_parts(self) -> Iterator[bytes]:
        """Yield lists in MessagePack, which together have all items."""
        for chunk in self._chunks:
            yield self._file.read(chunk.extent)
        yield messages.encode(self._tail)

    def _load(self, chunk: _Chunk) -> list[T]:
        return self._decoder.decode(self._file.read(chunk.extent))

    def append(self, item: T, size_bytes: int) -> None:
        """Add an item that takes about this much memory."""
        if self._tail_bytes > MEMORY_BYTES_MAX:
            self._store_tail()
        self._tail.append(item)
        self._tail_bytes += size_bytes

    def extend(self, other: Self) -> None:
        """Add the items of another list. An error adds none."""
        if other._chunks or self._tail_bytes > MEMORY_BYTES_MAX:
            self._store_tail()
            self._chunks += [
                _Chunk(self._stored_count + start, self._file.write(other._file.read(extent)))
                for start, extent in other._chunks
            ]
            self._stored_count += other._stored_count
        self._tail += other._tail
        self._tail_bytes += other._tail_bytes

    def _store_tail(self) -> None:
        if self._tail:
            self._chunks.append(_Chunk(self._stored_count, self._file.write(messages.encode(self._tail))))
        self._stored_count += len(self._tail)
        self._tail = []
        self._tail_bytes = 0

    def cut(self, length: int) -> None:
        """Keep only the first items."""
        if length < self._stored_count:
            number = bisect_right(self._chunks, length, key=attrgetter("start")) - 1
            self._tail = self._load(self._chunks[number])
            self._tail_bytes = MEMORY_BYTES_MAX
            self._stored_count = self._chunks[number].start
            del self._chunks[number:]
        del self._tail[length - self._stored_count :]


class RowLog(SpooledList[RowChange]):
    """The changes of a statement or of a transaction."""

    def __init__(self, changes: Iterable[RowChange] = ()) -> None:
        super().__init__(ROW_LOGS)
        # Each table with the position of its first entry.
        self.tables: dict[str, int] = {}
        for change in changes:
            self.add(change)

    def add(self, change: RowChange) -> None:
        """Add an entry."""
        self.append(change, _CHANGE_BYTES + len(messages.encode(change)))
        if change.table not in self.tables:
            self.tables[change.table] = self._stored_count + len(self._tail) - 1

    def extend(self, other: Self) -> None:
        """See `SpooledList`."""
        length = self._stored_count + len(self._tail)
        super().extend(other)
        for table, position in other.tables.items():
            self.tables.setdefault(table, length + position)

    def cut(self, length: int) -> None:
        """See `SpooledList`."""
        super().cut(length)
        self.tables = {table: position for table, position in self.tables.items() if position < length}

    def encoded(self, count_max: int, bytes_max: int) -> bytes | None:
        """Return it as a message, unless it is too large."""
        if len(self) > count_max or (self._chunks and sum(one.extent.size_bytes for one in self._chunks) > bytes_max):
            return None
        rows = messages.encode(list(self) if self._chunks else self._tail)
        return rows if len(rows) <= bytes_max else None
