"""A Bloom filter of the keys of a state file, so that the lookup of a new key reads no page.

It lives only in memory. Its bits come from the keys that checkpoints write and from verified pages, so damage of the
file cannot make it hide a key.

Each lookup that reads pages in vain is counted. When they have cost more than a scan would, a new filter is begun, with
a size that fits the file. That one rule covers a restart, growth and removed keys. The new filter gets every key that
is written from then on, and each slice of a checkpoint continues a scan of the others. So the work follows the change,
and a node that gets few new keys never scans.
"""

import weakref
from collections.abc import Iterable
from typing import Final

from quorate.node.storage.lmdbpages import PageTree

# A key sets two bits of one byte. With a byte for each key, one new key in fourteen is taken for a stored one.
_BITS: Final = tuple(1 << first | 1 << second for first in range(8) for second in range(8) if first != second)
_BYTES_PER_KEY: Final = 8
_KEYS_PER_BYTE_MAX: Final = 2
# A lookup costs as much as scanning this many keys.
_LOOKUP_KEY_COUNT: Final = 16
_VAIN_COUNT_MIN: Final = 1_000


def _add(bits: bytearray, keys: Iterable[bytes]) -> None:
    size_bytes, choice_count = len(bits), len(_BITS)
    for code in map(hash, keys):
        bits[code % size_bytes] |= _BITS[(code >> 40) % choice_count]


class FilterBudget:
    """The memory that the filters of all state files of a node share."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        # The threads of the files read this while the event loop replaces it.
        self._filters: tuple[weakref.ref[KeyFilter], ...] = ()

    def add(self, key_filter: "KeyFilter") -> None:
        """Count a filter for as long as it exists."""
        self._filters = (*(earlier for earlier in self._filters if earlier() is not None), weakref.ref(key_filter))

    def room_bytes(self) -> int:
        """Return the memory that is left."""
        return self._bytes_max - sum(found.size_bytes for reference in self._filters if (found := reference()))


class KeyFilter:
    """It takes keys as their rows have them. The event loop asks, and the thread that writes the file does the rest."""

    def __init__(self, budget: FilterBudget) -> None:
        self._budget = budget
        self._bits: bytearray | None = None
        self._vain_count = 0
        # The filter that will replace it, and the first key that its scan has not reached.
        self._next_bits: bytearray | None = None
        self._next_key = b""
        budget.add(self)

    @property
    def size_bytes(self) -> int:
        """The memory that it takes."""
        return len(self._bits or b"") + len(self._next_bits or b"")

    def lacks(self, key: bytes) -> bool:
        """Return True only for a key that the file does not have."""
        if (bits := self._bits) is None:
            return False
        code = hash(key)
        return bool(_BITS[(code >> 40) % len(_BITS)] & ~bits[code % len(bits)])

    def note_vain_lookup(self) -> None:
        """Count a key that was searched in the file, and was not there."""
        self._vain_count += 1

    def begin_checkpoint(self, key_count: int) -> None:
        """Begin a new filter if that would pay. It must not begin later, or it would miss the keys of this commit."""
        if self._next_bits is not None or self._vain_count < max(_VAIN_COUNT_MIN, key_count // _LOOKUP_KEY_COUNT):
            return
        # Half of the room stays for other files, and for the filter after this one.
        size_bytes = min(self._budget.room_bytes() // 2, _BYTES_PER_KEY * max(key_count, _VAIN_COUNT_MIN))
        # A filter of the same size only forgets removed keys, so its scan pays only after many more lookups.
        is_better = size_bytes >= 2 * len(self._bits or b"") or self._vain_count >= key_count
        if is_better and key_count < _KEYS_PER_BYTE_MAX * size_bytes:
            self._next_bits, self._next_key = bytearray(size_bytes), b""

    def add(self, keys: list[bytes], stored: PageTree) -> None:
        """Take keys before their commit, and continue the scan in the table of the last commit. Raise Corrupt."""
        if self._bits is not None:
            _add(self._bits, keys)
        if self._next_bits is None:
            return
        _add(self._next_bits, keys)
        left_count = _LOOKUP_KEY_COUNT * len(keys)
        for leaf_keys in stored.keys_by_leaf(self._next_key):
            if left_count < 0 and leaf_keys[0] > self._next_key:
                self._next_key = leaf_keys[0]
                return
            _add(self._next_bits, leaf_keys)
            left_count -= len(leaf_keys)
        self._bits, self._next_bits, self._vain_count = self._next_bits, None, 0

    def clear(self) -> None:
        """Forget all keys, because the state will be replaced."""
        self._bits = self._next_bits = None
