"""Estimates of the heap that values take in CPython, which is several times their stored size.

They decide only when values leave the cache and when checkpoints begin, so replicas need not agree on them.
"""

from typing import Any, Final

from quorate.base.datatypes.pages.head import Head
from quorate.base.datatypes.pages.page import PackedLeaf, Page
from quorate.base.datatypes.streams import Stream
from quorate.base.datatypes.values import Entry, Hash, List, Set, SortedSet, Value, value_bytes

CLEAN_KEY_BYTES: Final = 520
"""A cached key without the bytes of key and value: its cells in the table and in the cache, and its entry."""
CHANGED_KEY_BYTES: Final = 700
"""The same for a changed key, with its cells in the lists of a checkpoint."""
COLLECTION_BYTES_MAX: Final = 16 << 20
"""A larger collection counts as this much. Otherwise each command would read it, and start a checkpoint."""

# Type → bytes of an empty collection, and bytes of each element in addition to its strings.
OVERHEADS: Final[dict[type[object], tuple[int, int]]] = {
    Hash: (200, 125),
    List: (650, 50),
    Set: (350, 120),
    SortedSet: (1_000, 190),
    Page: (400, 95),
}
_TREE_BYTES: Final = 600
# A changed page is counted once, and may fill up afterwards.
_CHANGED_PAGE_BYTES_MIN: Final = 12 << 10
_GROUP_BYTES: Final = 2_500
_PENDING_BYTES: Final = 350


def _overhead_bytes(value: Any) -> int:
    if type(value) is Stream:
        groups = value.groups.values()
        return sum(_GROUP_BYTES * (1 + len(one.consumers)) + _PENDING_BYTES * len(one.owners) for one in groups) + 1_000
    if isinstance(value, Head):
        return _TREE_BYTES * (1 + len(value.trees()))
    empty_bytes, element_bytes = OVERHEADS[type(value)]
    return empty_bytes + element_bytes * len(value)


def decoded_bytes(value: Value, stored_bytes: int) -> int:
    """Return the heap of a value, given the length of its encoding."""
    if type(value) is bytes or type(value) is PackedLeaf:
        return stored_bytes
    return min(stored_bytes + _overhead_bytes(value), COLLECTION_BYTES_MAX)


def changed_collection_bytes(entry: Entry[Value], last_bytes: int) -> int:
    """Return the heap of a changed collection and of its encoding, given the last result since the freeze, or 0.

    Complexity: O(1), but O(elements) for the first change if the entry does not know its size.
    """
    value, size_bytes = entry.value, entry.size_bytes
    if type(value) is Stream:
        # Counting the groups for every new entry would be too slow.
        overhead_bytes = 0 if last_bytes else _overhead_bytes(value)
        return min(max(last_bytes, CHANGED_KEY_BYTES + 2 * value.size_bytes + overhead_bytes), COLLECTION_BYTES_MAX)
    if type(value) is PackedLeaf:
        return CHANGED_KEY_BYTES + len(value.data)
    if size_bytes is None:
        if last_bytes:
            return last_bytes
        if type(value) is Page:
            patch_bytes = sum(map(len, value.values)) if value.height == 1 else 0
            return max(2 * (value.own_bytes + patch_bytes) + _overhead_bytes(value), _CHANGED_PAGE_BYTES_MIN)
        if isinstance(value, Head):
            return CHANGED_KEY_BYTES + _overhead_bytes(value)
        size_bytes = value_bytes(value)
    elif isinstance(value, Head):
        size_bytes = 0
    size_bytes = CHANGED_KEY_BYTES + 2 * size_bytes + _overhead_bytes(value)
    return min(COLLECTION_BYTES_MAX, size_bytes)
