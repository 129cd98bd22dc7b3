"""An append-only Merkle tree with proofs of inclusion. Unlike those in `sketches`, it uses a cryptographic hash.

Source      RFC 9162 (Certificate Transparency), section 2.1.
"""

from collections.abc import Callable, Sequence
from hashlib import sha256


def _leaf_hash(leaf: bytes) -> bytes:
    return sha256(b"\0" + leaf).digest()


def _inner_hash(left: bytes, right: bytes) -> bytes:
    return sha256(b"\1" + left + right).digest()


def _splits(place: int, leaf_count: int) -> list[tuple[int, int]]:
    """Return the ranges of leaves beside the path from a leaf to the root."""
    start, end, ranges = 0, leaf_count, []
    while end - start > 1:
        middle = start + (1 << (end - start - 1).bit_length() - 1)
        ranges.append((middle, end) if place < middle else (start, middle))
        start, end = (start, middle) if place < middle else (middle, end)
    return ranges[::-1]


def includes(root: bytes, leaf: bytes, path: Sequence[bytes], *, place: int, leaf_count: int) -> bool:
    """Return whether a path proves that a leaf is at a place, counted from 0, in the tree with this root."""
    ranges, digest = _splits(place, leaf_count), _leaf_hash(leaf)
    if not 0 <= place < leaf_count or [len(sibling) for sibling in path] != [32] * len(ranges):
        return False
    for (start, _end), sibling in zip(ranges, path, strict=True):
        digest = _inner_hash(digest, sibling) if start > place else _inner_hash(sibling, digest)
    return digest == root


class Tree:
    """The hashes of all complete subtrees.

    Args:
        leaf_count: the number of leaves so far.
        stored: returns a hash that the owner has moved out of `hashes`.
    """

    def __init__(self, leaf_count: int = 0, stored: Callable[[int, int], bytes] = lambda _start, _end: b"") -> None:
        self.leaf_count = leaf_count
        # Range of leaves → its hash.
        self.hashes: dict[tuple[int, int], bytes] = {}
        self._stored = stored

    def append(self, leaf: bytes) -> None:
        """Add a leaf. Complexity: two hashes on average."""
        end = self.leaf_count = self.leaf_count + 1
        digest = self.hashes[end - 1, end] = _leaf_hash(leaf)
        width = 1
        while not end & width:
            start = end - 2 * width
            digest = self.hashes[start, end] = _inner_hash(self._hash(start, end - width), digest)
            width *= 2

    def root(self) -> bytes:
        """Return the hash of all leaves; there must be one."""
        return self._hash(0, self.leaf_count)

    def path(self, place: int, leaf_count: int) -> tuple[bytes, ...]:
        """Return the proof for a leaf in the tree of the first leaves. Complexity: O(log n)."""
        return tuple(self._hash(start, end) for start, end in _splits(place, leaf_count))

    def _hash(self, start: int, end: int) -> bytes:
        middle = start + (1 << (end - start).bit_length() - 1)
        if middle == end:
            return self.hashes.get((start, end)) or self._stored(start, end)
        return _inner_hash(self._hash(start, middle), self._hash(middle, end))
