"""Data placement: the owners of each key, and the data that moves when nodes are added or removed.

The envelopes of these kinds have the following payloads:

- `ring`: `[nodes, virtual nodes, allocation, tokens in node order]`
- `fixed-partitions`: `[nodes, spacing, position in nodes of each owner]`
- `ranges`: `[nodes, replica count, [[start, owners]…]]`
- `rendezvous`, `jump`, `modulo`: The nodes
- `anchor`: `[nodes, capacity, removed buckets in order, buckets of the nodes]`
- `maglev`: `[nodes, slot count]`
- `bounded-load`: `[nodes, partition count, load factor]`
- `directory`: `[ring, [[key, owners]…]]`

Details of single placements:

- Weighted rendezvous computes batches key by key, because a vectorised logarithm may differ in its last bit.
- `BoundedLoad` limits partitions, not keys, so the placement depends only on its nodes.

Jump and anchor find further owners by hashing again. Maglev takes the slot from the upper bits of the hash, so its
plans are exact. Neighbouring fixed partitions have different owners where possible, and further copies may move
needlessly.

Limits and deviations:

- Node names are all integers or all strings. Weights are from 0.001 to 1,000; jump, anchor and modulo have no weights.
- Keys are hashed with XXH3, text as UTF-8 and integers as 8 bytes. Ranges order keys as bytes, integers big endian, and
  merge only if their owners are equal.
- A ring has up to 4,096 tokens per node. Partitions, slots and an anchor's capacity go up to 2²⁰.
- Rendezvous, jump, anchor and modulo have no ranges with constant owners. Their plans and risks are estimated from
  8,192 probes.
- The number of fixed partitions is a power of two.
- Maglev needs a prime number of slots, at least 100 per node.
- The plan of a `Directory` covers its table; `default_plan` covers the ring.
"""

from quorate.placement.anchor import AnchorHash
from quorate.placement.bounded import BoundedLoad
from quorate.placement.comparison import (
    ComparisonRow,
    balance,
    compare,
    loss_probability,
    repair_fanout,
    replica_sets,
)
from quorate.placement.directory import Directory
from quorate.placement.fixed import FixedPartitions
from quorate.placement.functions import Jump, Modulo, Rendezvous
from quorate.placement.maglev import Maglev
from quorate.placement.nodes import (
    BadWeight,
    Node,
    NodeLike,
    NodeName,
    NoNodes,
    RepeatedNode,
    TooFewNodes,
    UnknownNode,
)
from quorate.placement.placement import HashPlacement, Placement
from quorate.placement.plans import Cell, Move, MovementPlan, Proof
from quorate.placement.ranges import BadRange, HotSpot, KeyRange, RangePlacement, ordered_key
from quorate.placement.ring import Allocation, Ring

__all__ = [
    "Allocation",
    "AnchorHash",
    "BadRange",
    "BadWeight",
    "BoundedLoad",
    "Cell",
    "ComparisonRow",
    "Directory",
    "FixedPartitions",
    "HashPlacement",
    "HotSpot",
    "Jump",
    "KeyRange",
    "Maglev",
    "Modulo",
    "Move",
    "MovementPlan",
    "NoNodes",
    "Node",
    "NodeLike",
    "NodeName",
    "Placement",
    "Proof",
    "RangePlacement",
    "Rendezvous",
    "RepeatedNode",
    "Ring",
    "TooFewNodes",
    "UnknownNode",
    "balance",
    "compare",
    "loss_probability",
    "ordered_key",
    "repair_fanout",
    "replica_sets",
]
