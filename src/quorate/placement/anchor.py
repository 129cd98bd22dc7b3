"""AnchorHash: consistent hashing with a fixed capacity, minimal for every change of nodes.

There are `capacity` buckets, of which some are working. A key is hashed over all of them. If its bucket has been
removed, it is hashed again over the buckets that were working at that time, and so on. A new node gets the bucket that
was removed last. So a removed bucket moves only its own keys, and a new one only takes keys from others.

Source: Mendelson et al. 2021, "AnchorHash: a scalable consistent hash", algorithms 1 to 3.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Self

from quorate.kernel import BadContent, Envelope, errors, mix64, mix_array
from quorate.placement.nodes import BadWeight, Node, NodeLike, checked_nodes
from quorate.placement.placement import HashPlacement, scale_array

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray

CAPACITY_MAX: Final = 1 << 20
_MASK: Final = (1 << 64) - 1
_STEP: Final = 0x9E3779B97F4A7C15


class _Anchor:
    """The paper's arrays: A (working count at removal), K (successor), W (working buckets), L (positions in W)."""

    def __init__(self, capacity: int) -> None:
        self.sizes = [0] * capacity
        self.successors = list(range(capacity))
        self.working = list(range(capacity))
        self.where = list(range(capacity))
        self.count = capacity
        # Removed buckets, the latest at the end.
        self.left: list[int] = []

    def remove(self, bucket: int) -> None:
        self.left.append(bucket)
        self.count -= 1
        count = self.count
        last = self.working[count]
        self.sizes[bucket] = count
        self.working[self.where[bucket]] = self.successors[bucket] = last
        self.where[last] = self.where[bucket]

    def add(self) -> int:
        bucket = self.left.pop()
        count = self.count
        self.sizes[bucket] = 0
        self.where[self.working[count]] = count
        self.working[self.where[bucket]] = self.successors[bucket] = bucket
        self.count += 1
        return bucket

    def find(self, key_hash: int) -> int:
        sizes, successors = self.sizes, self.successors
        bucket = key_hash * len(sizes) >> 64
        while size := sizes[bucket]:
            key_hash = mix64(key_hash + bucket * _STEP & _MASK)
            other = key_hash * size >> 64
            # `other` may have been removed even earlier: follow the bucket that replaced it before `bucket` was
            # removed.
            while sizes[other] >= size:
                other = successors[other]
            bucket = other
        return bucket

    def find_many(self, hashes: "NDArray[np.uint64]") -> "NDArray[np.int64]":
        """Return the buckets of many hashes: the steps of `find`, for all unfinished hashes at once."""
        import numpy as np

        sizes = np.array(self.sizes, dtype=np.uint64)
        successors = np.array(self.successors, dtype=np.int64)
        buckets = scale_array(hashes, np.uint64(len(sizes)))
        unfinished = np.flatnonzero(sizes[buckets])
        state = hashes[unfinished]
        while len(unfinished):
            here = buckets[unfinished]
            size = sizes[here]
            state = mix_array(state + here.view(np.uint64) * np.uint64(_STEP))
            other = scale_array(state, size)
            late = np.flatnonzero(sizes[other] >= size)
            while len(late):
                other[late] = successors[other[late]]
                late = late[sizes[other[late]] >= size[late]]
            buckets[unfinished] = other
            more = sizes[other] > 0
            unfinished, state = unfinished[more], state[more]
        return buckets


class _State(NamedTuple):
    nodes: tuple[Node, ...]
    capacity: int
    # Buckets that are not working, in the order of their removal.
    left: tuple[int, ...]
    # The bucket of each node.
    buckets: tuple[int, ...]


class AnchorHash(HashPlacement):
    """An anchor with one node in each working bucket.

    Example:
        >>> anchor = AnchorHash(["a", "b", "c"], capacity=8)
        >>> smaller, plan = anchor.with_nodes(removed=["b"])
        >>> plan.proof().is_minimal, {move.source for move in plan.moves}
        (True, {'b'})
    """

    kind = "anchor"
    _envelope = Envelope(kind, 1, _State)
    _noun = "anchor"

    def __init__(self, nodes: Iterable[NodeLike], *, capacity: int | None = None, _state: _State | None = None) -> None:
        """Create an anchor; the default capacity is twice the number of nodes."""
        checked = checked_nodes(nodes, are_sorted=False)
        capacity = 2 * len(checked) if capacity is None else capacity
        if not len(checked) <= capacity <= CAPACITY_MAX:
            raise errors.UsageError(f"capacity must be from the number of nodes to {CAPACITY_MAX}, got {capacity}")
        if len(dict.fromkeys(node.weight for node in checked)) > 1:
            raise BadWeight("AnchorHash gives every node the same share; use the ring, rendezvous or Maglev")
        left = tuple(range(capacity - 1, len(checked) - 1, -1))
        state = _state or _State(checked, capacity, left, tuple(range(len(checked))))
        super().__init__(state.nodes)
        self._state = state
        self._anchor = _Anchor(capacity)
        for bucket in state.left:
            self._anchor.remove(bucket)
        self._places = {bucket: place for place, bucket in enumerate(state.buckets)}

    @property
    def capacity(self) -> int:
        """The largest possible number of nodes."""
        return self._state.capacity

    def place_of_hash(self, key_hash: int) -> int:
        """Return the position of the node in the key's bucket."""
        return self._places[self._anchor.find(key_hash)]

    def _places_of_hashes(self, hashes: "NDArray[np.uint64]") -> "NDArray[np.int32]":
        import numpy as np

        buckets = self._anchor.find_many(hashes)
        places = np.zeros(self.capacity, dtype=np.int32)
        places[list(self._places)] = list(self._places.values())
        found: NDArray[np.int32] = places[buckets]
        return found

    def _changed(self, remaining: tuple[Node, ...], joining: tuple[Node, ...], leaving: tuple[Node, ...]) -> Self:
        if len(remaining) + len(joining) > self.capacity:
            raise errors.UsageError(f"this anchor has a capacity of {self.capacity} nodes")
        named = dict(zip(self.names, self._state.buckets, strict=True))
        anchor = self._built(self._state)._anchor
        for node in leaving:
            anchor.remove(named[node.name])
        buckets = [named[node.name] for node in remaining] + [anchor.add() for _ in joining]
        return self._built(_State((*remaining, *joining), self.capacity, tuple(anchor.left), tuple(buckets)))

    def _parts(self) -> Any:
        return self._state

    @classmethod
    def _built(cls, parts: _State) -> Self:
        if not 0 < parts.capacity <= CAPACITY_MAX or sorted([*parts.left, *parts.buckets]) != list(
            range(parts.capacity)
        ):
            raise BadContent("each bucket of an anchor must be either working or removed")
        if len(parts.nodes) != len(parts.buckets):
            raise BadContent("an anchor must have one bucket per node")
        return cls(parts.nodes, capacity=parts.capacity, _state=parts)
