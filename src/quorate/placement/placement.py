"""The interface of all placements: the owners of a key, and the data that moves when nodes change."""

import itertools
from abc import ABC, abstractmethod
from bisect import bisect_right
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, ClassVar, Final, Self

from quorate.kernel import (
    HASH_COUNT,
    BadContent,
    Envelope,
    Key,
    Undecodable,
    errors,
    hash_array,
    hash_key,
    hash_list,
    mix64,
)
from quorate.placement.nodes import Node, NodeLike, NodeName, TooFewNodes, changed_nodes, has_topology, spread
from quorate.placement.plans import Cell, MovementPlan

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray

PROBE_COUNT: Final = 1 << 13


class Placement(ABC):
    """Maps keys to owners. A value: a change of nodes returns a new placement.

    `nodes` contains the nodes, `names` their names in the same order.
    """

    # Identifies the type in comparisons.
    kind: ClassVar[str]
    # The encoding of `_parts`. The docstring of the package describes it.
    _envelope: ClassVar[Envelope[Any]]
    # What errors call a value of this type.
    _noun: ClassVar[str] = "placement"
    # Attributes that are also arguments of the constructor, in the order of the encoding.
    _options: ClassVar[tuple[str, ...]] = ()

    def __init__(self, nodes: tuple[Node, ...]) -> None:
        self.nodes = nodes
        self.names: tuple[NodeName, ...] = tuple(node.name for node in nodes)
        # Whether all nodes are in the same rack and zone, so that copies need not be spread.
        self.is_flat = not has_topology(nodes)

    @abstractmethod
    def owners(self, key: Key, n: int = 1) -> tuple[NodeName, ...]:
        """Return the n different nodes that own a key, the first owner first.

        Raises:
            TooFewNodes: n is above the number of nodes.
            UsageError: n is below 1, or the key is invalid.
        """

    @abstractmethod
    def with_nodes(
        self, added: Iterable[NodeLike] = (), removed: Iterable[NodeName] = (), *, n: int = 1
    ) -> tuple["Placement", MovementPlan]:
        """Return the placement after a change of nodes, and the data that moves for n owners per key.

        Raises:
            RepeatedNode: an added node exists, or is named twice.
            UnknownNode: a removed node does not exist.
            NoNodes: no node would remain.
        """

    def to_bytes(self) -> bytes:
        """Return the placement in an envelope."""
        return self._envelope.encode(self._parts())

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        """Return the placement in an envelope; raise `Undecodable` for other bytes."""
        parts = cls._envelope.decode(data)
        try:
            return cls._built(parts)
        except Undecodable:
            raise
        except errors.UsageError as cause:
            raise BadContent(f"invalid {cls._noun}: {cause}") from cause

    def _parts(self) -> Any:
        """Return the content of the encoding, without derived data."""
        return (self.nodes, *self._arguments().values())

    @classmethod
    def _built(cls, parts: Any) -> Self:
        """Return the placement with decoded parts."""
        kind: Any = cls
        return kind(parts[0], **dict(zip(cls._options, parts[1:], strict=True)))  # type: ignore[no-any-return]

    def _arguments(self) -> dict[str, Any]:
        return {name: getattr(self, name) for name in self._options}

    def __reduce__(self) -> tuple[object, tuple[bytes]]:
        # The encoding omits derived data.
        return type(self).from_bytes, (self.to_bytes(),)

    def __eq__(self, other: object) -> bool:
        return type(self) is type(other) and isinstance(other, Placement) and self.to_bytes() == other.to_bytes()

    def __hash__(self) -> int:
        return hash(self.to_bytes())

    def __repr__(self) -> str:
        return f"{type(self).__name__}({len(self.nodes)} nodes)"

    def _check_count(self, n: int) -> None:
        if n < 1:
            raise errors.UsageError(f"the number of owners must be 1 or more, got {n}")
        if n > len(self.nodes):
            raise TooFewNodes(f"{n} owners need as many nodes, but there are {len(self.nodes)}")


