"""The plan of the balancer: which ranges to move next. It depends only on its arguments, so any node can continue.

In this order, it gives each range the right number of copies on nodes that may keep them, spreads these over sites and
empties nodes without space, evens out the copies, and evens out the leaders.

Convergence  A node carries some amount of each measure: ranges, bytes and requests. The imbalance is the sum of the
             squares of these amounts, each divided by the weight of its node. A move that is not required lowers it,
             and never puts copies closer together. So the moves end, and stay ended while the measures are the same.
             Bytes and requests are estimates, so differences within a margin do not count.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import chain, islice
from math import inf
from typing import Final, TypeAlias

from msgspec.structs import astuple

from quorate.kernel import NodeId
from quorate.node.server.config import Site
from quorate.node.server.ranges.directory import Report
from quorate.node.server.ranges.exchange import Move

_Path: TypeAlias = tuple[str, ...]
"""Data centre, zone and rack."""
_Cost: TypeAlias = tuple[float, ...]
"""The measures of a range, each relative to the average range. The first one is 1."""

_MOVE_COUNT_MAX: Final = 4
_MARGIN: Final = 0.1
"""As a share of what the average node carries."""
_ROUNDING: Final = 1e-6
# Smaller averages count as these, so that small or quiet ranges are only counted.
_AVERAGE_BYTES_MIN: Final = 1 << 20
_AVERAGE_REQUESTS_PER_S_MIN: Final = 20


class _Usage:
    """What each node carries."""

    def __init__(
        self, holdings: Sequence[tuple[NodeId, _Cost]], usable: Sequence[NodeId], sites: Mapping[NodeId, Site]
    ) -> None:
        self._usable = usable
        self._weights = {node: sites.get(node, Site()).weight for node in chain(usable, dict(holdings))}
        self._amounts = {node: [0.0] * len(holdings[0][1]) for node in self._weights}
        self._targets: dict[NodeId, list[NodeId]] = {}
        for node, cost in holdings:
            self.add(node, cost)
        totals, weight = map(sum, zip(*self._amounts.values(), strict=True)), sum(self._weights.values())
        self._margins = [_ROUNDING, *(_MARGIN * total / weight + _ROUNDING for total in islice(totals, 1, None))]

    def add(self, node: NodeId, cost: _Cost, sign: int = 1) -> None:
        """Give a range to a node, or with a negative sign take it away."""
        self._amounts[node] = [amount + sign * one for amount, one in zip(self._amounts[node], cost, strict=True)]
        self._targets.clear()

    def price(self, node: NodeId, cost: _Cost, sign: int = 1) -> float:
        """Return half of the amount by which `add` would change the imbalance."""
        pairs = zip(self._amounts[node], cost, strict=True)
        return sum([one * (sign * amount + one / 2) for amount, one in pairs]) / self._weights[node]

    def gain(self, source: NodeId, target: NodeId, cost: _Cost) -> float:
        """Return how much a move helps; it is worth making if this is positive."""
        margin = sum([one * margin for one, margin in zip(cost, self._margins, strict=True)])
        return -self.price(source, cost, -1) - self.price(target, cost) - margin

    def targets(self, source: NodeId) -> list[NodeId]:
        """Return the nodes for which some range could have a gain. In a balanced cluster there are few."""
        if source not in self._targets:
            self._targets[source] = [node for node in self._usable if self._has_less(node, source)]
        return self._targets[source]

    def _has_less(self, target: NodeId, source: NodeId) -> bool:
        one_range = (1 / self._weights[source] + 1 / self._weights[target]) / 2
        return any(
            more / self._weights[source] - less / self._weights[target] > margin + (0 if at else one_range)
            for at, (more, less, margin) in enumerate(
                zip(self._amounts[source], self._amounts[target], self._margins, strict=True)
            )
        )


def plan(
    reports: Sequence[Report],
    members: Sequence[NodeId],
    usable: Sequence[NodeId],
    replica_count: int,
    sites: Mapping[NodeId, Site],
    *,
    full: Collection[NodeId] = (),
    spare_bytes: Mapping[NodeId, int] | None = None,
) -> Iterator[tuple[Report, Move]]:
    """Yield a few moves.

    Args:
        reports: all ranges. Those without a leader stay where they are.
        members: the nodes that may keep copies.
        usable: those that can take more, because they are reachable and have space.
        replica_count: the number of copies that each range should have.
        sites: the locations and weights of nodes.
        full: the members that are reachable, but short of space.
        spare_bytes: how much more a node can store, if that is known.
    """
    led = [report for report in reports if report.leader is not None]
    resting = [report for report in led if report.applied.configuration.members == report.voters]
    if not resting or not usable:
        return
    planner = _Planner(reports, members, usable, sites, full, spare_bytes or {})
    steps = [planner.repairs(resting, replica_count), planner.spreads(resting)]
    if len(resting) == len(led):  # a moving range counts on both nodes, which would cause too many moves
        steps.append(planner.copy_moves(resting))
    moves = chain(*steps, planner.leader_moves(resting))
    yield from islice(moves, max(0, _MOVE_COUNT_MAX - (len(led) - len(resting))))


class _Planner:
    """Yields the moves of one plan, and counts each as done. See `plan` for the arguments."""

    def __init__(
        self,
        reports: Sequence[Report],
        members: Sequence[NodeId],
        usable: Sequence[NodeId],
        sites: Mapping[NodeId, Site],
        full: Collection[NodeId],
        spare_bytes: Mapping[NodeId, int],
    ) -> None:
        size_bytes = max(sum(one.size_bytes for one in reports) / len(reports), _AVERAGE_BYTES_MIN)
        load = max(sum(one.requests_per_s for one in reports) / len(reports), _AVERAGE_REQUESTS_PER_S_MIN)
        self._costs = {one.id: (1.0, one.requests_per_s / load, one.size_bytes / size_bytes) for one in reports}
        copies = [(node, self._costs[one.id]) for one in reports for node in one.applied.configuration.members]
        self._copies = _Usage(copies, usable, sites)
        self._leaders = _Usage([(one.leader, self._costs[one.id][:2]) for one in reports if one.leader], usable, sites)
        self._members, self._usable, self._full = dict.fromkeys(members), dict.fromkeys(usable), full
        self._spare_bytes = dict(spare_bytes)
        self._paths = {node: astuple(sites.get(node, Site()))[:3] for node in chain(dict(copies), usable)}
        self._moved: dict[int, None] = {}

    def repairs(self, reports: Sequence[Report], replica_count: int) -> Iterator[tuple[Report, Move]]:
        """Add and remove copies, and replace those on nodes that may not keep them."""
        for report in reports:
            voters, cost = report.voters, self._costs[report.id]
            if len(voters) == replica_count and all(node in self._members for node in voters):
                continue
            *_, worst = max(
                (
                    *(node not in self._members, node not in self._usable, self._crowding(report, node, node)),
                    *(-self._copies.price(node, cost, -1), node),
                )
                for node in voters
            )
            source = None if len(voters) < replica_count else worst
            if len(voters) > replica_count:
                yield self._move(report, source, None)
            elif target := self._best_target(report, source):
                yield self._move(report, source, target)

    def spreads(self, reports: Sequence[Report]) -> Iterator[tuple[Report, Move]]:
        """Move copies apart, and off nodes without space if that puts them no closer together."""
        locations = dict.fromkeys(self._paths[node] for node in self._usable)
        for report in filter(self._may_move, reports):
            for source in report.voters:
                others = [self._paths[node] for node in report.voters if node != source]
                own, is_full = _crowding(self._paths[source], *others), source in self._full
                if not is_full and _least_crowding(tuple(locations), *others) >= own:
                    continue
                target = self._best_target(report, source)
                if target and (self._crowding(report, target, source), False) < (own, is_full):
                    yield self._move(report, source, target)
                    break

    def copy_moves(self, reports: Sequence[Report]) -> Iterator[tuple[Report, Move]]:
        """Even out the copies."""
        for report in filter(self._may_move, reports):
            gains = [
                (self._copies.gain(source, target, self._costs[report.id]), source, target)
                for source in report.voters
                for target in self._copies.targets(source)
                if self._can_take(report, target)
                and self._crowding(report, target, source) <= self._crowding(report, source, source)
            ]
            if gains and max(gains)[0] > 0:
                yield self._move(report, *max(gains)[1:])

    def leader_moves(self, reports: Sequence[Report]) -> Iterator[tuple[Report, Move]]:
        """Even out the leaders, which answer most reads."""
        for report in reports:
            source, cost = report.leader, self._costs[report.id][:2]
            if source is None or report.id in self._moved:
                continue
            targets = [node for node in self._leaders.targets(source) if node in report.voters]
            gain, target = max(
                ((self._leaders.gain(source, node, cost), node) for node in targets), default=(0, source)
            )
            if gain > 0:
                self._leaders.add(source, cost, -1)
                self._leaders.add(target, cost)
                yield report, Move(report.voters, report.voters, target)

    def _may_move(self, report: Report) -> bool:
        """Return whether all voters are reachable. Otherwise a move would copy data because of a restart."""
        return report.id not in self._moved and all(one in self._usable or one in self._full for one in report.voters)

    def _can_take(self, report: Report, node: NodeId) -> bool:
        # Old versions and the log need space too.
        return node not in report.voters and self._spare_bytes.get(node, inf) >= 2 * report.size_bytes

    def _best_target(self, report: Report, source: NodeId | None) -> NodeId | None:
        cost = self._costs[report.id]
        return min(
            (node for node in self._usable if self._can_take(report, node)),
            key=lambda node: (self._crowding(report, node, source), self._copies.price(node, cost)),
            default=None,
        )

    def _crowding(self, report: Report, node: NodeId, without: NodeId | None) -> tuple[int, ...]:
        return _crowding(self._paths[node], *[self._paths[other] for other in report.voters if other != without])

    def _move(self, report: Report, source: NodeId | None, target: NodeId | None) -> tuple[Report, Move]:
        self._moved[report.id] = None
        voters = [node for node in report.voters if node != source]
        if source is not None:
            self._copies.add(source, self._costs[report.id], -1)
        if target is not None:
            voters.append(target)
            self._copies.add(target, self._costs[report.id])
            if target in self._spare_bytes:
                self._spare_bytes[target] -= report.size_bytes
        return report, Move(report.voters, tuple(sorted(voters)))


@lru_cache(maxsize=10_000)
def _crowding(own: _Path, *others: _Path) -> tuple[int, ...]:
    """Return how many of the other nodes share the data centre, the zone and the rack of a node."""
    return tuple(sum(other[:depth] == own[:depth] for other in others) for depth in (1, 2, 3))


@lru_cache(maxsize=10_000)
def _least_crowding(locations: tuple[_Path, ...], *others: _Path) -> tuple[int, ...]:
    return min(_crowding(location, *others) for location in locations)
