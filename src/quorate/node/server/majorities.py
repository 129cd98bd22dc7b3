"""Checks whether the nodes that remain after an administrative command can still accept writes."""

from collections.abc import Collection

from quorate.kernel import NodeId


def has_majority(voters: Collection[NodeId], able: Collection[NodeId]) -> bool:
    """Return whether most voters are among the able nodes."""
    return 2 * sum(node in able for node in voters) > len(voters)


def missing_majority(name: str, voters: Collection[NodeId], working: Collection[NodeId]) -> str | None:
    """Return why a group or range with these voters would have no majority; None if it would have one."""
    if has_majority(voters, working):
        return None
    away = sorted(node for node in voters if node not in working)
    return f"{name} would have no majority: of nodes {sorted(voters)}, nodes {away} are down or behind"
