"""Topologies: which nodes hold a leaderless keyspace, agreed on in the settings of the cluster.

Every node begins with the nodes of its configuration, so that it need not wait for a leader. After that, the leader
writes a new topology whenever the voters change, and every node adopts the topology in its applied log. A node hands
over its ranges before it is removed; while they move, requests go to the old and the new owners.
"""

import asyncio
import logging
from collections.abc import Callable, Collection
from itertools import product
from typing import Any, Final

import msgspec

from quorate.kernel import Codec, Malformed, NodeId, seconds
from quorate.kernel.errors import Conflict, OperationError, Refused, TimedOut, UsageError
from quorate.node.server.config import Keyspace, Site, replica_counts
from quorate.node.server.part import PartContext
from quorate.protocols.leaderless import Place, Preferences, Topology, needs_of

log = logging.getLogger("quorate.leaderless")


class Agreed(msgspec.Struct, frozen=True, array_like=True):
    """The agreed topology of a keyspace, and the one before it."""

    before: Topology
    topology: Topology


_AGREED: Codec[Agreed] = Codec(Agreed)
_MOVE_TIMEOUT: Final = seconds(60)


def place_of(node: NodeId, sites: dict[NodeId, Site]) -> Place:
    """Return the configured place of a node."""
    site = sites.get(node, Site())
    return Place(node, site.datacenter, site.zone, site.rack, site.weight)


def first_topology(keyspace: Keyspace, nodes: tuple[NodeId, ...], sites: dict[NodeId, Site]) -> Topology:
    """Return the first topology, which is the same on all nodes with the same configuration."""
    return Topology(
        1,
        tuple(place_of(node, sites) for node in sorted(nodes)),
        replica_counts(keyspace, nodes, sites),
        keyspace.placement.virtual_nodes,
    )


def next_topology(
    topology: Topology, nodes: tuple[NodeId, ...], sites: dict[NodeId, Site], *, instead_of: Topology | None = None
) -> Topology:
    """Return the next topology, with exactly these nodes; as few ranges as possible move.

    It can replace a topology whose move is in progress and cannot finish (`instead_of`). Raise Refused if too few nodes
    would remain for the replicas.
    """
    held = topology.nodes()
    try:
        following = topology.with_nodes(
            [place_of(node, sites) for node in sorted(nodes) if node not in held],
            [node for node in held if node not in nodes],
            instead_of=instead_of,
        )
        Preferences(following)
    except UsageError as cause:
        raise Refused(str(cause)) from cause
    return following


