"""Index for comparisons: a digest per key, and the xor of the digests over any run of hashes.

Theory. The index is a Merkle tree with xors as digests: updating a key needs only its old and its new digest, not the
other keys of its leaf (as in Riak's Tictac trees). Only two levels are stored, 65,536 leaves and blocks of 256 leaves;
any other node is the xor of a run of these, computed on demand. One index therefore serves all ranges. A new topology
does not change it, while a tree per range would have to be rebuilt (Dynamo, section 4.7).

Source      Merkle 1987; Riak's Tictac trees (xor, updated in place).
Complexity  `put` O(1); `xor` of a run O(256 + 256 + keys in the two leaves at its ends).
Bounds      Equal xors of different content: 2⁻⁶⁴ by chance. A client that chooses values can construct equal digests
            (XXH3 is not cryptographic); such a key is left to read repair.
"""

import sys
from array import array
from collections.abc import Iterator
from functools import reduce
from operator import xor
from typing import Final

import xxhash

from quorate.kernel import HASH_COUNT, hash_key
from quorate.protocols.anti_entropy.intervals import Interval

LEAF_SHIFT: Final = 48
LEAF_COUNT: Final = 1 << 16
BLOCK_SHIFT: Final = 8
BLOCK_LEAVES: Final = 1 << BLOCK_SHIFT
DIGEST_BYTES: Final = 8
_LEAF_MASK: Final = (1 << LEAF_SHIFT) - 1


def digest_of(key: bytes, cell: bytes) -> int:
    """Return the digest of a key and its cell; 0 for an empty cell.

    The digest includes the key, so that swapping the values of two keys is detected.
    """
    return (xxhash.xxh3_64_intdigest(cell, seed=hash_key(key)) or 1) if cell else 0


