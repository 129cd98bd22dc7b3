"""Bloom filters: classic, counting and scalable.

A key sets k of m bits; a lookup returns true if all its bits are set. With n keys and k = m/n · ln 2, half of the bits
are set and the error rate is 2⁻ᵏ, so m/n = log₂(1/p) / ln 2. Positions are (a + i·b) mod m; a and b are the halves of
the 64-bit hash, scaled to m; b is at least 1.

Source: Bloom 1970; k positions from two hashes: Kirsch & Mitzenmacher 2006; counting: Fan et al. 2000; scalable:
Almeida et al. 2007.
"""

import math
from abc import abstractmethod
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, ClassVar, Final, Self

from quorate.kernel import BadContent, Envelope, Key, hash_array, hash_key, hash_list
from quorate.sketches.common import (
    PIECE,
    BadCapacity,
    NotThere,
    checked_capacity,
    checked_error_rate,
    has_numpy,
    pieces,
)
from quorate.sketches.filters import BitFilter, GrowingFilter

if TYPE_CHECKING:
    from collections.abc import Iterator

    import numpy as np
    from numpy.typing import NDArray

_LOW: Final = 0xFFFFFFFF
BIT_COUNT_MAX: Final = 1 << 32
_BITS: Final = (1, 2, 4, 8, 16, 32, 64, 128)
_COUNTER_MAX: Final = 15


def bloom_size(capacity: int, error_rate: float) -> tuple[int, int]:
    """Return the numbers of bits and hashes for a capacity and an error rate.

    Example:
        >>> bloom_size(1_000_000, 0.01)
        (9585059, 7)
    """
    bits = math.ceil(-checked_capacity(capacity) * math.log(checked_error_rate(error_rate)) / math.log(2) ** 2)
    if bits > BIT_COUNT_MAX:
        raise BadCapacity(f"{capacity} keys at an error rate of {error_rate} need {bits} bits; maximum 2**32")
    return max(bits, 8), max(1, round(bits / capacity * math.log(2)))


def _positions(key_hash: int, bit_count: int, hash_count: int) -> list[int]:
    at, step = (key_hash >> 32) * bit_count >> 32, (key_hash & _LOW) * bit_count >> 32 or 1
    positions = []
    for _ in range(hash_count):
        positions.append(at)
        at += step
        if at >= bit_count:
            at -= bit_count
    return positions


def _position_arrays(hashes: "NDArray[np.uint64]", bit_count: int, hash_count: int) -> "Iterator[NDArray[np.int64]]":
    import numpy as np

    # Below 2³¹ bits, sums fit 32 bits, and vector instructions process twice as many numbers.
    width = np.uint32 if bit_count < 1 << 31 else np.uint64
    at: NDArray[Any] = ((hashes >> np.uint64(32)) * np.uint64(bit_count) >> np.uint64(32)).astype(width)
    step: NDArray[Any] = ((hashes & np.uint64(_LOW)) * np.uint64(bit_count) >> np.uint64(32)).astype(width)
    np.maximum(step, width(1), out=step)
    for _ in range(hash_count):
        yield at.astype(np.int64)
        at += step
        # Unsigned: a negative difference wraps to a huge number, so the minimum is the sum itself.
        np.minimum(at, at - width(bit_count), out=at)