class HashPlacement(Placement):
    """A placement that depends only on the hash of a key."""

    def owners(self, key: Key, n: int = 1) -> tuple[NodeName, ...]:
        """Return the n different nodes that own a key, the first owner first; see `Placement.owners`."""
        self._check_count(n)
        names = self.names
        return tuple([names[place] for place in self.places_of_hash(hash_key(key), n)])

    def owner(self, key: Key) -> NodeName:
        """Return the first owner of a key: the same as `owners(key)[0]`, but faster."""
        return self.names[self.place_of_hash(hash_key(key))]

    @abstractmethod
    def place_of_hash(self, key_hash: int) -> int:
        """Return the position in `nodes` of the first owner of a hash."""

    def places_of_hash(self, key_hash: int, n: int) -> tuple[int, ...]:
        """Return the positions in `nodes` of the n owners of a hash; the caller has checked n.

        By default they are the first owners of the hash and of further hashes derived from it.
        """
        if n == 1:
            return (self.place_of_hash(key_hash),)
        wanted = n if self.is_flat else len(self.nodes)
        found: dict[int, None] = {}
        # If this number of hashes does not give enough nodes, the rest follow in order.
        for _ in range(64 + 4 * wanted):
            found[self.place_of_hash(key_hash)] = None
            if len(found) == wanted:
                break
            key_hash = mix64((key_hash + 1) % HASH_COUNT)
        return spread(itertools.chain(found, range(len(self.nodes))), self.nodes, n, is_flat=self.is_flat)

    def owner_places(self, keys: "Iterable[Key] | NDArray[Any]") -> "NDArray[np.int32]":
        """Return the positions in `nodes` of the first owners of many keys; needs NumPy."""
        return self._places_of_hashes(hash_array(keys))

    def owner_list(self, keys: Iterable[Key]) -> list[NodeName]:
        """Return the first owners of many keys, without NumPy."""
        place_of_hash, names = self.place_of_hash, self.names
        return [names[place_of_hash(key_hash)] for key_hash in hash_list(keys)]

    def cell_starts(self) -> Sequence[int] | None:
        """Return the first hash of each range with constant owners, ascending from 0; None if there are no ranges."""
        return None

    def shares(self, n: int = 1) -> list[float]:
        """Return each node's share of all copies, in the order of `nodes`; an estimate if there are no ranges.

        Complexity: O(cells · cost of owners).
        """
        self._check_count(n)
        shares = [0.0] * len(self.nodes)
        for start, _, share in _cells([self.cell_starts()]):
            for place in self.places_of_hash(start, n):
                shares[place] += share / n
        return shares

    def _places_of_hashes(self, hashes: "NDArray[np.uint64]") -> "NDArray[np.int32]":
        """Return the positions of many first owners; subclasses override this with vectorised code."""
        import numpy as np

        return np.fromiter(map(self.place_of_hash, hashes.tolist()), dtype=np.int32, count=len(hashes))

    def with_nodes(
        self, added: Iterable[NodeLike] = (), removed: Iterable[NodeName] = (), *, n: int = 1
    ) -> tuple[Self, MovementPlan]:
        """Return the placement after a change of nodes, and the moves; see `Placement.with_nodes`.

        If owners are not constant over ranges of hashes, the moves are estimated from probes.
        """
        remaining, joining, leaving = changed_nodes(self.nodes, added=added, removed=removed)
        after = self._changed(remaining, joining, leaving)
        self._check_count(n)
        after._check_count(n)
        plan = MovementPlan(
            _ChangedCells(self, after, n),
            added=[node.name for node in joining],
            removed=[node.name for node in leaving],
            owner_count=n,
            is_exact=self.cell_starts() is not None and after.cell_starts() is not None,
        )
        return after, plan

    def _changed(self, remaining: tuple[Node, ...], joining: tuple[Node, ...], leaving: tuple[Node, ...]) -> Self:
        """Return the placement after a checked change of nodes."""
        del leaving
        kind: Any = type(self)
        return kind([*remaining, *joining], **self._arguments())  # type: ignore[no-any-return]


