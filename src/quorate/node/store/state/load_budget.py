"""Limits what a command reads from disk in one piece, from format 5 on. Beyond that it runs in slices.

The cost of a command (`StoreCore.spend`) assumes that its values are in memory. Loading a small key takes a hundred
times as long as returning an element, and deleting a large value costs no more than deleting a small one. So loads have
a budget of their own. It never refuses a command: one that cannot run in slices continues in one piece.

All replicas must stop a write at the same point, although their caches differ. So a write pays for each key and page at
its first use, whether or not that is cached. Further uses are free, because their number depends on checkpoints and
observers. A query is not replicated, and pays only for what it really loads.
"""

from collections.abc import Callable
from typing import Final

from quorate.base.datatypes.streams import Stream
from quorate.base.datatypes.values import Entry, Hash, List, Set, SortedSet, Value, value_bytes

# Reading this many bytes, or decoding this many elements, takes about as long as finding a key. Part of the format.
BYTES_PER_LOAD: Final = 16_384
ELEMENTS_PER_LOAD: Final = 64
_COUNTED_KINDS: Final = (Hash, List, Set, SortedSet)


def load_count_of(entry: Entry[Value] | None) -> int:
    """Return as how many loads a key or page counts. It depends only on the content. Complexity: O(1)."""
    if entry is None:
        return 1
    value = entry.value
    if type(value) is bytes:
        return 1 + len(value) // BYTES_PER_LOAD
    if not isinstance(value, _COUNTED_KINDS):
        return 1 + value.size_bytes // BYTES_PER_LOAD if type(value) is Stream else 1
    element_count = len(value)
    if element_count == 1:  # with more elements, a collection of many bytes is in pages
        return 1 + (entry.size_bytes or value_bytes(value)) // BYTES_PER_LOAD
    return 1 + element_count // ELEMENTS_PER_LOAD


class LoadBudget:
    """The budget of one command. `on_spent` is called once, when it is exceeded, and may raise to stop the command."""

    __slots__ = ("_on_spent", "left_count", "paid")

    def __init__(self, count_max: int, on_spent: Callable[[], None]) -> None:
        self.left_count = count_max
        # The names of keys and pages. For speed, equal keys of several databases count as one.
        self.paid: set[bytes] = set()
        self._on_spent = on_spent

    def pay(self, name: bytes, load_count: int) -> None:
        """Count a use of a key or page. For a use that only counts once, the caller first looks at `paid`."""
        self.paid.add(name)
        self.left_count -= load_count
        if self.left_count < 0 <= self.left_count + load_count:
            self._on_spent()
