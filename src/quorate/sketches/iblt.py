"""Set reconciliation: find the few keys in which two large sets differ, with data proportional to the difference.

Every key is added to four of the table's cells (count, xor of keys, xor of their checks). Subtracting one side's table
from the other's removes all common keys. A cell with a single key left reveals it; removing that key from its other
cells may leave single keys there. With 1.5 times as many cells as differences, plus a constant, this almost always
empties the table. Keys are represented by their 64-bit hashes; the caller has to map them back to keys.

Source: Goodrich & Mitzenmacher 2011 (invertible Bloom lookup tables); Eppstein et al. 2011 (differences).
"""

from typing import TYPE_CHECKING, Final, NamedTuple

from quorate.kernel import BadContent, Envelope, Key, hash_key, mix64, mix_array
from quorate.sketches.common import BadCapacity, Incompatible
from quorate.sketches.filters import GrowingSketch

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray

_HASH_COUNT: Final = 4
CELLS_MAX: Final = 1 << 24
_CHECK: Final = 0x9E3779B97F4A7C15
_MASK: Final = (1 << 64) - 1


class Difference(NamedTuple):
    """The keys that only one of two sets contains."""

    # Hashes of keys, ascending.
    only_here: list[int]
    only_there: list[int]
    # False if some differences could not be separated: the lists are then correct but incomplete.
    is_complete: bool


class InvertibleTable(GrowingSketch):
    """A table of a set that can be subtracted from the table of another set. Each key may be added only once.

    Example:
        >>> here, there = (InvertibleTable.for_differences(10) for _ in range(2))
        >>> here.add_many(range(1000)); there.add_many(range(1, 1001))
        >>> difference = here.subtract(there).decode()
        >>> difference.only_here == [hash_key(0)], difference.only_there == [hash_key(1000)]
        (True, True)
    """

    def __init__(self, cell_count: int) -> None:
        """Create an empty table with `cell_count` cells, rounded up to a multiple of four."""
        if not isinstance(cell_count, int) or not 1 <= cell_count <= CELLS_MAX:
            raise BadCapacity(f"cell_count must be from 1 to 2**24, got {cell_count!r}")
        # Each of the four hashes has its own quarter, so the cells of a key are distinct.
        self.part = -(-cell_count // _HASH_COUNT)
        self.cell_count = _HASH_COUNT * self.part
        self._counts = [0] * self.cell_count
        self._keys = [0] * self.cell_count
        self._checks = [0] * self.cell_count

    @classmethod
    def for_differences(cls, difference_count: int) -> "InvertibleTable":
        """Return an empty table that decodes this many differences with a failure rate below 1 %."""
        if difference_count < 1:
            raise BadCapacity(f"difference_count must be 1 or more, got {difference_count}")
        return cls(36 + 3 * difference_count // 2)

    def remove(self, key: Key) -> None:
        """Remove a key; this may happen before the key is added."""
        self._add_hash(hash_key(key), -1)

    def _add_hashes(self, hashes: "NDArray[np.uint64]") -> None:
        import numpy as np

        checks = mix_array(hashes ^ np.uint64(_CHECK))
        counts = np.array(self._counts, dtype=np.int64)
        key_xors, check_xors = np.array(self._keys, dtype=np.uint64), np.array(self._checks, dtype=np.uint64)
        mixed = hashes
        for number in range(_HASH_COUNT):
            mixed = mix_array(mixed + np.uint64(_CHECK))
            places = ((mixed >> np.uint64(32)) * np.uint64(self.part) >> np.uint64(32)).view(np.int64)
            places += number * self.part
            counts += np.bincount(places, minlength=self.cell_count)
            np.bitwise_xor.at(key_xors, places, hashes)
            np.bitwise_xor.at(check_xors, places, checks)
        self._counts, self._keys, self._checks = counts.tolist(), key_xors.tolist(), check_xors.tolist()

    def subtract(self, other: "InvertibleTable") -> "InvertibleTable":
        """Return the table of the difference; raise `Incompatible` for different sizes."""
        if self.cell_count != other.cell_count:
            raise Incompatible(f"tables of {self.cell_count} and {other.cell_count} cells cannot be subtracted")
        made = InvertibleTable(self.cell_count)
        made._counts = [a - b for a, b in zip(self._counts, other._counts, strict=True)]
        made._keys = [a ^ b for a, b in zip(self._keys, other._keys, strict=True)]
        made._checks = [a ^ b for a, b in zip(self._checks, other._checks, strict=True)]
        return made

    def decode(self) -> Difference:
        """Return the keys in a subtracted table; the table itself does not change."""
        table = InvertibleTable(self.cell_count)
        table._counts, table._keys, table._checks = list(self._counts), list(self._keys), list(self._checks)
        found: tuple[list[int], list[int]] = ([], [])
        pending = [cell for cell in range(self.cell_count) if table._is_pure(cell)]
        # Each single-key cell yields one key; the limit ends the loop for forged tables.
        steps_left = 2 * self.cell_count
        while pending and steps_left:
            cell = pending.pop()
            if not table._is_pure(cell):
                continue
            steps_left -= 1
            key_hash, sign = table._keys[cell], table._counts[cell]
            found[sign < 0].append(key_hash)
            table._add_hash(key_hash, -sign)
            pending += [place for place in table._places(key_hash) if table._is_pure(place)]
        is_complete = not any(table._counts) and not any(table._keys) and not any(table._checks)
        return Difference(sorted(found[0]), sorted(found[1]), is_complete)

    def to_bytes(self) -> bytes:
        """Return an envelope with a MessagePack array of [count, keys, checks], empty cells as nil."""
        return _ENVELOPE.encode(
            [row if any(row) else None for row in zip(self._counts, self._keys, self._checks, strict=True)]
        )

    @classmethod
    def from_bytes(cls, data: bytes) -> "InvertibleTable":
        """Return the table in an envelope; raise `Undecodable` for other bytes."""
        rows = [row or (0, 0, 0) for row in _ENVELOPE.decode(data)]
        if not rows or len(rows) % _HASH_COUNT or len(rows) > CELLS_MAX:
            raise BadContent("the number of cells of an invertible table must be a multiple of four")
        if any(
            abs(count) >= 1 << 62 or not 0 <= keys <= _MASK or not 0 <= checks <= _MASK for count, keys, checks in rows
        ):
            raise BadContent("a cell of an invertible table is out of range")
        made = cls(len(rows))
        made._counts, made._keys, made._checks = (list(column) for column in zip(*rows, strict=True))
        return made

    def _places(self, key_hash: int) -> list[int]:
        places = []
        for number in range(_HASH_COUNT):
            key_hash = mix64(key_hash + _CHECK & _MASK)
            places.append(number * self.part + ((key_hash >> 32) * self.part >> 32))
        return places

    def _add_hash(self, key_hash: int, by: int = 1) -> None:
        check = mix64(key_hash ^ _CHECK)
        for place in self._places(key_hash):
            self._counts[place] += by
            self._keys[place] ^= key_hash
            self._checks[place] ^= check

    def _is_pure(self, cell: int) -> bool:
        return self._counts[cell] in (1, -1) and self._checks[cell] == mix64(self._keys[cell] ^ _CHECK)


_ENVELOPE: Envelope[list[tuple[int, int, int] | None]] = Envelope(
    "invertible-table", 1, list[tuple[int, int, int] | None]
)