class _ChangedCells(Collection[Cell]):
    """The cells whose owners differ between two placements, computed on each iteration to keep node changes cheap."""

    def __init__(self, before: HashPlacement, after: HashPlacement, n: int) -> None:
        self._before, self._after, self._n = before, after, n

    def __iter__(self) -> Iterator[Cell]:
        before, after, n = self._before, self._after, self._n
        for start, end, share in _cells([before.cell_starts(), after.cell_starts()]):
            owners = tuple(before.names[place] for place in before.places_of_hash(start, n))
            owners_after = tuple(after.names[place] for place in after.places_of_hash(start, n))
            if owners != owners_after:
                yield Cell(start, end, share, owners, owners_after)

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __contains__(self, cell: object) -> bool:
        return any(cell == other for other in self)


def scale_array(hashes: "NDArray[np.uint64]", counts: "NDArray[np.uint64] | np.uint64") -> "NDArray[np.int64]":
    """Return ⌊hash · count / 2⁶⁴⌋ in 64-bit arithmetic; counts must be below 2³²."""
    import numpy as np

    high = hashes >> np.uint64(32)
    low = hashes & np.uint64(0xFFFFFFFF)
    low *= counts
    low >>= np.uint64(32)
    high *= counts
    high += low
    high >>= np.uint64(32)
    return high.view(np.int64)


def probe_hashes(count: int) -> list[int]:
    """Return evenly spread hashes, always the same."""
    return [mix64(number + 1) for number in range(count)]


def _cells(all_starts: list[Sequence[int] | None]) -> Iterator[tuple[int, int, float]]:
    """Yield (start, end, share) of ranges in which no placement changes owners, or of evenly spread probes."""
    starts = [starts for starts in all_starts if starts is not None]
    if len(starts) < len(all_starts):
        for probe in probe_hashes(PROBE_COUNT):
            yield probe, probe + 1, 1 / PROBE_COUNT
        return
    edges = sorted({start: None for run in starts for start in run})
    for start, end in zip(edges, [*edges[1:], HASH_COUNT], strict=True):
        yield start, end, (end - start) / HASH_COUNT


class CellTable:
    """Finds the range that contains a hash: by bisection for one, by a table of the upper bits for many.

    Complexity: O(log ranges) for one; about O(1) each for many, with a table of 4 to 8 entries (4 bytes each) per
        range.
    """

    def __init__(self, starts: Sequence[int]) -> None:
        assert starts, "there is at least one range"
        assert starts[0] == 0, "the ranges cover all hashes"
        self.starts = list(starts)
        self._arrays: Any = None

    def find(self, key_hash: int) -> int:
        """Return the position of the range."""
        return bisect_right(self.starts, key_hash) - 1

    def find_many(self, hashes: "NDArray[np.uint64]") -> "NDArray[np.int32]":
        """Return the positions of the ranges of many hashes."""
        import numpy as np

        starts, table, shift = self._tables()
        last = len(self.starts) - 1
        places = np.empty(len(hashes), dtype=np.int32)
        for begin in range(0, len(hashes), 1 << 14):
            piece = hashes[begin : begin + (1 << 14)]
            found = table[(piece >> shift).view(np.int64)]
            # Most table entries lie within one range; search further only for the others.
            more = np.flatnonzero(starts[found + 1] <= piece)
            more = more[found[more] < last]
            while len(more):
                found[more] += 1
                more = more[(starts[found[more] + 1] <= piece[more]) & (found[more] < last)]
            places[begin : begin + (1 << 14)] = found
        return places

    def _tables(self) -> "tuple[NDArray[np.uint64], NDArray[np.int32], np.uint64]":
        """Return the starts plus one more at the end, the range at the start of each table entry, and the shift."""
        import numpy as np

        if self._arrays is None:
            bits = min(22, max(1, (len(self.starts) * 4 - 1).bit_length()))
            firsts = np.arange(1 << bits, dtype=np.uint64) << np.uint64(64 - bits)
            starts = np.array(self.starts, dtype=np.uint64)
            table = (np.searchsorted(starts, firsts, side="right") - 1).astype(np.int32)
            guarded = np.append(starts, np.uint64(HASH_COUNT - 1))
            self._arrays = (guarded, table, np.uint64(64 - bits))
        return self._arrays  # type: ignore[no-any-return]

    def __reduce__(self) -> tuple[type["CellTable"], tuple[list[int]]]:
        return CellTable, (self.starts,)
