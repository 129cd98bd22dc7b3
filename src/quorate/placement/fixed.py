"""Fixed partitions: a constant number of equal parts of the hash space, and a table of their owners.

Partitions never split, so files, Merkle trees and movement can be organised by partition. Any `spacing` neighbouring
partitions have different owners if possible, so the first `spacing` owners of a key are simply those of the next
partitions. A change of nodes moves the fewest partitions that balance the counts.

Source: Dynamo (2007), strategy 3 of section 6.2; claims and `target_n_val` as in Riak.
"""

from collections.abc import Iterable, Sequence
from typing import Any, Final, Self

from quorate.kernel import BadContent, Envelope, errors
from quorate.placement.nodes import Node, NodeLike, NodeName, checked_nodes
from quorate.placement.slots import SlotPlacement

PARTITION_COUNT: Final = 1024
PARTITION_COUNT_MAX: Final = 1 << 20
SPACING: Final = 4


class FixedPartitions(SlotPlacement):
    """A table of partitions and their owners.

    Example:
        >>> table = FixedPartitions(["a", "b", "c"], partition_count=64)
        >>> table.partition("cart:7"), table.owners("cart:7", 2)
        (30, ('c', 'a'))
        >>> larger, plan = table.with_nodes(added=["d"])
        >>> len(plan.moves), plan.proof().is_minimal
        (16, True)
    """

    kind = "fixed"
    _envelope = Envelope("fixed-partitions", 1, tuple[tuple[Node, ...], int, list[int]])
    _noun = "table of partitions"

    def __init__(
        self,
        nodes: Iterable[NodeLike],
        *,
        partition_count: int = PARTITION_COUNT,
        spacing: int = SPACING,
        assignment: Sequence[NodeName] | None = None,
    ) -> None:
        """Create a table.

        Args:
            nodes: the nodes; their numbers of partitions are proportional to their weights.
            partition_count: a power of two, at least the number of nodes.
            spacing: number of consecutive partitions that should have different owners.
            assignment: the owner of each partition; None to distribute them evenly.
        """
        checked = checked_nodes(nodes)
        if partition_count & (partition_count - 1) or not len(checked) <= partition_count <= PARTITION_COUNT_MAX:
            raise errors.UsageError(
                f"partition_count must be a power of two from the number of nodes to 2**20, got {partition_count}"
            )
        if spacing < 1:
            raise errors.UsageError(f"spacing must be 1 or more, got {spacing}")
        self.spacing = spacing
        places = {node.name: place for place, node in enumerate(checked)}
        if assignment is None:
            slots = _reassign(checked, [-1] * partition_count, spacing)
        elif len(assignment) == partition_count and all(name in places for name in assignment):
            slots = [places[name] for name in assignment]
        else:
            raise errors.UsageError("assignment must name one of the nodes for each partition")
        super().__init__(checked, slots)

    def partition(self, key: bytes | str | int) -> int:
        """Return the partition of a key, from 0."""
        return self.slot_of_key(key)

    def _changed(self, remaining: tuple[Node, ...], joining: tuple[Node, ...], leaving: tuple[Node, ...]) -> Self:
        del leaving
        nodes = checked_nodes([*remaining, *joining])
        places = {node.name: place for place, node in enumerate(nodes)}
        kept = [places.get(self.names[place], -1) for place in self.slots]
        return self._built((nodes, self.spacing, _reassign(nodes, kept, self.spacing)))

    def _parts(self) -> Any:
        return self.nodes, self.spacing, self.slots

    @classmethod
    def _built(cls, parts: Any) -> Self:
        nodes, spacing, slots = parts
        if not all(0 <= place < len(nodes) for place in slots):
            raise BadContent("the owner of a partition must be one of the nodes")
        names = [nodes[place].name for place in slots]
        return cls(nodes, partition_count=len(slots), spacing=spacing, assignment=names)


def _reassign(nodes: Sequence[Node], slots: Sequence[int], spacing: int) -> list[int]:
    """Move partitions without an owner (-1), and surplus partitions, to nodes that have too few."""
    slots = list(slots)
    held = [0] * len(nodes)
    for place in slots:
        if place >= 0:
            held[place] += 1
    deficits = [target - count for target, count in zip(_target_counts(nodes, held, len(slots)), held, strict=True)]
    for slot, place in enumerate(slots):
        if place < 0:
            _assign(slots, slot, deficits, spacing)
    # Two passes: first only moves that respect the spacing, then all surplus partitions.
    for is_strict in (True, False):
        # A stride that visits all slots spreads the moves over the ring, so that neighbours go to different nodes.
        for step in range(len(slots)):
            slot = step * 5 % len(slots) if len(slots) > 1 else 0
            place = slots[slot]
            if deficits[place] < 0 and (not is_strict or _distant_nodes(slots, slot, deficits, spacing)):
                deficits[place] += 1
                _assign(slots, slot, deficits, spacing)
    assert not any(deficits), "every node has its target number of partitions"
    return slots


def _assign(slots: list[int], slot: int, deficits: list[int], spacing: int) -> None:
    """Assign a partition to the node with the largest deficit, preferably one that owns no neighbouring partition."""
    choices = _distant_nodes(slots, slot, deficits, spacing) or [p for p, count in enumerate(deficits) if count > 0]
    best = max(choices, key=lambda place: deficits[place])
    deficits[best] -= 1
    slots[slot] = best


def _distant_nodes(slots: Sequence[int], slot: int, deficits: Sequence[int], spacing: int) -> list[int]:
    count = len(slots)
    near = {slots[(slot + step) % count]: None for step in range(1 - spacing, spacing) if step}
    return [place for place, deficit in enumerate(deficits) if deficit > 0 and place not in near]


def _target_counts(nodes: Sequence[Node], held: Sequence[int], partition_count: int) -> list[int]:
    """Return each node's target number of partitions: by weight, the remainder where it causes fewest moves."""
    total = sum(node.weight for node in nodes)
    exact = [partition_count * node.weight / total for node in nodes]
    targets = [int(share) for share in exact]
    # First nodes that already have more than their rounded-down share, then the largest remainders.
    order = sorted(range(len(nodes)), key=lambda p: (held[p] <= targets[p], targets[p] - exact[p], p))
    for place in order[: partition_count - sum(targets)]:
        targets[place] += 1
    return targets
