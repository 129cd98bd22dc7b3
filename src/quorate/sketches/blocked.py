"""Blocked Bloom filter: one memory access per key.

All bits of a key lie in one 64-bit word and come as a complete pattern from a table, so a lookup is one memory access
and one mask. Words fill unevenly, which costs about a third more memory at 1 %. The size is computed exactly: the
number of keys per word has a Poisson distribution, and the distribution of set bits follows from it.

Source: Putze, Sanders, Singler 2007, "Cache-, hash- and space-efficient Bloom filters" (blocking, pattern tables).
"""

import math
import sys
from array import array
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

from quorate.kernel import BadContent, Envelope, Key, hash_key, mix64
from quorate.sketches.common import PIECE, BadErrorRate, checked_capacity, checked_error_rate
from quorate.sketches.filters import BitFilter

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray

_WORD_BITS: Final = 64
_PATTERN_COUNT: Final = 1 << 15
_PATTERN_MASK: Final = _PATTERN_COUNT - 1
_LOAD_MAX: Final = 48
ERROR_RATE_MIN: Final = 1e-5


@lru_cache(maxsize=16)
def _patterns(bit_count: int) -> list[int]:
    """Return the table of patterns with `bit_count` bits set, the same on every machine."""
    table = []
    for number in range(_PATTERN_COUNT):
        pattern, state, left = 0, mix64(number + 1), 10
        while pattern.bit_count() < bit_count:
            pattern |= 1 << (state & 63)
            state >>= 6
            left -= 1
            if not left:
                state, left = mix64(number + 1 + (pattern << 1) & (1 << 64) - 1), 10
        table.append(pattern)
    return table


@lru_cache(maxsize=16)
def _pattern_array(bit_count: int) -> Any:  # Any: an array of NumPy, which may be absent
    import numpy as np

    return np.array(_patterns(bit_count), dtype=np.uint64)


@lru_cache(maxsize=16)
def _word_error_rates(bit_count: int) -> tuple[float, ...]:
    """Return, for 0, 1, 2 … keys in a word, the probability that an absent key's pattern is covered."""
    # Distribution of the number of set bits as keys are added; each key sets distinct bits.
    chances = [1.0] + [0.0] * _WORD_BITS
    all_choices = math.comb(_WORD_BITS, bit_count)
    rates = []
    for key_count in range(4 * _LOAD_MAX):
        covered = sum(p * math.comb(bits, bit_count) / all_choices for bits, p in enumerate(chances))
        # Or another key in the word has the same pattern.
        same = 1 - (1 - 1 / _PATTERN_COUNT) ** key_count
        rates.append(covered + (1 - covered) * same)
        following = [0.0] * (_WORD_BITS + 1)
        for bits, p in enumerate(chances):
            if p < 1e-15:
                continue
            for new in range(min(bit_count, _WORD_BITS - bits) + 1):
                ways = math.comb(_WORD_BITS - bits, new) * math.comb(bits, bit_count - new)
                following[bits + new] += p * ways / all_choices
        chances = following
    return tuple(rates)


def _error_rate(load: float, bit_count: int) -> float:
    """Return the error rate for a mean number of keys per word."""
    rates = _word_error_rates(bit_count)
    chance, total = math.exp(-load), 0.0
    for key_count, rate in enumerate(rates):
        total += chance * rate
        chance *= load / (key_count + 1)
    return total


@lru_cache(maxsize=64)
def _best_load(error_rate: float) -> tuple[float, int]:
    """Return the largest mean number of keys per word that keeps the error rate, and the number of bits per key."""
    best = (0.0, 0)
    for bit_count in range(2, 13):
        low, high = 0.0, float(_LOAD_MAX)
        for _ in range(40):
            middle = (low + high) / 2
            low, high = (middle, high) if _error_rate(middle, bit_count) <= error_rate else (low, middle)
        best = max(best, (low, bit_count))
    return best


