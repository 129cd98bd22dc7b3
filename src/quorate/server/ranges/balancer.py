"""The plan of the balancer: which ranges to move next. It is a function of the directory, so any node can continue."""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from quorate.kernel import NodeId
from quorate.server.ranges.directory import Report
from quorate.server.ranges.exchange import Move

_MOVE_COUNT_MAX: Final = 4


def plan(
    reports: Sequence[Report], members: Sequence[NodeId], usable: Sequence[NodeId], replica_count: int
) -> Iterator[tuple[Report, Move]]:
    """Yield a few moves that empty former members, and even out the number of copies and of leaders per node.

    Args:
        reports: all ranges.
        members: the nodes that may keep copies.
        usable: those that can take more, because they are reachable and have space.
        replica_count: the number of copies that each range should have.
    """
    copies = Counter(node for report in reports for node in report.applied.configuration.members)
    leaders = Counter(report.leader for report in reports)
    resting = [report for report in reports if report.applied.configuration.members == report.voters]
    budget = _MOVE_COUNT_MAX - (len(reports) - len(resting))
    for report in resting:
        if budget <= 0:
            return
        voters = _next_voters(report.voters, copies, members, usable, replica_count)
        leader = min((node for node in voters if node in usable), key=leaders.__getitem__, default=None)
        if voters != report.voters:
            copies.subtract(report.voters)
            copies.update(voters)
            yield report, Move(report.voters, voters)
        elif leader is not None and report.leader is not None and leaders[report.leader] > leaders[leader] + 1:
            leaders.update({report.leader: -1, leader: 1})
            yield report, Move(voters, voters, leader)
        else:
            continue
        budget -= 1


def _next_voters(
    voters: tuple[NodeId, ...], copies: Counter[NodeId], members: Sequence[NodeId], usable: Sequence[NodeId], count: int
) -> tuple[NodeId, ...]:
    """Return the voters of a range after adding, removing or replacing at most one."""
    source = max(voters, key=lambda node: (node not in members, node not in usable, copies[node]))
    target = min((node for node in usable if node not in voters), key=copies.__getitem__, default=None)
    others = tuple(node for node in voters if node != source)
    if len(voters) > count:
        return others
    if target is None:
        return voters
    if len(voters) < count:
        return tuple(sorted((*voters, target)))
    is_better = source not in members or copies[source] > copies[target] + 1
    return tuple(sorted((*others, target))) if is_better else voters
