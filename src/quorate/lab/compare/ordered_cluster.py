"""An ordered protocol with the product's request layer, so any node accepts requests."""

from random import Random

from quorate.kernel import MILLISECOND, Duration, LogIndex, NodeId, Record, milliseconds, seconds
from quorate.kernel.errors import TimedOut, Unreachable
from quorate.lab.clusters import Change, OrderedCluster, Reply
from quorate.lab.compare.deployment import Deployment, Done
from quorate.lab.compare.spec import OrderedDesign
from quorate.lab.compare.wire import MeteredCodec
from quorate.node.replication import GroupConfig
from quorate.protocols.ordering import Campaign, Configuration, Design, Replicator, Settings, TransferLeadership
from quorate.protocols.raft import Raft
from quorate.sim import World

READY_BOUND = seconds(20)
_TRANSFER_TOKEN = 1 << 60
# The group answers this much earlier than clients give up, so that its knowledge of the outcome counts.
_MARGIN = milliseconds(20)


class OrderedDeployment(Deployment):
    """A group with a voter on every node."""

    def __init__(self, design: OrderedDesign, world: World, node_count: int, timeout: Duration) -> None:
        super().__init__(world)
        self.design = design
        self._protocol = Design.parse(design.protocol)
        self._target = LogIndex(0)
        self._ordered: OrderedCluster[Replicator] = OrderedCluster(
            world,
            self._make,
            Configuration(tuple(NodeId(number) for number in range(1, node_count + 1))),
            codec=MeteredCodec(self._protocol.machine.MESSAGES, self.meter),
            config=GroupConfig(
                request_timeout=Duration(max(0, timeout - 2 * _MARGIN)), tick_interval=_MARGIN, gather_turn_max=0
            ),
            on_frame=lambda kind, byte_count: self.meter.sent(kind.name.capitalize(), byte_count),
        )
        self.cluster = self._ordered.core
        self._replicas = list(self._ordered.nodes.values())[: node_count - design.promises(node_count).witness_count]

    def _make(self, node: NodeId, records: list[Record], rng: Random) -> Replicator:
        election = Duration(self.design.election_ms * MILLISECOND)
        settings = Settings(
            node=node,
            configuration=self._ordered.founders,
            election_timeout=election,
            heartbeat_interval=Duration(election // 5),
        )
        if self.design.lease:
            return Raft.create(settings, records, rng, lease_reads=True)
        return self._protocol.make(settings, records, rng)

    def prepare(self) -> None:
        """Start all nodes. If requests go to a leader, wait until node 1 leads and every node has applied an entry."""
        self.cluster.start()
        if not self.design.promises(len(self._ordered.nodes)).is_forwarding:
            return
        first = NodeId(1)
        if self._protocol.name != "raft":  # it may not be able to transfer leadership
            self.cluster.hosts[first].call(Campaign())

        def is_ready() -> bool:
            leader = self._ordered.leader
            if leader is not None and leader != first:
                self.cluster.hosts[leader].call(TransferLeadership(first, _TRANSFER_TOKEN))
            applied = {node.state.applied_index for node in self._replicas}
            return leader == first and len(applied) == 1 and min(applied) > 0

        done = self.cluster.run_until(is_ready, timeout=READY_BOUND, period=Duration(50 * MILLISECOND))
        assert done, "node 1 did not become the leader of a healthy group"

    def mark(self) -> None:
        """Remember the highest committed index."""
        self._target = max([machine.commit_index for machine in self._ordered.machines], default=LogIndex(0))

    def has_converged(self) -> bool:
        """Return whether every node runs and has applied the marked index."""
        return all(node.host.is_running and node.state.applied_index >= self._target for node in self._replicas)

    def copies(self) -> dict[int, int]:
        """Return how many keys each node has."""
        return {int(name): len(node.state.values) for name, node in self._ordered.nodes.items()}

    def read(self, node: int, key: str, timeout: Duration, done: Done) -> None:
        """Read through a node. Linearizable."""
        self._request(node, Change("read", key), timeout, done)

    def write(self, node: int, key: str, value: int, timeout: Duration, done: Done) -> None:
        """Write through a node, which forwards the write to the leader."""
        self._request(node, Change("write", key, value), timeout, done)

    def _request(self, node: int, change: Change, timeout: Duration, done: Done) -> None:
        is_open = True

        def end(reply: Reply, error: Exception | None) -> None:
            nonlocal is_open
            if is_open:
                is_open = False
                done(reply, error)

        # Only a paused or crashed node leaves this to the client.
        give_up = Unreachable("no answer") if change.f == "read" else TimedOut("no answer before the timeout")
        self.world.at(self.world.now + timeout, lambda: end(None, give_up))
        self._ordered.request(NodeId(node), change, end)