class Agreement:
    """Reads the agreed topology of one keyspace; on the leader of the cluster, also writes new ones.

    Args:
        current: Returns the newest topology that this node uses, and the version of the one whose ranges have moved.
    """

    def __init__(self, context: PartContext, name: str, current: Callable[[], tuple[Topology | None, int]]) -> None:
        self._context = context
        self._name = name
        self._current = current
        self._key = b"keyspace:" + name.encode()
        self._task: asyncio.Task[None] | None = None
        self._complaints: dict[str, None] = {}

    def read(self) -> tuple[Agreed | None, int]:
        """Return the newest agreed topology that this node has applied, and the version of its key."""
        reply: Any = self._context.cluster.query([b"QUORATE.GET", self._key])
        value, version = reply if isinstance(reply, list) else (None, 0)
        try:
            return (_AGREED.decode(value), version) if value else (None, version)
        except Malformed:
            log.error("cannot decode the topology of keyspace %s in the log", self._name)
            return None, version

    def _newest(self) -> Topology | None:
        agreed, _version = self.read()
        return agreed.topology if agreed is not None else self._current()[0]

    def follow_voters(self) -> None:
        """If this node leads and the voters have changed, begin to write a new topology."""
        cluster = self._context.cluster
        if not cluster.is_leader or (self._task is not None and not self._task.done()):
            return
        topology, voters = self._newest(), cluster.voters()
        if topology is None or not voters or topology.nodes() == voters:
            return
        # One move at a time, unless the current one waits for a node that is down and no longer a member.
        is_stuck = any(node not in voters and not self._context.links.is_up(node) for node in topology.nodes())
        if is_stuck or self._current()[1] >= topology.version:
            work = self._follow(voters, may_replace=is_stuck)
            self._task = self._context.env.background.spawn(work, name="topology")

    async def _follow(self, voters: tuple[NodeId, ...], *, may_replace: bool) -> None:
        try:
            await self._propose(voters, may_replace=may_replace)
        except OperationError as cause:
            if str(cause) not in self._complaints:
                self._complaints[str(cause)] = None
                log.warning("keyspace %s keeps its topology: %s", self._name, cause)

    async def _propose(self, nodes: tuple[NodeId, ...], *, may_replace: bool) -> Topology:
        """Agree on the next topology, with these nodes. It may replace a move in progress that cannot finish.

        Raises:
            Conflict: an earlier move is in progress, or another topology was agreed on concurrently.
        """
        found, version = self.read()
        current, settled_version = self._current()
        topology = found.topology if found is not None else current
        if topology is None:
            raise Refused("this node does not know yet which nodes hold the keyspace")
        instead_of: Topology | None = None
        if settled_version < topology.version:
            # Nodes cannot skip a topology.
            if not may_replace or found is None or settled_version != found.before.version:
                raise Conflict("ranges of an earlier change are still moving")
            topology, instead_of = found.before, found.topology
        following = next_topology(topology, nodes, self._context.config.sites, instead_of=instead_of)
        value = _AGREED.encode(Agreed(topology, following))
        await self._context.cluster.run([b"QUORATE.PUT", self._key, value, b"VERSION", str(version).encode()])
        return following

    def check_removal(self, leaving: NodeId) -> None:
        """Raise Refused if too few nodes would remain for the replicas."""
        topology = self._newest()
        if topology is not None and leaving in topology.nodes():
            try:
                next_topology(topology, _without(topology, leaving), self._context.config.sites)
            except Refused as cause:
                raise Refused(f"keyspace {self._name}: {cause}") from cause

    def risk_of_removal(self, leaving: NodeId, working: Collection[NodeId], levels: list[str]) -> str | None:
        """Return why some keys would be lost, or have too few working copies for one of the levels."""
        topology = self._newest()
        if topology is None or leaving not in topology.nodes():
            return None
        if leaving not in working:  # its successors cannot answer less than it does
            for _start, _end, owners in Preferences(topology).runs():
                if leaving in owners and not any(node in working for node in owners):
                    return (
                        f"keyspace {self._name} would lose keys: all their copies, on nodes {sorted(owners)}, are down"
                    )
            return None
        later = Preferences(next_topology(topology, _without(topology, leaving), self._context.config.sites))
        for start, _end, _owners in later.runs():
            copies = tuple((name, tuple(later.owners_of_hash(start, name))) for name in later.datacenters)
            for level, here in product(levels, later.datacenters):
                for need in needs_of(level, copies, here):
                    away = sorted(node for node in need.nodes if node not in working)
                    if away and not need.is_met(working):
                        return f"keyspace {self._name} would have too few copies for {level}: nodes {away} are down"
        return None

    async def release(self, leaving: NodeId) -> None:
        """Move all ranges of a node to other nodes. Raise TimedOut if they are still moving after a minute."""
        topology, clock, name = self._newest(), self._context.env.clock, self._name
        if topology is None or leaving not in topology.nodes():
            return
        deadline = clock.now() + _MOVE_TIMEOUT
        following: Topology | None = None
        while following is None or self._current()[1] < following.version:
            if clock.now() > deadline:
                if following is not None and not self._context.links.is_up(leaving):
                    log.warning("keyspace %s: node %d is down; not waiting for its ranges", name, leaving)
                    return
                raise TimedOut(f"keyspace {name}: ranges are still moving from node {leaving}; retry")
            if following is None:
                following = await self._leave_out(leaving)
            await asyncio.sleep(0.05)

    async def _leave_out(self, leaving: NodeId) -> Topology | None:
        """Agree on a topology without a node; return None while an earlier move is in progress."""
        topology = self._newest()
        assert topology is not None, "a keyspace that has a topology keeps one"
        if leaving not in topology.nodes():
            return topology
        may_replace = not self._context.links.is_up(leaving)
        try:
            return await self._propose(_without(topology, leaving), may_replace=may_replace)
        except Conflict:
            return None

    def stop(self) -> None:
        """Stop writing topologies."""
        if self._task is not None:
            self._task.cancel()

    async def close(self) -> None:
        """Wait until the last attempt to write one has ended."""
        if self._task is not None:
            await asyncio.gather(self._task, return_exceptions=True)


def _without(topology: Topology, leaving: NodeId) -> tuple[NodeId, ...]:
    return tuple(node for node in topology.nodes() if node != leaving)
