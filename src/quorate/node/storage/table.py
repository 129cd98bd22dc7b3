"""Table: an ordered map whose recent changes are in memory, over a base. All ranges of a keyspace share one."""

from collections.abc import Iterable, Iterator
from itertools import chain, islice

from sortedcontainers import SortedDict

from quorate.node.storage.base import Base

Pair = tuple[bytes, bytes]


class Table:
    """An ordered map from bytes to bytes; durable up to its last checkpoint."""

    def __init__(self, base: Base) -> None:
        self.base = base
        # Changes since the last checkpoint began, and those that it is writing. None removes a key.
        self._fresh: SortedDict[bytes, bytes | None] = SortedDict()
        self._frozen: SortedDict[bytes, bytes | None] = SortedDict()
        self._fresh_bytes = self._frozen_bytes = 0

    @property
    def change_count(self) -> int:
        """The number of keys that the next checkpoint writes."""
        return len(self._fresh)

    @property
    def backlog(self) -> tuple[int, int]:
        """The number of changed keys in memory, also those that a checkpoint is writing, and the bytes put for them."""
        return len(self._fresh) + len(self._frozen), self._fresh_bytes + self._frozen_bytes

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key."""
        layer = self._fresh if key in self._fresh else self._frozen
        return layer[key] if key in layer else self.base.get(key)

    def put(self, key: bytes, value: bytes | None) -> None:
        """Set a key, or remove it."""
        self._fresh[key] = value
        self._fresh_bytes += len(key) + len(value or b"")

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Pair]:
        """Yield the pairs of a span in order, or in reverse. The table must not change meanwhile."""
        pairs = self.base.scan(start, end, reverse=reverse)
        for layer in (self._frozen, self._fresh):
            if layer:
                pairs = _overlay(pairs, _changes(layer, start, end, reverse=reverse), reverse=reverse)
        return pairs

    def view(self, start: bytes, end: bytes) -> Iterator[Pair]:
        """Like `scan`, but later changes are allowed and not seen. Complexity: O(changes in the span) at once."""
        stored = self.base.scan(start, end)
        pairs: Iterator[Pair] = chain(list(islice(stored, 1)), stored)  # the first step fixes the view of the base
        for layer in (self._frozen, self._fresh):
            pairs = _overlay(pairs, list(_changes(layer, start, end)))
        return pairs

    def erase(self, start: bytes, end: bytes, count_max: int | None = None) -> bytes | None:
        """Remove the first keys of a span; return where to continue, or None if it is empty now."""
        keys = [key for key, _value in islice(self.scan(start, end), count_max)]
        for key in keys:
            self.put(key, None)
        return keys[-1] if len(keys) == count_max else None

    async def checkpoint(self, meta: bytes) -> None:
        """Make all changes before the call durable. One at a time; if it fails, the next one writes them."""
        self._frozen, self._fresh = self._fresh, SortedDict()
        self._frozen_bytes, self._fresh_bytes = self._fresh_bytes, 0
        try:
            await self.base.checkpoint(self._frozen, meta)
        except Exception:
            self._frozen.update(self._fresh)
            self._fresh = self._frozen
            self._fresh_bytes += self._frozen_bytes
            raise
        finally:
            self._frozen, self._frozen_bytes = SortedDict(), 0


def _changes(
    layer: "SortedDict[bytes, bytes | None]", start: bytes, end: bytes, *, reverse: bool = False
) -> Iterator[tuple[bytes, bytes | None]]:
    return ((key, layer[key]) for key in layer.irange(start, end, inclusive=(True, False), reverse=reverse))


def _overlay(
    pairs: Iterator[Pair], changes: Iterable[tuple[bytes, bytes | None]], *, reverse: bool = False
) -> Iterator[Pair]:
    """Yield sorted pairs with sorted changes applied."""
    pair = next(pairs, None)
    for key, value in changes:
        while pair is not None and (pair[0] >= key if reverse else pair[0] <= key):
            if pair[0] != key:
                yield pair
            pair = next(pairs, None)
        if value is not None:
            yield key, value
    if pair is not None:
        yield pair
        yield from pairs