class BlockedBloomFilter(BitFilter):
    """A Bloom filter of 64-bit words.

    Example:
        >>> seen = BlockedBloomFilter(1000, 0.01)
        >>> seen.add_many(["apple", "plum"])
        >>> "apple" in seen, "pear" in seen
        (True, False)
    """

    kind = "blocked-bloom"

    _bits: "array[int]"

    def __init__(self, capacity: int, error_rate: float = 0.01) -> None:
        checked_capacity(capacity)
        if checked_error_rate(error_rate) < ERROR_RATE_MIN:
            raise BadErrorRate(
                f"the error rate of a blocked Bloom filter must be at least {ERROR_RATE_MIN}, got {error_rate}"
            )
        super().__init__(capacity, error_rate)
        load, self.hash_count = _best_load(error_rate)
        self.word_count = max(1, math.ceil(capacity / load))
        self.bit_count = _WORD_BITS * self.word_count
        self._bits = array("Q", bytes(8 * self.word_count))
        self._table = _patterns(self.hash_count)

    def __contains__(self, key: Key) -> bool:
        """Return whether a key was added; true for an absent key with the probability `error_rate`."""
        # Inlined: a single lookup takes only a few hundred nanoseconds.
        key_hash = hash_key(key)
        pattern = self._table[key_hash & _PATTERN_MASK]
        return self._bits[(key_hash >> 32) * self.word_count >> 32] & pattern == pattern

    def _add_hash(self, key_hash: int) -> None:
        self._bits[(key_hash >> 32) * self.word_count >> 32] |= self._table[key_hash & _PATTERN_MASK]

    def _has_hash(self, key_hash: int) -> bool:
        pattern = self._table[key_hash & _PATTERN_MASK]
        return self._bits[(key_hash >> 32) * self.word_count >> 32] & pattern == pattern

    def _add_hashes(self, hashes: "NDArray[np.uint64]") -> None:
        import numpy as np

        words = np.frombuffer(self._bits, dtype=np.uint64)
        for start in range(0, len(hashes), PIECE):
            places, patterns = self._split(hashes[start : start + PIECE])
            np.bitwise_or.at(words, places, patterns)

    def _has_hashes(self, hashes: "NDArray[np.uint64]") -> "NDArray[np.bool_]":
        import numpy as np

        words = np.frombuffer(self._bits, dtype=np.uint64)
        answers = np.empty(len(hashes), dtype=np.bool_)
        for start in range(0, len(hashes), PIECE):
            places, patterns = self._split(hashes[start : start + PIECE])
            np.equal(words[places] & patterns, patterns, out=answers[start : start + PIECE])
        return answers

    def _split(self, hashes: "NDArray[np.uint64]") -> "tuple[NDArray[np.int64], NDArray[np.uint64]]":
        import numpy as np

        places = hashes >> np.uint64(32)
        places *= np.uint64(self.word_count)
        places >>= np.uint64(32)
        patterns = _pattern_array(self.hash_count)[(hashes & np.uint64(_PATTERN_MASK)).view(np.int64)]
        return places.view(np.int64), patterns

    def error_rate_now(self) -> float:
        """Return the current error rate: the mean over all words of the probability that a pattern is covered."""
        all_choices = math.comb(_WORD_BITS, self.hash_count)
        covered = [math.comb(bits, self.hash_count) / all_choices for bits in range(_WORD_BITS + 1)]
        return sum(covered[word.bit_count()] for word in self._bits) / self.word_count

    def error_rate_at(self, key_count: int) -> float:
        """Return the theoretical error rate with `key_count` different keys."""
        return _error_rate(key_count / self.word_count, self.hash_count)

    def to_bytes(self) -> bytes:
        """Return an envelope with a MessagePack array: capacity, error rate, and the words, little endian."""
        return _ENVELOPE.encode((self.capacity, self.error_rate, _little(self._bits).tobytes()))

    @classmethod
    def from_bytes(cls, data: bytes) -> "BlockedBloomFilter":
        """Return the filter in an envelope; raise `Undecodable` for other bytes."""
        capacity, error_rate, words = _ENVELOPE.decode(data)
        if not 1 <= capacity <= 1 << 32 or not ERROR_RATE_MIN <= error_rate < 1 or len(words) % 8:
            raise BadContent("a blocked Bloom filter has an invalid capacity, error rate or length")
        if max(1, math.ceil(capacity / _best_load(error_rate)[0])) != len(words) // 8:
            raise BadContent("a blocked Bloom filter has the wrong number of words for its capacity")
        made = cls(capacity, error_rate)
        made._bits = _little(array("Q", words))
        return made

    def __reduce__(self) -> tuple[object, tuple[bytes]]:
        return BlockedBloomFilter.from_bytes, (self.to_bytes(),)


def _little(words: "array[int]") -> "array[int]":
    """Return words in little endian order on any machine."""
    if sys.byteorder == "big":
        words = array(words.typecode, words)
        words.byteswap()
    return words


_ENVELOPE: Envelope[tuple[int, float, bytes]] = Envelope("blocked-bloom", 1, tuple[int, float, bytes])
