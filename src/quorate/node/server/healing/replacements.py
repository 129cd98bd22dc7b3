"""Replacements: a spare, which is a learner of all groups, takes the place of a voter.

The leader records the pair in the first group. Then it exchanges the two in that group, by one joint change that needs
a majority of the old voters. The other groups, the ranges and the leaderless keyspaces follow the voters of the first
group, and at last the old node is removed. Each step follows from replicated state, so any leader continues.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

from quorate.kernel import Instant, NodeId, milliseconds
from quorate.kernel.errors import Refused, TimedOut
from quorate.node.server.config import Site
from quorate.node.server.healing.risks import require_dispensable
from quorate.node.server.healing.tasks import Repairs
from quorate.node.server.leaderless.part import LeaderlessReplica
from quorate.node.server.majorities import missing_majority
from quorate.node.server.members import SPARES, Members
from quorate.node.server.part import Part
from quorate.node.server.raft_part import Replica
from quorate.node.store import Reply

log = logging.getLogger("quorate.healing")

_PAIRS: Final = b"members:replaced"
"""A node that is being replaced → its successor."""
_BEHIND_COUNT_MAX: Final = 1_000


class Replacements:
    """Measures how long voters are away; on the leader, also replaces them."""

    def __init__(self, members: Members, repairs: Repairs, parts: Callable[[], Iterable[Part]]) -> None:
        self._context = members.first.context
        self._members = members
        self._repairs = repairs
        self._parts = parts
        self._groups = [part for part in parts() if isinstance(part, Replica)]
        self._down_at: dict[NodeId, Instant] = {}
        self._changing = asyncio.Lock()

    def pairs(self) -> dict[NodeId, NodeId]:
        """Return the replacements in progress."""
        reply: Any = self._members.query([b"HGETALL", _PAIRS])
        return {NodeId(int(old)): NodeId(int(new)) for old, new in reply.items()}

    def spares(self) -> list[NodeId]:
        """Return the spares that have not been used."""
        learners = self._members.first.configuration.learners
        spares = [node for node in learners if self._members.query([b"SISMEMBER", SPARES, b"%d" % node]) == 1]
        return [node for node in spares if node not in self.pairs()]

    def look(self) -> None:
        """Do what is due."""
        context, voters = self._context, self._members.first.configuration.voters
        now, patience = context.env.clock.now(), milliseconds(context.config.timing.replace_after_ms)
        down = [node for node in voters if node != context.env.node and not context.links.is_up(node)]
        # In a minority, this node itself may be the one that is cut off.
        self._down_at = {node: self._down_at.get(node, now) for node in down if 2 * len(down) < len(voters)}
        if context.links.estranged:  # a person must choose between two histories first
            self._down_at.clear()
        lost = tuple(node for node, down_at in self._down_at.items() if 0 < patience <= now - down_at)
        context.report(lost=lost)
        if self._members.is_leader:
            for old, new in self.pairs().items():
                self._repairs.begin(f"remove node {old}", partial(self._finish, old, new))
            for node in lost if self.spares() else ():
                self._repairs.begin(f"replace node {node}", partial(self._replace_lost, node))

    async def _replace_lost(self, old: NodeId) -> None:
        async with self._changing:
            working, conditions = await self._members.working(), self._context.links.conditions
            if witnesses := [node for node in working if old not in conditions[node].lost]:
                raise Refused(f"nodes {witnesses} have not missed it for timing.replace_after_ms")
            require_dispensable(self._parts(), old, working)
            await self._exchange(old, self._choose(old, self.spares()), working)

    async def replace(self, old: NodeId, newcomer: tuple[NodeId, str, str] | None, *, is_forced: bool) -> Reply:
        """Replace a voter by a new node or a spare; return its id, and whether the old node is removed already."""
        members = self._members
        if (new := self.pairs().get(old)) is None or members.first.configuration.is_voter(old):
            self._require_voter(old)
            if newcomer is not None:
                await members.add(*newcomer, is_spare=True)
            async with self._changing:
                working = await members.working(with_rejoining=is_forced)
                parts = [one for one in self._parts() if not (is_forced and isinstance(one, LeaderlessReplica))]
                require_dispensable(parts, old, working)
                new = self._choose(old, [newcomer[0]] if newcomer else self.spares())
                await self._exchange(old, new, working)
        with contextlib.suppress(TimedOut):  # a node does not learn of its own removal
            await self._context.until(lambda: old not in self.pairs() or old == self._context.env.node, "")
        return [new, int(old not in self.pairs())]

    def _require_voter(self, node: NodeId) -> None:
        if node not in self._members.first.configuration.voters:
            raise Refused(f"node {node} is not a voter")

    def _is_current(self, group: Replica, node: NodeId) -> bool:
        has_entries = group.machine.match_index_of(node) >= max(1, group.group.commit_index - _BEHIND_COUNT_MAX)
        return node == self._context.env.node or (self._context.links.is_up(node) and has_entries)

    def _choose(self, old: NodeId, spares: list[NodeId]) -> NodeId:
        """Return the healthy spare that is closest to the place of a node."""
        if not spares:
            raise Refused("the cluster has no spare; give the id and the addresses of a new node")
        context = self._context
        sites = {node: context.config.sites.get(node, Site()) for node in (old, *spares)}
        # A leaderless keyspace has a number of copies for each data centre.
        may_move = not any(one.kind == "leaderless" for one in context.config.keyspaces.values())
        if not (near := [node for node in spares if may_move or sites[node].datacenter == sites[old].datacenter]):
            raise Refused(f"nodes {spares} are not in the data centre {sites[old].datacenter!r}; see [nodes]")
        fit = [node for node in near if context.is_fit(node) and not context.space.is_short_at(node)]
        if not (able := [node for node in fit if self._is_current(self._members.first, node)]):
            raise Refused(f"the spares {near} are down, behind or unhealthy")
        levels = ("datacenter", "zone", "rack")
        return min(able, key=lambda node: [getattr(sites[node], one) != getattr(sites[old], one) for one in levels])

    async def _exchange(self, old: NodeId, new: NodeId, working: list[NodeId]) -> None:
        first, before = self._members.first, self._members.first.configuration
        self._require_voter(old)
        voters = tuple(sorted({*before.voters, new} - {old}))
        if risk := missing_majority("the cluster", voters, [*working, new]):
            raise Refused(risk)
        await self._members.run([b"HSET", _PAIRS, b"%d" % old, b"%d" % new])
        if first.configuration != before:
            raise Refused("the members have changed meanwhile")
        await first.reconfiguration.set_voters(voters)
        log.warning("node %d has taken the place of node %d", new, old)

    async def _finish(self, old: NodeId, new: NodeId) -> None:
        members, first = self._members, self._members.first
        async with self._changing:
            await members.working()  # this leader has now applied all earlier decisions
            await self._context.until(
                lambda: first.group.configuration == first.configuration and not first.configuration.is_joint,
                "the voters are changing",
            )
            if old in first.configuration.voters:  # the exchange never began, so it is decided again
                await members.run([b"HDEL", _PAIRS, b"%d" % old])
                return
            await members.run([b"SREM", SPARES, b"%d" % new])
            await members.gather_groups()
            for group in self._groups[1:]:
                voters = first.configuration.voters
                current = [node for node in voters if self._is_current(group, node)]
                if risk := missing_majority(f"group {group.group_id}", voters, current):
                    raise Refused(risk)
                await group.reconfiguration.set_voters(voters)
        if old in members.addresses():
            await self._context.until(lambda: self._has_topologies_without(old), "leaderless keys are moving")
            await members.remove(old)
        await members.run([b"HDEL", _PAIRS, b"%d" % old])

    def _has_topologies_without(self, node: NodeId) -> bool:
        parts = [
            one for one in self._parts() if isinstance(one, LeaderlessReplica) and not one.keyspace.is_multi_leader
        ]
        return all(one.machine and node not in one.machine.leaderless.topology.nodes() for one in parts)

    def check_invariants(self) -> None:
        """Assert that a replacement involves two nodes."""
        assert all(old != new for old, new in self.pairs().items()), "no node is its own successor"
        assert self._context.env.node not in self._down_at, "a node does not count itself as lost"
