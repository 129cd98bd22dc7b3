"""Consistency levels: how many of which owners must answer. Source: Cassandra's consistency levels."""

from collections.abc import Collection, Container
from typing import Final, TypeAlias

import msgspec

from quorate.base.common.options import LEVELS
from quorate.kernel import NodeId
from quorate.kernel.errors import UsageError

COUNTS: Final = {"ONE": 1, "TWO": 2, "THREE": 3}
READ_LEVELS: Final = tuple(level for level in LEVELS if level not in {"NONE", "ANY"})

Grouping: TypeAlias = tuple[tuple[str, tuple[NodeId, ...]], ...]
"""The owners of a key in one topology, by data centre; in each, the most preferred first."""


class Need(msgspec.Struct, frozen=True):
    """At least `count` of `nodes` must answer."""

    nodes: tuple[NodeId, ...]
    count: int

    def is_met(self, answered: Container[NodeId]) -> bool:
        """Return whether enough of the nodes have answered."""
        left = self.count
        for node in self.nodes:
            if node in answered:
                left -= 1
        return left <= 0


def check_level(level: str, *, is_read: bool) -> None:
    """Raise `UsageError` unless a word is a level for reads, or for writes."""
    if level in (READ_LEVELS if is_read else LEVELS) or (level.isascii() and level.isdigit() and int(level) > 0):
        return
    kind = "reads" if is_read else "writes"
    raise UsageError(
        f"level for {kind} must be a number or one of {', '.join(READ_LEVELS if is_read else LEVELS)}, got {level!r}"
    )


def needs_of(level: str, grouping: Grouping, datacenter: str) -> tuple[Need, ...]:
    """Return the needs of a level for the owners of a key.

    Args:
        level: checked by `check_level`.
        grouping: the owners.
        datacenter: the coordinator's own, for the LOCAL_ levels.

    Returns:
        Needs, all of which must be met; empty for NONE and ANY. A need may exceed the number of its nodes: then the
        level cannot be met.
    """
    all_nodes = tuple(node for _, nodes in grouping for node in nodes)
    local = next((nodes for name, nodes in grouping if name == datacenter), ())
    match level:
        case "NONE" | "ANY":
            return ()
        case "QUORUM":
            return (Need(all_nodes, majority(all_nodes)),)
        case "ALL":
            return (Need(all_nodes, len(all_nodes)),)
        case "LOCAL_ONE":
            return (Need(local, 1),)
        case "LOCAL_QUORUM":
            return (Need(local, majority(local)),)
        case "EACH_QUORUM":
            return tuple(Need(nodes, majority(nodes)) for _, nodes in grouping)
        case _:
            return (Need(all_nodes, COUNTS.get(level) or int(level)),)


def majority(nodes: Collection[NodeId]) -> int:
    """Return the size of a majority; 1 for no nodes, which cannot be met."""
    return len(nodes) // 2 + 1
