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
"""

from quorate.kernel.deprecation import keep_old_names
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

keep_old_names(__name__)
