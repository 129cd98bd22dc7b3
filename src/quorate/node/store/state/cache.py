"""Tracks clean values: those that equal the last checkpoint and can be evicted from memory.

When the cache is full or has 30,000 keys, a string enters it only at its second use.
"""

from collections import OrderedDict
from typing import TYPE_CHECKING, Final

from quorate.base.datatypes.untracked import untrack
from quorate.node.store.state.footprint import CLEAN_KEY_BYTES
from quorate.node.store.state.open_leaves import CACHE_BYTES_PER_LEAF, OpenLeaves

if TYPE_CHECKING:
    from quorate.node.store.state.space import Space

# Keys pass through the tables, which are therefore rebuilt again and again. That stops the node for up to 40 ms per
# 100,000 keys. Only short values reach these numbers, and reading one of them from disk is cheap.
_KEY_COUNT_MAX: Final = 80_000
_WRITTEN_KEY_COUNT_MAX: Final = 30_000


class Cache:
    """Clean values in the order in which they became clean; the oldest are evicted first."""

    def __init__(self, spaces: "list[Space]", leaves: OpenLeaves, bytes_max: int) -> None:
        self._spaces = {space.db: space for space in spaces}
        self._leaves = leaves
        self._slices = spaces[0].slices
        self.bytes_max = bytes_max
        # An OrderedDict, because finding the first key of a plain dict is slow after many deletions at the front.
        self._sizes: OrderedDict[bytes, int] = OrderedDict()
        untrack(self._sizes)
        # Approximate memory use of the clean values.
        self.clean_bytes = 0

    def note_clean(self, db: int, key: bytes, size_bytes: int) -> None:
        """Record that a value in the table equals the stored one; the size is that of `decoded_bytes`."""
        cell = self._spaces[db].prefix + key
        size_bytes += 2 * len(key) + CLEAN_KEY_BYTES
        self.clean_bytes += size_bytes - self._sizes.pop(cell, 0)
        self._sizes[cell] = size_bytes

    def admits(self, db: int, key: bytes, size_bytes: int) -> bool:
        """Return whether to keep a string that was just stored. Keys that were only written displace no others."""
        has_room = self.clean_bytes + size_bytes + 2 * len(key) + CLEAN_KEY_BYTES <= self.bytes_max
        has_room = has_room and len(self._sizes) < _WRITTEN_KEY_COUNT_MAX
        return has_room or self._spaces[db].prefix + key in self._sizes

    def trim(self) -> None:
        """Evict the clean values above the limits, and pack leaves. Only a long command may be running.

        Complexity: O(1) amortised over `note_clean`.
        """
        if self._slices.is_active:
            return
        if self._leaves.names:
            self._leaves.trim(self.bytes_max // CACHE_BYTES_PER_LEAF)
        while self.clean_bytes > self.bytes_max or len(self._sizes) > _KEY_COUNT_MAX:
            cell, size_bytes = self._sizes.popitem(last=False)
            self.clean_bytes -= size_bytes
            space, key = self._spaces[cell[0]], cell[1:]
            if key not in space.dirty and not space.is_frozen(key):
                space.table.pop(key, None)
                if space.db == space.store.pages.db:
                    self._leaves.names.pop(key, None)
