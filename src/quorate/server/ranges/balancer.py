"""The plan of the balancer: which ranges to move next. It is a function of the directory, so any node can continue."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from functools import cache, lru_cache
from typing import Final, TypeAlias

from msgspec.structs import astuple

from quorate.kernel import NodeId
from quorate.server.config import Site
from quorate.server.ranges.directory import Report
from quorate.server.ranges.exchange import Move

_Path: TypeAlias = tuple[str, ...]
"""Data centre, zone and rack."""

_MOVE_COUNT_MAX: Final = 4


def plan(
    reports: Sequence[Report],
    members: Sequence[NodeId],
    usable: Sequence[NodeId],
    replica_count: int,
    sites: Mapping[NodeId, Site],
) -> Iterator[tuple[Report, Move]]:
    """Yield a few moves that empty former members, spread each range over sites, and even out copies and leaders.

    Args:
        reports: all ranges.
        members: the nodes that may keep copies.
        usable: those that can take more, because they are reachable and have space.
        replica_count: the number of copies that each range should have.
        sites: the locations of nodes.
    """
    copies = Counter(node for report in reports for node in report.applied.configuration.members)
    leaders = Counter(report.leader for report in reports)
    resting = [report for report in reports if report.applied.configuration.members == report.voters]
    budget = _MOVE_COUNT_MAX - (len(reports) - len(resting))
    paths = {node: astuple(sites.get(node, Site()))[:3] for node in (*copies, *usable)}
    # Many ranges have the same voters.
    next_voters = cache(lambda voters: _next_voters(voters, copies, members, usable, replica_count, paths))
    for report in resting:
        if budget <= 0:
            return
        voters = next_voters(report.voters)
        leader = min((node for node in voters if node in usable), key=leaders.__getitem__, default=None)
        if voters != report.voters:
            copies.subtract(report.voters)
            copies.update(voters)
            next_voters.cache_clear()
            yield report, Move(report.voters, voters)
        elif leader is not None and report.leader is not None and leaders[report.leader] > leaders[leader] + 1:
            leaders.update({report.leader: -1, leader: 1})
            yield report, Move(voters, voters, leader)
        else:
            continue
        budget -= 1


def _next_voters(
    voters: tuple[NodeId, ...],
    copies: Counter[NodeId],
    members: Sequence[NodeId],
    usable: Sequence[NodeId],
    count: int,
    paths: Mapping[NodeId, _Path],
) -> tuple[NodeId, ...]:
    """Return the voters of a range after adding, removing or replacing at most one."""

    def crowding(node: NodeId, without: NodeId) -> tuple[int, ...]:
        return _crowding(paths[node], *[paths[other] for other in voters if other != without])

    sources = sorted(
        voters,
        key=lambda node: (node not in members, node not in usable, crowding(node, node), copies[node]),
        reverse=True,
    )
    # The emptiest node of each location.
    candidates = sorted(usable, key=copies.__getitem__)[::-1]
    targets = list({paths[node]: node for node in candidates if node not in voters}.values())
    if len(voters) > count:
        return tuple(sorted(sources[1:]))
    if len(voters) < count and targets:
        return tuple(sorted((*voters, min(targets, key=lambda node: (crowding(node, node), copies[node])))))
    # While a voter is not usable, only that one is replaced, so that the range keeps its healthy copies.
    for source in sources[: None if sources[0] in usable else 1] if targets else ():
        cost, target = min(((crowding(node, source), copies[node] + 1), node) for node in targets)
        if source not in members or cost < (crowding(source, source), copies[source]):
            return tuple(sorted(target if node == source else node for node in voters))
    return voters


@lru_cache(maxsize=10_000)
def _crowding(own: _Path, *others: _Path) -> tuple[int, ...]:
    """Return how many of the other nodes share the data centre, the zone and the rack of a node."""
    return tuple(sum(other[:depth] == own[:depth] for other in others) for depth in (1, 2, 3))
