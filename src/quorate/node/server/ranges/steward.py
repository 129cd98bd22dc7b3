"""Steward: watches the nodes for the balancer, and sends its orders while this node leads the cluster.

A member is lost, and its copies are replaced, when this node has not reached it for `timing.replace_after_ms` and no
other reachable member reaches it now. Every node measures that time, so a new leader does not start again. A wrong
verdict only copies data: each range changes its voters through its own log, and a node that returns is a member still.
"""

import logging
from collections import Counter
from typing import Final

from msgspec.structs import replace

from quorate.kernel import NodeId, seconds
from quorate.node.server.ranges.balancer import plan
from quorate.node.server.ranges.directory import Report
from quorate.node.server.ranges.exchange import Survey, Vitals
from quorate.node.server.ranges.host import Shared

log = logging.getLogger("quorate.ranges")

_SURVEY_INTERVAL: Final = seconds(5)
_SMOOTHING: Final = 1 / 60
"""The share of each look in the load of a range, so that a short burst moves no data."""
_RANGE_COUNT_PER_LOOK: Final = 1_000
"""While there is nothing to move, more ranges are planned less often."""


class Steward:
    """The state of the balancer of one keyspace on one node. None of it is durable."""

    def __init__(self, shared: Shared) -> None:
        self._shared = shared
        self._context = shared.context
        # Since when each member is unreachable, and those whose copies are being replaced.
        self._down_at: dict[NodeId, int] = {}
        self._lost: dict[NodeId, None] = {}
        # The last answer of each node, with its time.
        self._vitals: dict[NodeId, tuple[int, Vitals]] = {}
        self._survey_at = self._rest_count = 0
        # Average requests per second, by range.
        self._loads: dict[int, float] = {}

    def replica_count(self, node_count: int) -> int:
        """Return the number of copies of each range."""
        declared = self._shared.keyspace.replication.replicas
        return declared if isinstance(declared, int) else min(3, node_count)

    def receive(self, sender: NodeId, note: Survey | Vitals) -> None:
        """Answer a survey, or record an answer."""
        if isinstance(note, Vitals):
            self._vitals[sender] = (self._shared.now(), note)
        else:
            peers = list(self._context.links.peer_directories())
            self._shared.exchange.send(sender, 0, Vitals(self._context.space.spare_bytes, peers))

    def look(self) -> None:
        """Do what is due; called every second."""
        shared, cluster = self._shared, self._context.cluster
        if not (members := cluster.voters()):
            return
        up = [node for node in members if shared.exchange.is_up(node)]
        # In a minority, this node itself may be the one that is cut off.
        earlier = self._down_at if 2 * len(up) > len(members) else {}
        self._down_at = {node: earlier.get(node, shared.now()) for node in members if node not in up}
        self._loads = {
            one.id: (load := self._loads.get(one.id, 0.0)) + _SMOOTHING * (one.requests_per_s - load)
            for one in shared.directory.reports
        }
        if not cluster.is_leader:
            self._lost = {}
            return
        if len(members) > self.replica_count(len(members)) and shared.now() >= self._survey_at:
            self._survey_at = shared.now() + _SURVEY_INTERVAL
            for node in up:
                shared.exchange.send(node, 0, Survey())
        self._judge(up)
        self._rest_count -= 1
        if self._rest_count < 0:
            self._order(members, up)

    def _answers(self) -> dict[NodeId, Vitals]:
        oldest = self._shared.now() - 2 * _SURVEY_INTERVAL
        return {node: vitals for node, (heard_at, vitals) in self._vitals.items() if heard_at > oldest}

    def _why_kept(self, node: NodeId, up: list[NodeId]) -> str:
        """Return why the copies of an unreachable member are not replaced; empty if they are."""
        after_s, answers = self._context.config.timing.replace_after_ms / 1_000, self._answers()
        if not after_s:
            return "timing.replace_after_ms is 0"
        if len(up) < self.replica_count(len(up) + len(self._down_at)):
            return "no other node can take them"
        if self._shared.now() - self._down_at[node] < after_s * 1e9:
            return f"they are replaced after {after_s:,g} s"
        if not self._context.cluster.is_leader:
            return "the leader of the cluster decides about them"
        if silent := [one for one in up if one not in answers]:
            return f"nodes {silent} have not confirmed it"
        if witnesses := [one for one in up if node in answers[one].peers]:
            return f"nodes {witnesses} still reach it"
        return ""

    def _judge(self, up: list[NodeId]) -> None:
        lost, name = {node: None for node in self._down_at if not self._why_kept(node, up)}, self._shared.name
        for node in lost:
            if node not in self._lost:
                down_s = (self._shared.now() - self._down_at[node]) // seconds(1)
                log.warning("keyspace %s: node %d is unreachable for %d s; replacing its copies", name, node, down_s)
        for node in self._lost:
            if node in up:
                log.info("keyspace %s: node %d has returned, and gets ranges again", name, node)
        self._lost = lost

    def _order(self, members: tuple[NodeId, ...], up: list[NodeId]) -> None:
        shared, context = self._shared, self._context
        full = [node for node in up if context.space.is_short_at(node)]
        moves = list(
            plan(
                [self._averaged(report) for report in shared.directory.reports],
                [node for node in members if node not in self._lost],
                [node for node in up if node not in full and context.is_fit(node)],
                self.replica_count(len(members)),
                context.config.sites,
                full=full,
                spare_bytes={node: vitals.spare_bytes for node, vitals in self._answers().items()},
            )
        )
        for report, move in moves:
            assert report.leader is not None, "only ranges with a leader are planned"
            shared.exchange.send(report.leader, report.id, move)
        is_moving = any(one.applied.configuration.learners for one in shared.directory.reports)
        self._rest_count = 0 if moves or is_moving else len(shared.directory.reports) // _RANGE_COUNT_PER_LOOK

    def _averaged(self, report: Report) -> Report:
        leader = report.leader if report.leader and self._shared.exchange.is_up(report.leader) else None
        return replace(report, leader=leader, requests_per_s=round(self._loads[report.id]))

    def degraded_count(self) -> int:
        """Return the number of ranges that have a copy on an unreachable member."""
        reports = self._shared.directory.reports if self._down_at else ()
        return sum(any(node in self._down_at for node in report.voters) for report in reports)

    def summary(self) -> list[str]:
        """Return a line for each unreachable member."""
        copies = Counter(node for report in self._shared.directory.reports for node in report.voters)
        up = [node for node in self._context.cluster.voters() if node not in self._down_at]
        lines = []
        for node, down_at in self._down_at.items():
            fate = self._why_kept(node, up) or "they are being replaced, if other nodes have space"
            held = f"with {copies[node]:,} copies; {fate}" if copies[node] else "and holds no copies"
            lines.append(f"node {node}: unreachable for {(self._shared.now() - down_at) // seconds(1):,} s, {held}")
        return lines
