"""Merkle trees: find the differences between two replicas by comparing a few hashes.

The hash space, or one range of it, is divided into equal leaves; a node's digest covers all keys below it. Replicas
with equal roots have equal data. Otherwise they compare the children, and descend only where these differ.

In a `MerkleTree`, a node is the hash of its children's digests, and a leaf the hash of its sorted keys and values. It
cannot be forged, and updating a leaf needs all its keys. In an `XorTree`, a node is the xor of the hashes of all (key,
value) pairs below it. An update needs only the old and the new value, and trees of disjoint sets merge into the tree of
their union. But a client that chooses values can make two different sets look equal, so use it only among nodes that
trust each other.

Source: Merkle 1987; anti-entropy: Dynamo (2007) section 4.7; the xor kind as in Riak's Tictac trees.
"""

from abc import abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, ClassVar, Final, NamedTuple, Self

import xxhash

from quorate.kernel import HASH_COUNT, BadContent, Envelope, Key, errors, hash_key, mix64
from quorate.sketches.common import BadCapacity, Incompatible
from quorate.sketches.filters import Sketch

LEAVES_MAX: Final = 1 << 20
DIGEST_BYTES: Final = 16
_MASK: Final = HASH_COUNT - 1


class LeafRange(NamedTuple):
    """The range of hashes of one leaf: from `start`, excluding `end`."""

    leaf: int
    start: int
    end: int


