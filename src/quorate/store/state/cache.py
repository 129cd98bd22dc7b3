"""Tracks clean values: those that equal the last checkpoint and can be evicted from memory."""

from collections import OrderedDict
from typing import TYPE_CHECKING

from quorate.store.state.footprint import CLEAN_KEY_BYTES

if TYPE_CHECKING:
    from quorate.store.state.space import Space


class Cache:
    """Clean values in the order in which they became clean; the oldest are evicted first."""

    def __init__(self, spaces: "list[Space]", bytes_max: int) -> None:
        self._spaces = {space.db: space for space in spaces}
        self.bytes_max = bytes_max
        # An OrderedDict, because finding the first key of a plain dict is slow after many deletions at the front.
        self._sizes: OrderedDict[tuple[int, bytes], int] = OrderedDict()
        # Approximate memory use of the clean values.
        self.clean_bytes = 0

    def note_clean(self, db: int, key: bytes, size_bytes: int) -> None:
        """Record that a value in the table equals the stored one; the size is that of `decoded_bytes`."""
        cell = (db, key)
        self.clean_bytes -= self._sizes.pop(cell, 0)
        self._sizes[cell] = size_bytes + len(key) + CLEAN_KEY_BYTES
        self.clean_bytes += self._sizes[cell]

    def admits(self, db: int, key: bytes, size_bytes: int) -> bool:
        """Return whether to keep a string that was just stored. Keys that were only written displace no others."""
        return self.clean_bytes + size_bytes + len(key) + CLEAN_KEY_BYTES <= self.bytes_max or (db, key) in self._sizes

    def trim(self) -> None:
        """Evict clean values until the rest is within the limit.

        Complexity: O(1) amortised over `note_clean`.
        """
        while self.clean_bytes > self.bytes_max:
            (db, key), size_bytes = self._sizes.popitem(last=False)
            self.clean_bytes -= size_bytes
            space = self._spaces[db]
            if key not in space.dirty and not space.is_frozen(key):
                space.table.pop(key, None)