class Index:
    """The keys of one node and their digests.

    Invariants: the xor of a leaf or block is that of its digests; `key_count` is the number of keys in all leaves.

    Example:
        >>> index = Index()
        >>> index.put(b"apple", 5), index.put(b"pear", 9)
        (None, None)
        >>> index.xor(Interval(0, HASH_COUNT)) == 5 ^ 9
        True
    """

    def __init__(self) -> None:
        # Leaf → key → digest; empty leaves are absent.
        self._leaves: dict[int, dict[bytes, int]] = {}
        self._leaf_xors = array("Q", bytes(DIGEST_BYTES * LEAF_COUNT))
        self._block_xors = array("Q", bytes(DIGEST_BYTES * (LEAF_COUNT // BLOCK_LEAVES)))
        self._block_counts = array("Q", bytes(DIGEST_BYTES * (LEAF_COUNT // BLOCK_LEAVES)))
        self.key_count = 0

    def put(self, key: bytes, digest: int) -> None:
        """Set the digest of a key; 0 removes the key. Complexity: O(1)."""
        number = hash_key(key) >> LEAF_SHIFT
        leaf = self._leaves.get(number)
        before = 0 if leaf is None else leaf.get(key, 0)
        if before == digest:
            return
        if leaf is None:
            leaf = self._leaves[number] = {}
        block = number >> BLOCK_SHIFT
        if not before:
            self.key_count += 1
            self._block_counts[block] += 1
        if digest:
            leaf[key] = digest
        else:
            del leaf[key]
            self.key_count -= 1
            self._block_counts[block] -= 1
            if not leaf:
                del self._leaves[number]
        change = before ^ digest
        self._leaf_xors[number] ^= change
        self._block_xors[block] ^= change

    def digest(self, key: bytes) -> int:
        """Return the digest of a key; 0 if it is absent."""
        return self._leaves.get(hash_key(key) >> LEAF_SHIFT, {}).get(key, 0)

    def xor(self, run: Interval) -> int:
        """Return the xor of the digests of all keys in a run of hashes."""
        first, behind = -(-run.start >> LEAF_SHIFT), run.end >> LEAF_SHIFT
        if first > behind:
            # The run is inside one leaf.
            return self._partial(run)
        total = 0
        if run.start & _LEAF_MASK:
            total ^= self._partial(Interval(run.start, first << LEAF_SHIFT))
        if run.end & _LEAF_MASK:
            total ^= self._partial(Interval(behind << LEAF_SHIFT, run.end))
        block, block_behind = -(-first >> BLOCK_SHIFT), behind >> BLOCK_SHIFT
        if block >= block_behind:
            return total ^ self._xor_of_leaves(first, behind)
        total = reduce(xor, self._block_xors[block:block_behind], total)
        total ^= self._xor_of_leaves(first, block << BLOCK_SHIFT)
        return total ^ self._xor_of_leaves(block_behind << BLOCK_SHIFT, behind)

    def _xor_of_leaves(self, first: int, behind: int) -> int:
        """Return the xor of a run of leaves. Those in blocks without keys are not read."""
        has_keys = any(self._block_counts[first >> BLOCK_SHIFT : -(-behind >> BLOCK_SHIFT)])
        return reduce(xor, self._leaf_xors[first:behind], 0) if has_keys else 0

    def count_up_to(self, run: Interval, limit: int) -> int:
        """Return the number of keys in a run of hashes; if it exceeds the limit, any number above the limit.

        Complexity: O(256 + keys found).
        """
        first, behind = run.start >> LEAF_SHIFT, -(-run.end >> LEAF_SHIFT)
        block, block_behind = -(-first >> BLOCK_SHIFT), behind >> BLOCK_SHIFT
        whole = sum(self._block_counts[block:block_behind]) if block < block_behind else 0
        if whole > limit:
            return whole
        count = 0
        for _ in self.items(run):
            count += 1
            if count > limit:
                break
        return count

    def items(self, run: Interval) -> Iterator[tuple[bytes, int]]:
        """Yield the keys in a run of hashes with their digests, leaves ascending.

        Complexity: O(leaves + keys).
        """
        first, behind = run.start >> LEAF_SHIFT, -(-run.end >> LEAF_SHIFT)
        for number in self._numbers(first, behind):
            leaf = self._leaves[number]
            start = number << LEAF_SHIFT
            if run.start <= start and start + _LEAF_MASK < run.end:
                yield from leaf.items()
            else:
                yield from ((key, digest) for key, digest in leaf.items() if run.start <= hash_key(key) < run.end)

    def _numbers(self, first: int, behind: int) -> list[int]:
        """Return the used leaves in a range, ascending, by the faster of two methods; skip blocks without keys."""
        if len(self._leaves) < behind - first:
            return sorted(number for number in self._leaves if first <= number < behind)
        return [
            number
            for number in range(first, behind)
            if self._block_counts[number >> BLOCK_SHIFT] and number in self._leaves
        ]

    def _partial(self, run: Interval) -> int:
        return reduce(xor, (digest for _, digest in self.items(run)), 0)

    def byte_count(self) -> int:
        """Return the approximate memory in bytes, without the keys themselves. Complexity: O(keys)."""
        fixed = sum(sys.getsizeof(part) for part in (self._leaf_xors, self._block_xors, self._block_counts))
        leaves = sum(sys.getsizeof(leaf) + sum(map(sys.getsizeof, leaf.values())) for leaf in self._leaves.values())
        return fixed + sys.getsizeof(self._leaves) + leaves

    def check(self) -> None:
        """Raise AssertionError unless the invariants hold. Complexity: O(keys + leaves)."""
        assert self.key_count == sum(map(len, self._leaves.values())), "key_count is the number of keys"
        leaf_xors, block_xors, counts = [0] * LEAF_COUNT, [0] * len(self._block_xors), [0] * len(self._block_counts)
        for number, leaf in self._leaves.items():
            leaf_xors[number] = reduce(xor, leaf.values(), 0)
            block_xors[number >> BLOCK_SHIFT] ^= leaf_xors[number]
            counts[number >> BLOCK_SHIFT] += len(leaf)
        assert list(self._leaf_xors) == leaf_xors, "a leaf's xor is the xor of its digests"
        assert list(self._block_xors) == block_xors, "a block's xor is that of its leaves"
        assert list(self._block_counts) == counts, "a block's count is its number of keys"
        assert HASH_COUNT >> LEAF_SHIFT == LEAF_COUNT, "leaves cover all hashes"