class HashTree(Sketch):
    """Base class: a complete tree of digests over equal parts of a range of hashes, and its comparison."""

    kind: ClassVar[str]
    # (depth, fanout, first and last hash, the leaves that are not empty).
    _envelope: ClassVar[Envelope[tuple[int, int, int, int, list[tuple[int, Any]]]]]

    def __init__(self, *, depth: int = 4, fanout: int = 16, start: int = 0, end: int = HASH_COUNT) -> None:
        """Create an empty tree.

        Args:
            depth: levels below the root; there are fanout ** depth leaves.
            fanout: children per node, a power of two from 2 to 16.
            start: first hash of the range.
            end: the hash after the last one.
        """
        if fanout not in (2, 4, 8, 16) or not 1 <= depth <= 20 or fanout**depth > LEAVES_MAX:
            raise BadCapacity(f"a tree needs a fanout of 2, 4, 8 or 16 and at most 2**20 leaves, got {fanout}**{depth}")
        if not 0 <= start < end <= HASH_COUNT or end - start < fanout**depth:
            raise errors.UsageError(f"the range of hashes needs at least one per leaf, got {start} to {end}")
        self.depth = depth
        self.fanout = fanout
        self.start = start
        self.end = end
        self.leaf_count: int = fanout**depth

    def leaf_of(self, key: Key) -> int:
        """Return the leaf of a key; raise `UsageError` for a key outside the range."""
        key_hash = hash_key(key)
        if not self.start <= key_hash < self.end:
            raise errors.UsageError(f"{key!r:.80} is outside this tree's range of hashes")
        return (key_hash - self.start) * self.leaf_count // (self.end - self.start)

    def range_of(self, leaf: int) -> LeafRange:
        """Return the range of hashes of a leaf."""
        span = self.end - self.start
        first, behind = (-(-number * span // self.leaf_count) for number in (leaf, leaf + 1))
        return LeafRange(leaf, self.start + first, self.start + behind)

    def root(self) -> bytes:
        """Return the root's digest: equal for equal content, and different otherwise except with a chance of 2⁻⁶⁴."""
        return self.digests([(0, 0)])[0]

    @abstractmethod
    def digests(self, nodes: Sequence[tuple[int, int]]) -> list[bytes]:
        """Return the digests of nodes, each given as (level, position), for comparison by another replica."""

    @abstractmethod
    def leaf_digest_count(self) -> int:
        """Return the number of leaves that are not empty."""

    def children(self, nodes: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
        """Return the children of nodes, in order; leaves have no children."""
        return [
            (level + 1, place * self.fanout + child)
            for level, place in nodes
            if level < self.depth
            for child in range(self.fanout)
        ]

    def diff(self, other: "HashTree") -> list[LeafRange]:
        """Return the leaves that differ, ascending; over a network, `TreeWalk` does the same in steps."""
        walk = TreeWalk(self)
        while nodes := walk.pending():
            walk.compare(other.digests(nodes), of=other)
        return walk.differing()

    def to_bytes(self) -> bytes:
        """Return an envelope with a MessagePack array: the shape, and (leaf, content), leaves ascending."""
        return self._envelope.encode((self.depth, self.fanout, self.start, self.end - 1, self._contents()))

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        """Return the tree in an envelope; raise `Undecodable` for other bytes."""
        depth, fanout, start, last, contents = cls._envelope.decode(data)
        try:
            made = cls(depth=depth, fanout=fanout, start=start, end=last + 1)
        except errors.UsageError as cause:
            raise BadContent(f"invalid tree: {cause}") from cause
        for leaf, content in contents:
            made._fill(leaf, content)
        return made

    @abstractmethod
    def _contents(self) -> list[tuple[int, Any]]:
        """Return the content of each leaf that is not empty, ascending."""

    @abstractmethod
    def _fill(self, leaf: int, content: Any) -> None:
        """Set the content of a leaf of a new tree; raise `BadContent` if it is invalid."""

    def _shape(self) -> tuple[str, int, int, int, int]:
        return self.kind, self.depth, self.fanout, self.start, self.end

    def __eq__(self, other: object) -> bool:
        return isinstance(other, HashTree) and self._shape() == other._shape() and not self.diff(other)

    __hash__ = None  # it would be lost with the new `__eq__`


class TreeWalk:
    """Compares a tree with a remote one: request the digests of `pending`, pass them to `compare`, repeat.

    `compared_count` is the number of digests transferred.
    """

    def __init__(self, tree: HashTree) -> None:
        self._tree = tree
        self._pending: list[tuple[int, int]] = [(0, 0)]
        self._differing: list[int] = []
        self.compared_count = 0

    def pending(self) -> list[tuple[int, int]]:
        """Return the nodes whose digests are needed next, one level at a time; empty at the end."""
        return list(self._pending)

    def compare(self, digests: Sequence[bytes], *, of: HashTree | None = None) -> None:
        """Compare the remote digests of the wanted nodes, in order; raise `Incompatible` for a different shape."""
        if of is not None and of._shape() != self._tree._shape():
            raise Incompatible(f"trees of shapes {self._tree._shape()} and {of._shape()} cannot be compared")
        if len(digests) != len(self._pending):
            raise Incompatible(f"expected {len(self._pending)} digests, got {len(digests)}")
        mine = self._tree.digests(self._pending)
        changed = [node for node, a, b in zip(self._pending, mine, digests, strict=True) if a != b]
        self.compared_count += len(digests)
        self._differing += [place for level, place in changed if level == self._tree.depth]
        self._pending = self._tree.children(changed)

    def differing(self) -> list[LeafRange]:
        """Return the differing leaves found so far, ascending."""
        return [self._tree.range_of(leaf) for leaf in sorted(self._differing)]


class MerkleTree(HashTree):
    """A tree of hashes over keys and the digests of their values.

    Example:
        >>> here, there = MerkleTree(), MerkleTree()
        >>> for tree in (here, there):
        ...     tree.put("apple", b"red")
        >>> there.put("pear", b"green")
        >>> [leaf.leaf == here.leaf_of("pear") for leaf in here.diff(there)]
        [True]
    """

    kind = "merkle"
    _envelope = Envelope(kind, 1, tuple[int, int, int, int, list[tuple[int, list[tuple[int, bytes]]]]])

    def __init__(self, *, depth: int = 4, fanout: int = 16, start: int = 0, end: int = HASH_COUNT) -> None:
        super().__init__(depth=depth, fanout=fanout, start=start, end=end)
        # For each used leaf, the digests of its values by key hash.
        self._leaves: dict[int, dict[int, bytes]] = {}
        # Digests by level and position; only of nodes that are not empty.
        self._nodes: list[dict[int, bytes]] = [{} for _ in range(depth + 1)]
        self._dirty: dict[int, None] = {}

    def put(self, key: Key, value: bytes) -> None:
        """Set a key's value; the tree stores only its digest."""
        leaf = self.leaf_of(key)
        self._leaves.setdefault(leaf, {})[hash_key(key)] = xxhash.xxh3_128_digest(value)
        self._dirty[leaf] = None

    def remove(self, key: Key) -> None:
        """Remove a key; does nothing if it is absent."""
        leaf = self.leaf_of(key)
        entries = self._leaves.get(leaf, {})
        if entries.pop(hash_key(key), None) is not None:
            self._dirty[leaf] = None
            if not entries:
                del self._leaves[leaf]

    def update(self, items: Mapping[Key, bytes]) -> None:
        """Set the values of many keys."""
        for key, value in items.items():
            self.put(key, value)

    def digests(self, nodes: Sequence[tuple[int, int]]) -> list[bytes]:
        """Return the digests of nodes, updated after changes; empty bytes for empty nodes."""
        self._refresh()
        return [self._nodes[level].get(place, b"") for level, place in nodes]

    def leaf_digest_count(self) -> int:
        """Return the number of leaves that are not empty."""
        return len(self._leaves)

    def hashes_in(self, leaf: int) -> list[int]:
        """Return the hashes of the keys in a leaf, ascending."""
        return sorted(self._leaves.get(leaf, {}))

    def _contents(self) -> list[tuple[int, Any]]:
        return [(leaf, sorted(entries.items())) for leaf, entries in sorted(self._leaves.items())]

    def _fill(self, leaf: int, content: Any) -> None:
        bounds = self.range_of(leaf) if 0 <= leaf < self.leaf_count else None
        if bounds is None or not content or leaf in self._leaves:
            raise BadContent("the leaves of a Merkle tree must be unique, in range and not empty")
        if any(not bounds.start <= h < bounds.end or len(d) != DIGEST_BYTES for h, d in content):
            raise BadContent("a leaf of a Merkle tree contains keys outside its range")
        self._leaves[leaf] = dict(content)
        self._dirty[leaf] = None

    def _refresh(self) -> None:
        """Compute the digests of changed leaves and of all nodes above them."""
        for leaf in self._dirty:
            entries = sorted(self._leaves.get(leaf, {}).items())
            content = b"".join(key_hash.to_bytes(8, "little") + digest for key_hash, digest in entries)
            self._set(self.depth, leaf, content)
        changed = list(self._dirty)
        self._dirty = {}
        for level in range(self.depth - 1, -1, -1):
            changed = list(dict.fromkeys(place // self.fanout for place in changed))
            below = self._nodes[level + 1]
            for place in changed:
                first = place * self.fanout
                # Include empty children as zeros; otherwise keys could move between leaves without changing the digest.
                digests = [below.get(child, b"") for child in range(first, first + self.fanout)]
                content = b"".join(digest or b"\0" * DIGEST_BYTES for digest in digests) if any(digests) else b""
                self._set(level, place, content)

    def _set(self, level: int, place: int, content: bytes) -> None:
        if content:
            self._nodes[level][place] = xxhash.xxh3_128_digest(content)
        else:
            self._nodes[level].pop(place, None)


class XorTree(HashTree):
    """A tree of xors, updated without the other keys of a leaf, and mergeable with trees of other keys.

    Example:
        >>> parts = [XorTree(), XorTree()]
        >>> parts[0].toggle("apple", b"red"); parts[1].toggle("pear", b"green")
        >>> whole = XorTree()
        >>> whole.toggle("pear", b"green"); whole.toggle("apple", b"red")
        >>> parts[0].merge(parts[1]) == whole
        True
    """

    kind = "xor-tree"
    _envelope = Envelope(kind, 1, tuple[int, int, int, int, list[tuple[int, int]]])

    def __init__(self, *, depth: int = 4, fanout: int = 16, start: int = 0, end: int = HASH_COUNT) -> None:
        super().__init__(depth=depth, fanout=fanout, start=start, end=end)
        # By level, the xor of each node where it is not 0.
        self._nodes: list[dict[int, int]] = [{} for _ in range(depth + 1)]

    def toggle(self, key: Key, value: bytes) -> None:
        """Add a key's value, or remove it if it is present; to update a key, toggle its old and its new value."""
        place = self.leaf_of(key)
        # Key and value are mixed, so that swapping the values of two keys changes the xor.
        entry = mix64(hash_key(key) + mix64(xxhash.xxh3_64_intdigest(value)) & _MASK)
        self._xor(place, entry)

    def replace(self, key: Key, *, old: bytes | None, new: bytes | None) -> None:
        """Change a key's value; None means absent."""
        for value in (old, new):
            if value is not None:
                self.toggle(key, value)

    def merge(self, other: "XorTree") -> "XorTree":
        """Return the tree of both; a pair in both trees cancels out. Raise `Incompatible` for different shapes."""
        if self._shape() != other._shape():
            raise Incompatible(f"trees of shapes {self._shape()} and {other._shape()} cannot be merged")
        made = XorTree(depth=self.depth, fanout=self.fanout, start=self.start, end=self.end)
        for tree in (self, other):
            for place, entry in sorted(tree._nodes[tree.depth].items()):
                made._xor(place, entry)
        return made

    def digests(self, nodes: Sequence[tuple[int, int]]) -> list[bytes]:
        """Return the xors of nodes, 8 bytes each."""
        return [self._nodes[level].get(place, 0).to_bytes(8, "little") for level, place in nodes]

    def leaf_digest_count(self) -> int:
        """Return the number of leaves whose xor is not 0."""
        return len(self._nodes[self.depth])

    def _contents(self) -> list[tuple[int, Any]]:
        return sorted(self._nodes[self.depth].items())

    def _fill(self, leaf: int, content: Any) -> None:
        if not 0 <= leaf < self.leaf_count or not 0 < content <= _MASK or leaf in self._nodes[self.depth]:
            raise BadContent("the leaves of a xor tree must be unique, in range and not 0")
        self._xor(leaf, content)

    def _xor(self, place: int, entry: int) -> None:
        for level in range(self.depth, -1, -1):
            nodes = self._nodes[level]
            changed = nodes.get(place, 0) ^ entry
            if changed:
                nodes[place] = changed
            else:
                nodes.pop(place, None)
            place //= self.fanout
