"""Where Lua 5.1 keeps the keys of a table. That decides the order of `pairs`, and the length of a table with gaps.

The values are in a Python dict, so looking a key up never follows a chain of collisions. Source: Ierusalimschy, de
Figueiredo and Celes 2005, "The implementation of Lua 5.0", section 4.
"""

import struct
from collections.abc import Container
from functools import lru_cache
from typing import Any, Final

from quorate.node.store.lua.translated.values import SHORT_BYTES_MAX

_WORD: Final = 0xFFFFFFFF
_ARRAY_BITS_MAX: Final = 26


def power_of_two(count: int) -> int:
    """Return the size that Lua allocates for this many keys."""
    return count and 1 << (count - 1).bit_length()


def _string_hash(text: bytes) -> int:
    """Unlike Lua's own, the function of Redis uses every byte."""
    code = len(text)
    for byte in reversed(text):
        code ^= ((code << 5) + (code >> 2) + byte) & _WORD
    return code


_cached_hash: Final = lru_cache(4_096)(_string_hash)


def hash_of(key: Any, serial_number: int) -> int:
    """Return the hash of a key of `Table.hash`. A serial number takes the place of an address."""
    if type(key) is bytes:
        return _cached_hash(key) if len(key) <= SHORT_BYTES_MAX else _string_hash(key)
    if type(key) is str:
        return int(sum(struct.unpack("<II", struct.pack("<d", float.fromhex(key))))) & _WORD
    return int(key) if type(key) is bool else serial_number


def array_size(array: list[Any], numbers: list[float]) -> tuple[int, int]:
    """Return the largest power of two whose array would be more than half full, and how many keys it would hold."""
    counts = [0] * (_ARRAY_BITS_MAX + 1)
    for number in numbers:
        if 0 < number <= 1 << _ARRAY_BITS_MAX and number.is_integer():
            counts[(int(number) - 1).bit_length()] += 1
    best, count = (0, 0), 0
    for bits, added_count in enumerate(counts[: (len(array) + len(numbers)).bit_length() + 1]):
        part = array[(1 << bits) // 2 : 1 << bits]
        count += added_count + len(part) - part.count(None)
        if 2 * count > 1 << bits:
            best = 1 << bits, count
    return best


class Nodes:
    """A hash table of a fixed size with chains inside it. A removed key keeps its place until another one needs it."""

    __slots__ = ("_free", "_links", "hashes", "keys", "places", "zero")

    def __init__(self, size: int, zero: float = 0.0) -> None:
        # 0 and -0 are one key, which keeps the sign that it was added with.
        self.zero = zero
        self.keys: list[Any] = [None] * size
        self.hashes = [0] * size
        self.places: dict[Any, int] = {}
        self._links = [-1] * size
        # No place from here on is unused.
        self._free = size

    def _home(self, key: Any, code: int) -> int:
        mask = len(self.keys) - 1
        return code % (mask | 1) if type(key) is str else code & mask

    def add(self, key: Any, code: int, live: Container[Any]) -> int:
        """Give a new key a place. Return how many places that has visited; 0 if there is no room."""
        keys, links, visited_count = self.keys, self._links, 1
        if not keys:
            return 0
        place = self._home(key, code)
        if (other := keys[place]) not in live:
            self.places.pop(other, None)
        else:
            free = self._free - 1
            while free >= 0 and keys[free] is not None:
                free -= 1
            if free < 0:
                return 0
            self._free, before = free, self._home(other, self.hashes[place])
            if before == place:
                links[free], links[place] = links[place], free
                place = free
            else:  # the other key is not at home, so it moves
                while links[before] != place:
                    before, visited_count = links[before], visited_count + 1
                    assert before >= 0, "a key is in the chain of its home"
                links[before], links[free], links[place] = free, links[place], -1
                keys[free], self.hashes[free], self.places[other] = other, self.hashes[place], free
        keys[place], self.hashes[place], self.places[key] = key, code, place
        return visited_count
