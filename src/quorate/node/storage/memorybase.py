"""A base in memory without durability, for tests, examples and backups; `DiskBase` adds an image on disk."""

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain

from sortedcontainers import SortedDict

from quorate.node.storage.base import Changes, Erasure, Usage, erased_pairs, pairs_of
from quorate.node.storage.chunks import ChunkReader, chunks_of

# Changes applied before yielding to the event loop.
SLICE_COUNT = 2_000


class _Snapshot:
    """The state of a base at one checkpoint."""

    def __init__(self, meta: bytes | None, pairs: "SortedDict[bytes, bytes]") -> None:
        self.meta = meta
        self._pairs = pairs

    def chunks(self, chunk_bytes: int) -> Iterator[bytes]:
        return chunks_of(self.meta, self._pairs.items(), chunk_bytes)

    def get(self, key: bytes) -> bytes | None:
        value: bytes | None = self._pairs.get(key)
        return value

    def scan(self, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        return ((key, self._pairs[key]) for key in self._pairs.irange(start, end, inclusive=(True, False)))

    def close(self) -> None:
        pass


class _Restorer:
    """Collects a snapshot in memory."""

    def __init__(self, base: "MemoryBase") -> None:
        self._base = base
        self._reader = ChunkReader("snapshot")
        self._pairs: list[tuple[bytes, bytes]] = []

    def write(self, chunk: bytes) -> None:
        self._pairs += self._reader.feed(chunk)

    async def drain(self) -> None:
        pass

    async def finish(self) -> None:
        self._reader.require_complete()
        async with self._base._lock:
            await self._base._write(self._reader.meta, SortedDict(self._pairs))

    def abort(self) -> None:
        self._pairs = []


class MemoryBase:
    """An ordered map in memory; see `Base`."""

    meta: bytes | None

    def __init__(self, meta: bytes | None = None, pairs: Iterable[tuple[bytes, bytes]] = ()) -> None:
        """Create a base that holds the state of a checkpoint."""
        self._lock = asyncio.Lock()
        # The metadata that the last checkpoint stored with the data; None before the first checkpoint.
        self.meta = meta
        # Never changed in place, because snapshots and scans keep a reference.
        self._pairs: SortedDict[bytes, bytes] = SortedDict(pairs)

    @property
    def usage(self) -> Usage:
        """How much disk space the base uses."""
        return Usage(0, 0)

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key as of the last checkpoint."""
        value: bytes | None = self._pairs.get(key)
        return value

    def scan(self, start: bytes, end: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs with start <= key < end, ordered by key."""
        pairs = self._pairs
        if end is None or start < end:
            for key in pairs.irange(start, end, inclusive=(True, False), reverse=reverse):
                yield key, pairs[key]

    def scan_keys(self, start: bytes, end: bytes | None) -> Iterator[bytes]:
        """Yield the keys with start <= key < end, in order."""
        return (key for key, _ in self.scan(start, end))

    def count(self) -> int:
        """Return the number of keys."""
        return len(self._pairs)

    async def checkpoint(self, changes: Changes, meta: bytes, erasures: Sequence[Erasure] = ()) -> None:
        """Apply erasures, changes and metadata atomically.

        Complexity: O(state), not O(changes).
        """
        async with self._lock:
            pairs: dict[bytes, bytes] = dict(self._pairs)
            for place, (key, value) in enumerate(chain(erased_pairs(self, erasures), pairs_of(changes)), 1):
                if value is None:
                    pairs.pop(key, None)
                else:
                    pairs[key] = value
                if place % SLICE_COUNT == 0:
                    await asyncio.sleep(0)
            await self._write(meta, SortedDict(pairs))

    async def _write(self, meta: bytes | None, pairs: "SortedDict[bytes, bytes]") -> None:
        """Replace the whole state."""
        self.meta, self._pairs = meta, pairs

    def snapshot(self) -> _Snapshot:
        """Return a view of the last checkpoint."""
        return _Snapshot(self.meta, self._pairs)

    def restore(self) -> _Restorer:
        """Start to replace the whole state."""
        return _Restorer(self)

    def close(self) -> None:
        """Do nothing: the base holds no resources."""
