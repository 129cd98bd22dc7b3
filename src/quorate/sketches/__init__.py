"""Probabilistic data structures: membership filters, counters, hash trees and set reconciliation.

The envelopes of these kinds have the following payloads:

- `merkle`, `xor-tree`: `[depth, fanout, start, last, [[leaf, content]…]]`. The content is `[[key hash, digest]…]` or
  the xor.

Limits and deviations:

- Counters of a counting Bloom filter stop at 15, and are then never decremented.
- A cuckoo filter holds at most 8 equal keys, and its size is a power of two. After 500 moves, `add` raises `Full` and
  changes nothing.
- Each doubling of a quotient filter takes one bit from the remainder. `from_bytes` rejects more than 2²⁴ slots by
  default.
- An invertible table for d differences has 36 + 1.5 d cells, and fails to decode in under 1 % of cases. If
  `is_complete` is false, retry with a larger one. It uses four hashes per key, because small tables with three fail too
  often.
"""

from quorate.sketches.blocked import BlockedBloomFilter
from quorate.sketches.bloom import BloomFilter, CountingBloomFilter, ScalableBloomFilter, bloom_size
from quorate.sketches.common import BadCapacity, BadErrorRate, Full, Incompatible, NotThere
from quorate.sketches.countmin import CountMin
from quorate.sketches.cuckoo import CuckooFilter
from quorate.sketches.filters import Filter, GrowingFilter
from quorate.sketches.fuse import BinaryFuseFilter
from quorate.sketches.hyperloglog import HyperLogLog
from quorate.sketches.iblt import Difference, InvertibleTable
from quorate.sketches.merkle import HashTree, LeafRange, MerkleTree, TreeWalk, XorTree
from quorate.sketches.quotient import CountingQuotientFilter, QuotientFilter

__all__ = [
    "BadCapacity",
    "BadErrorRate",
    "BinaryFuseFilter",
    "BlockedBloomFilter",
    "BloomFilter",
    "CountMin",
    "CountingBloomFilter",
    "CountingQuotientFilter",
    "CuckooFilter",
    "Difference",
    "Filter",
    "Full",
    "GrowingFilter",
    "HashTree",
    "HyperLogLog",
    "Incompatible",
    "InvertibleTable",
    "LeafRange",
    "MerkleTree",
    "NotThere",
    "QuotientFilter",
    "ScalableBloomFilter",
    "TreeWalk",
    "XorTree",
    "bloom_size",
]
