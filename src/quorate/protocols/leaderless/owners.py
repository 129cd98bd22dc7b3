"""The owners of keys: which nodes hold a key in the topologies in use, which are reachable, and which stand in.

A node is *settled* on one topology, or *joint* on it and the next while data moves (see `movement.stages`).
"""

from bisect import bisect_right
from collections.abc import Mapping, Sequence
from typing import Final, TypeAlias

from quorate.kernel import Instant, NodeId, hash_key, milliseconds
from quorate.protocols.leaderless.levels import Grouping, Need, needs_of
from quorate.protocols.leaderless.messages import Plan
from quorate.protocols.leaderless.step import Step
from quorate.protocols.leaderless.topology import Preferences, Topology, name_of

Recipients: TypeAlias = dict[NodeId, NodeId | None]
"""Owner → the node that gets its copy: itself, or a stand-in if it is down; None: no node is reachable."""

_TELL_EVERY: Final = milliseconds(100)


class Route:
    """The owners of a run of hashes; shared by all its keys."""

    __slots__ = ("_datacenter", "_needs", "groupings", "near", "nodes", "old_nodes")

    def __init__(self, groupings: tuple[Grouping, ...], node: NodeId, datacenters: Mapping[NodeId, str]) -> None:
        """Make the route of a node.

        Args:
            groupings: one per topology: the current one, or the old and the new.
            node: that coordinates.
            datacenters: of all nodes.
        """
        self.groupings = groupings
        # All distinct owners.
        self.nodes: tuple[NodeId, ...] = tuple(
            dict.fromkeys(owner for grouping in groupings for _, owners in grouping for owner in owners)
        )
        # The owners in the older topology: they have all earlier writes.
        self.old_nodes: tuple[NodeId, ...] = tuple(owner for _, owners in groupings[0] for owner in owners)
        self._datacenter = here = datacenters.get(node, "")
        # All owners: this node first, then those in its data centre, then the others.
        self.near: tuple[NodeId, ...] = tuple(
            sorted(self.nodes, key=lambda owner: (owner != node, datacenters[owner] != here))
        )
        self._needs: dict[str, tuple[Need, ...]] = {}

    def needs(self, level: str) -> tuple[Need, ...]:
        """Return the needs of a level in every topology, as in joint consensus."""
        found = self._needs.get(level)
        if found is None:
            needs = (need for grouping in self.groupings for need in needs_of(level, grouping, self._datacenter))
            found = self._needs[level] = tuple(dict.fromkeys(needs))
        return found


class Owners:
    """The topologies that a node uses, and the owners of keys in them.

    Invariant: the phase never decreases; it is odd exactly while two topologies are in use.
    """

    def __init__(
        self,
        node: NodeId,
        step: Step,
        topology: Topology,
        next_topology: Topology | None,
        *,
        is_sloppy: bool,
    ) -> None:
        """Begin with the topologies that the node used last; `is_sloppy`: whether other nodes stand in for owners."""
        self.node = node
        # Unreachable according to the failure detector.
        self.down: dict[NodeId, None] = {}
        # Set by the host while this node lacks cells that it had acknowledged. Others do not read from it then.
        self.is_refilling = False
        self._step = step
        self._is_sloppy = is_sloppy
        self.phase = 0
        self.use(topology, next_topology)

    def use(self, topology: Topology, next_topology: Topology | None = None) -> None:
        """Settle on a topology, or become joint on two."""
        self.topology = topology
        self.next_topology = next_topology
        both = (topology,) if next_topology is None else (topology, next_topology)
        phase = 2 * topology.version + len(both) - 1
        assert self.phase <= phase, "a node never returns to an earlier phase"
        # Grows by one with every transition; odd while two topologies are in use.
        self.phase = phase
        # By name, because there may be several plans of one version: by mistake, or to replace each other.
        self.plans = (name_of(both[0]), name_of(both[-1]))
        self.preferences = tuple(Preferences(each) for each in both)
        # In the newest topology that has the node.
        self._datacenters = {node: name for each in self.preferences for node, name in each.datacenter_of.items()}
        self.peers = tuple(sorted(node for node in self._datacenters if node != self.node))
        edges = [start for each in self.preferences for name in each.datacenters for start in each.cell_starts(name)]
        # First hashes of runs with the same owners, and their routes, created on first use.
        self._starts = sorted(dict.fromkeys(edges))
        self._routes: list[Route | None] = [None] * len(self._starts)
        # Peer → when the topologies may be sent to it again.
        self._tell_at: dict[NodeId, Instant] = {}
        # Set by the host when a refill has gone far enough for this move; see `node/server/leaderless/refill.py`.
        self.streams_while_refilling = False

    @property
    def is_joint(self) -> bool:
        """Whether this node uses two topologies."""
        return self.next_topology is not None

    def serves(self, phase: int, plans: tuple[int, int] | None) -> bool:
        """Return whether a sender's quorums intersect this node's: its topologies are equal or one phase away."""
        if phase == self.phase:
            return plans is None or plans == self.plans
        if phase == self.phase - 1:
            return plans is None or plans[1] == self.plans[0]
        return phase == self.phase + 1 and (plans is None or plans[0] == self.plans[1])

    def tell(self, peer: NodeId) -> None:
        """Send the topologies to a peer that seems to have older ones; rate-limited."""
        if self._step.now >= self._tell_at.get(peer, Instant(0)):
            self._tell_at[peer] = self._step.after(_TELL_EVERY)
            self._step.send(peer, Plan(self.topology, self.next_topology))

    # -- keys --------

    def route(self, key: bytes) -> Route:
        """Return the route of a key. Complexity: O(log tokens)."""
        place = bisect_right(self._starts, hash_key(key)) - 1
        found = self._routes[place]
        if found is None:
            groupings = tuple(each.grouping(key) for each in self.preferences)
            found = self._routes[place] = Route(groupings, self.node, self._datacenters)
        return found

    def holds(self, key: bytes) -> bool:
        """Return whether this node owns a key in any of its topologies."""
        return self.node in self.route(key).nodes

    def recipients(self, key: bytes, route: Route) -> Recipients:
        """Return the recipient of each copy of a key."""
        if not self.down:
            return {owner: owner for owner in route.nodes}
        found: Recipients = {}
        used = dict.fromkeys(route.nodes)
        for owner in route.nodes:
            found[owner] = owner if owner not in self.down else self.stand_in(key, owner, used)
        return found

    def stand_in(self, key: bytes, owner: NodeId, used: dict[NodeId, None]) -> NodeId | None:
        """Return the first reachable stand-in that is not in `used`, and add it there."""
        if self._is_sloppy:
            for node in self.stand_ins(key, owner):
                if node not in used and node not in self.down:
                    used[node] = None
                    return node
        return None

    def stand_ins(self, key: bytes, owner: NodeId) -> tuple[NodeId, ...]:
        """Return the possible stand-ins for an owner: the nodes after the owners on the ring of its data centre."""
        for each in reversed(self.preferences):
            datacenter = each.datacenter_of.get(owner)
            if datacenter is not None and datacenter in each.topology.replica_counts:
                return each.walk(key, datacenter)[each.topology.replica_counts[datacenter] :]
        return ()


def can_meet(needs: Sequence[Need], recipients: Recipients) -> bool:
    """Return whether enough recipients are reachable for a level."""
    if None not in recipients.values():
        return all(len(need.nodes) >= need.count for need in needs)
    return all(sum(recipients[owner] is not None for owner in need.nodes) >= need.count for need in needs)