class _BloomCells(GrowingFilter):
    """A cell for each position, of one or several bits; a filter returns true if no cell of a key is 0."""

    _cell_bits: ClassVar[int]
    # What errors call this filter and its cells.
    _nouns: ClassVar[tuple[str, str]]
    _bits: bytearray

    def __init__(self, capacity: int, error_rate: float = 0.01) -> None:
        """Create an empty filter that reaches the error rate when it contains `capacity` different keys."""
        self.capacity = capacity
        self.error_rate = error_rate
        self.bit_count, self.hash_count = bloom_size(capacity, error_rate)
        # The cell of the lowest position is in the lowest bits.
        self._bits = bytearray(-(-self.bit_count * self._cell_bits // 8))

    @abstractmethod
    def set_count(self) -> int:
        """Return the number of cells that are not 0. Complexity: O(m)."""

    def error_rate_now(self) -> float:
        """Return the current error rate: the fraction of cells that are not 0 to the power of k."""
        return float((self.set_count() / self.bit_count) ** self.hash_count)

    def to_bytes(self) -> bytes:
        """Return an envelope with a MessagePack array: capacity, error rate, and the cells, lowest first."""
        return self._envelope().encode((self.capacity, self.error_rate, bytes(self._bits)))

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        """Return the filter in an envelope; raise `Undecodable` for other bytes."""
        capacity, error_rate, bits = cls._envelope().decode(data)
        noun, cells = cls._nouns
        per_byte = 8 // cls._cell_bits
        # Check sizes first, so that a forged size cannot cause a large allocation.
        if not 1 <= capacity <= BIT_COUNT_MAX or not 0 < error_rate < 1 or capacity > 100 * per_byte * len(bits):
            raise BadContent(f"a {noun} has an invalid capacity, error rate or length")
        bit_count, _ = bloom_size(capacity, error_rate)
        spare = per_byte * len(bits) - bit_count
        if not 0 <= spare < per_byte or (spare and bits[-1] >> (8 - spare * cls._cell_bits)):
            raise BadContent(f"a {noun} has the wrong number of {cells} for its capacity")
        made = cls(capacity, error_rate)
        made._bits[:] = bits
        return made

    @classmethod
    def _envelope(cls) -> Envelope[tuple[int, float, bytes]]:
        return Envelope(cls.kind, 1, tuple[int, float, bytes])


class BloomFilter(_BloomCells, BitFilter):
    """A classic Bloom filter.

    Example:
        >>> seen = BloomFilter(1000, 0.01)
        >>> seen.add("apple")
        >>> "apple" in seen, "pear" in seen
        (True, False)
    """

    kind = "bloom"
    _cell_bits = 1
    _nouns = ("Bloom filter", "bits")

    def __init__(self, capacity: int, error_rate: float = 0.01) -> None:
        super().__init__(capacity, error_rate)
        self._rounds = range(self.hash_count)

    def add(self, key: Key) -> None:
        """Add a key."""
        # Inlined: adding a key takes only a few hundred nanoseconds.
        key_hash = hash_key(key)
        bits, bit_count = self._bits, self.bit_count
        at, step = (key_hash >> 32) * bit_count >> 32, (key_hash & _LOW) * bit_count >> 32 or 1
        for _ in self._rounds:
            bits[at >> 3] |= _BITS[at & 7]
            at += step
            if at >= bit_count:
                at -= bit_count

    def _add_hash(self, key_hash: int) -> None:
        for place in _positions(key_hash, self.bit_count, self.hash_count):
            self._bits[place >> 3] |= 1 << (place & 7)

    def _has_hash(self, key_hash: int) -> bool:
        bits, bit_count = self._bits, self.bit_count
        at, step = (key_hash >> 32) * bit_count >> 32, (key_hash & _LOW) * bit_count >> 32 or 1
        for _ in self._rounds:
            if not bits[at >> 3] & _BITS[at & 7]:
                return False
            at += step
            if at >= bit_count:
                at -= bit_count
        return True

    def _add_hashes(self, hashes: "NDArray[np.uint64]") -> None:
        import numpy as np

        own = np.frombuffer(self._bits, dtype=np.uint8)
        if 64 * len(hashes) < self.bit_count:
            # Avoid work proportional to the size of the filter for a small batch.
            for places in _position_arrays(hashes, self.bit_count, self.hash_count):
                np.bitwise_or.at(own, places >> 3, np.left_shift(np.uint8(1), (places & 7).astype(np.uint8)))
            return
        fresh = np.zeros(8 * len(own), dtype=np.bool_)
        for start in range(0, len(hashes), PIECE):
            for places in _position_arrays(hashes[start : start + PIECE], self.bit_count, self.hash_count):
                fresh[places] = True
        own |= np.packbits(fresh, bitorder="little")

    def _has_hashes(self, hashes: "NDArray[np.uint64]") -> "NDArray[np.bool_]":
        import numpy as np

        own = np.frombuffer(self._bits, dtype=np.uint8)
        answers = np.empty(len(hashes), dtype=np.bool_)
        for start in range(0, len(hashes), PIECE):
            piece = hashes[start : start + PIECE]
            all_set = np.full(len(piece), 1, dtype=np.uint8)
            for places in _position_arrays(piece, self.bit_count, self.hash_count):
                all_set &= own[places >> 3] >> (places & 7).astype(np.uint8)
            answers[start : start + PIECE] = all_set
        return answers

    def set_count(self) -> int:
        """Return the number of set bits. Complexity: O(m)."""
        return int.from_bytes(self._bits, "little").bit_count()

    def key_count(self) -> float:
        """Return an estimate of the number of different keys: -m/k · ln(fraction of unset bits)."""
        unset = self.bit_count - self.set_count()
        return math.inf if not unset else -self.bit_count / self.hash_count * math.log(unset / self.bit_count)


class CountingBloomFilter(_BloomCells):
    """A Bloom filter with 4-bit counters, from which keys can be removed. It needs four times the memory.

    Example:
        >>> seen = CountingBloomFilter(1000, 0.01)
        >>> seen.add("apple"); seen.remove("apple"); "apple" in seen
        False
    """

    kind = "counting-bloom"
    _cell_bits = 4
    _nouns = ("counting Bloom filter", "counters")

    def remove(self, key: Key) -> None:
        """Remove one occurrence of a key; raise `NotThere` if the key is certainly absent.

        Remove only keys that were added. Removing an absent key that gives a false positive corrupts the counts of
        others.
        """
        key_hash = hash_key(key)
        if not self._has_hash(key_hash):
            raise NotThere(f"{key!r:.80} is not in this filter")
        for place in _positions(key_hash, self.bit_count, self.hash_count):
            count = self._counter(place)
            # The true value of a saturated counter is unknown, so it is never decremented.
            if 0 < count < _COUNTER_MAX:
                self._bits[place >> 1] -= 1 << 4 * (place & 1)

    def _counter(self, place: int) -> int:
        return self._bits[place >> 1] >> 4 * (place & 1) & _COUNTER_MAX

    def _add_hash(self, key_hash: int) -> None:
        for place in _positions(key_hash, self.bit_count, self.hash_count):
            if self._counter(place) < _COUNTER_MAX:
                self._bits[place >> 1] += 1 << 4 * (place & 1)

    def _has_hash(self, key_hash: int) -> bool:
        return all(self._counter(place) for place in _positions(key_hash, self.bit_count, self.hash_count))

    def _add_hashes(self, hashes: "NDArray[np.uint64]") -> None:
        import numpy as np

        if 64 * len(hashes) < self.bit_count:
            for key_hash in hashes.tolist():
                self._add_hash(key_hash)
            return
        places = np.concatenate(list(_position_arrays(hashes, self.bit_count, self.hash_count)))
        fresh = np.minimum(np.bincount(places, minlength=2 * len(self._bits)), _COUNTER_MAX).astype(np.uint8)
        own = np.frombuffer(self._bits, dtype=np.uint8)
        low = np.minimum((own & 15) + fresh[0::2], _COUNTER_MAX).astype(np.uint8)
        high = np.minimum((own >> 4) + fresh[1::2], _COUNTER_MAX).astype(np.uint8)
        own[:] = low | high << 4

    def _has_hashes(self, hashes: "NDArray[np.uint64]") -> "NDArray[np.bool_]":
        import numpy as np

        own = np.frombuffer(self._bits, dtype=np.uint8)
        answers = np.ones(len(hashes), dtype=np.bool_)
        for places in _position_arrays(hashes, self.bit_count, self.hash_count):
            answers &= (own[places >> 1] >> (4 * (places & 1)).astype(np.uint8) & 15) > 0
        return answers

    def set_count(self) -> int:
        """Return the number of counters above 0. Complexity: O(m)."""
        return sum((byte & 15 > 0) + (byte >> 4 > 0) for byte in self._bits)


GROWTH: Final = 2
TIGHTENING: Final = 0.8
_RUN: Final = 1 << 16


class ScalableBloomFilter(GrowingFilter):
    """A chain of Bloom filters, each larger and stricter than the last: constant error rate without a known size.

    Keys for which the filter already returns true are not added again. Batches are checked in runs of 65,536 keys.

    Example:
        >>> seen = ScalableBloomFilter(100, 0.01)
        >>> seen.add_many(range(1000))
        >>> len(seen.parts), 999 in seen
        (4, True)
    """

    kind = "scalable-bloom"

    def __init__(self, capacity: int = 1024, error_rate: float = 0.01) -> None:
        """Create an empty filter.

        Args:
            capacity: capacity of the first part.
            error_rate: error rate of the whole filter, for any number of keys.
        """
        self.capacity = checked_capacity(capacity)
        self.error_rate = checked_error_rate(error_rate)
        self.parts: list[BloomFilter] = []
        # Keys in the last part.
        self._last_count = 0
        self._grow()

    def __len__(self) -> int:
        """Return the number of added keys, without those for which the filter already returned true."""
        return sum(part.capacity for part in self.parts[:-1]) + self._last_count

    def _grow(self) -> None:
        number = len(self.parts)
        # The error rates of the parts are a geometric series whose sum is the total error rate.
        rate = self.error_rate * (1 - TIGHTENING) * TIGHTENING**number
        self.parts.append(BloomFilter(self.capacity * GROWTH**number, rate))
        self._last_count = 0

    def add(self, key: Key) -> None:
        """Add a key, unless the filter already returns true for it."""
        self._add_run([hash_key(key)])

    def add_many(self, keys: "Iterable[Key] | NDArray[Any]") -> None:
        """Add all keys for which the filter does not return true yet."""
        for run in pieces(keys, _RUN):
            if has_numpy():
                self._add_array(hash_array(run))
            else:
                self._add_run(hash_list(run))

    def _add_hash(self, key_hash: int) -> None:
        self._add_run([key_hash])

    def _add_run(self, hashes: list[int]) -> None:
        for key_hash in [h for h in dict.fromkeys(hashes) if not self._has_hash(h)]:
            if self._last_count == self.parts[-1].capacity:
                self._grow()
            self.parts[-1]._add_hash(key_hash)
            self._last_count += 1

    def _add_array(self, hashes: "NDArray[np.uint64]") -> None:
        """Add a run of hashes in the same order and with the same result as `_add_run`."""
        import numpy as np

        _, firsts = np.unique(hashes, return_index=True)
        fresh = hashes[np.sort(firsts)]
        fresh = fresh[~self._has_hashes(fresh)]
        while len(fresh):
            if self._last_count == self.parts[-1].capacity:
                self._grow()
            room = self.parts[-1].capacity - self._last_count
            self.parts[-1]._add_hashes(fresh[:room])
            self._last_count += len(fresh[:room])
            fresh = fresh[room:]

    def _has_hash(self, key_hash: int) -> bool:
        # The last parts contain most of the keys.
        return any(part._has_hash(key_hash) for part in reversed(self.parts))

    def _has_hashes(self, hashes: "NDArray[np.uint64]") -> "NDArray[np.bool_]":
        import numpy as np

        answers = np.zeros(len(hashes), dtype=np.bool_)
        for part in reversed(self.parts):
            unknown = np.flatnonzero(~answers)
            answers[unknown] = part._has_hashes(hashes[unknown])
        return answers

    def error_rate_now(self) -> float:
        """Return the current error rate: one minus the probability that no part gives a false positive."""
        return 1 - math.prod(1 - part.error_rate_now() for part in self.parts)

    def to_bytes(self) -> bytes:
        """Return an envelope with a MessagePack array: capacity, error rate, keys in the last part, and the parts."""
        parts = [part.to_bytes() for part in self.parts]
        return _SCALABLE.encode((self.capacity, self.error_rate, self._last_count, parts))

    @classmethod
    def from_bytes(cls, data: bytes) -> "ScalableBloomFilter":
        """Return the filter in an envelope; raise `Undecodable` for other bytes."""
        capacity, error_rate, last_count, sealed = _SCALABLE.decode(data)
        parts = [BloomFilter.from_bytes(part) for part in sealed]
        if not 1 <= capacity <= BIT_COUNT_MAX or not 0 < error_rate < 1 or not parts:
            raise BadContent("a scalable Bloom filter has an invalid capacity, error rate or number of parts")
        for number, part in enumerate(parts):
            rate = error_rate * (1 - TIGHTENING) * TIGHTENING**number
            if (part.capacity, part.error_rate) != (capacity * GROWTH**number, rate):
                raise BadContent("the parts of a scalable Bloom filter do not match")
        if not 0 <= last_count <= parts[-1].capacity:
            raise BadContent("the last part of a scalable Bloom filter exceeds its capacity")
        made = object.__new__(cls)
        made.capacity, made.error_rate, made.parts, made._last_count = capacity, error_rate, parts, last_count
        return made


_SCALABLE: Envelope[tuple[int, float, int, list[bytes]]] = Envelope(
    "scalable-bloom", 1, tuple[int, float, int, list[bytes]]
)
