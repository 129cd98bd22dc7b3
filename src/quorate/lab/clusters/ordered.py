"""A cluster of any ordered protocol at core level, with the request layer of the product.

Each node runs `replication.Group` on simulated links: it batches, forwards, applies and answers as in a server, so that
many seeds also test the layer that decides whether a failed request had an effect. Only the state machine is a small
one, and a checkpoint is transferred in one piece.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any, Generic, TypeVar

from quorate.base.env import Background, Clock
from quorate.kernel import MILLISECOND, Codec, GroupId, LogIndex, NodeId, Output, Record
from quorate.kernel.errors import Unreachable
from quorate.lab.clusters.registers import VOCABULARY, Change, Registers, Reply
from quorate.node.replication import DirtyKeys, Group, GroupConfig, Kind, TentativeEntries, Turn
from quorate.protocols.ordering import (
    Committed,
    Compact,
    Configuration,
    DeliveredOrder,
    InstallSnapshot,
    Replicator,
    SendSnapshot,
    SnapshotMarker,
    SnapshotReceived,
    SnapshotRefused,
    SnapshotSent,
)
from quorate.sim import CoreCluster, CoreHost, World

M = TypeVar("M", bound=Replicator)

Done = Callable[[Reply, Exception | None], None]
"""Called once per request, with the reply or an error."""


class _Client:
    """A client with one request."""

    defers_reads = False

    def __init__(self, done: Done) -> None:
        self._done = done

    def complete(self, reply: Reply | Exception) -> None:
        """Pass the reply on."""
        if isinstance(reply, Exception):
            self._done(None, reply)
        else:
            self._done(reply, None)

    def flush(self) -> None:
        """Do nothing: `complete` has passed the reply on."""


@dataclass(frozen=True)
class _Surroundings:
    """What a group sees of its node."""

    node: NodeId
    clock: Clock
    rng: Random
    background: Background = field(default_factory=Background)


class OrderedNode(Generic[M]):
    """One node: its group, its state machine and its checkpoints. It outlives the machine."""

    group: Group

    def __init__(self, cluster: "OrderedCluster[M]", host: CoreHost[M]) -> None:
        self.cluster = cluster
        self.host = host
        self.state = Registers()
        self.delivered_index = LogIndex(0)
        # Durable: the last checkpoint, and completely received snapshots by index.
        self.checkpoint_marker = SnapshotMarker(LogIndex(0), 0, cluster.founders)
        self.checkpoint_state = Registers()
        self.staged: dict[int, tuple[SnapshotMarker, Registers]] = {}

    def boot(self, machine: M) -> None:
        """Start a group with the data on disk, for a new machine."""
        if self.host.boot_count > 1:
            # The clients of the last boot get an answer at the latest now.
            self.group.stop()
        snapshot_index = machine.snapshot.index
        if self.checkpoint_marker.index < snapshot_index:
            # The node crashed between writing the marker and replacing the state; the received snapshot is still here.
            self.checkpoint_marker, self.checkpoint_state = self.staged[snapshot_index]
        self.state = self.checkpoint_state.copy()
        self.delivered_index = snapshot_index
        host, cluster = self.host, self.cluster
        rng = cluster.world.choices.random("group", host.name, host.boot_count)
        turn = Turn(host)
        self.group = Group(
            _Surroundings(host.node, host, rng),
            turn,
            self,
            self.state,
            VOCABULARY,
            group=GroupId(1),
            config=cluster.config,
        )
        self._adopt(self.checkpoint_marker)
        self._tentative = TentativeEntries(machine, self.group, self._reload)
        if machine.USES_CLEAN_READS:
            self.group.are_clean = DirtyKeys(machine, self.state, VOCABULARY).are_clean
        self.group.on_send_snapshot = self._send_checkpoint
        turn.add(self.group.end_turn)
        turn.add(self.group.callers.flush)
        self.group.attach(host)

    def _adopt(self, marker: SnapshotMarker) -> None:
        self.group.applied_epoch, self.group.configuration = marker.epoch, marker.configuration

    # The frames between groups.

    def send(self, to: NodeId, kind: Kind, payload: bytes) -> bool:
        """Send a frame to another group; see `replication.Peers`."""
        return self.cluster.carry(self.host, to, kind, payload)

    def receive(self, sender: NodeId, kind: Kind, payload: bytes) -> None:
        """Handle a frame of another group."""
        if kind is Kind.FORWARD:
            self.group.on_forward(sender, payload)
        else:
            self.group.on_forward_result(sender, payload)

    # The outputs of the machine.

    def take(self, output: Output) -> None:
        """Handle an output of the machine."""
        match output:
            case Committed(entries):
                for entry in entries:
                    self.cluster.order.delivered(self.host.node, entry, after=self.delivered_index)
                    self.delivered_index = entry.index
            case InstallSnapshot(marker):
                self._install(marker)
            case SnapshotRefused(marker):
                if self.host.machine.snapshot != marker:
                    self.staged.pop(marker.index, None)
            case _:
                pass
        self._tentative.on_output(output)
        self._tentative.undo()

    def checkpoint(self) -> None:
        """Make the applied state durable, and compact the log."""
        index = self.state.applied_index
        if self.checkpoint_marker.index < index <= self.delivered_index:
            self.checkpoint_state = self.state.copy()
            self.checkpoint_marker = SnapshotMarker(index, self.group.applied_epoch, self.group.configuration)
            self.host.call(Compact(index))

    def _reload(self) -> None:
        state = self.checkpoint_state
        self.state.applied_index, self.state.time_ms = state.applied_index, state.time_ms
        self.state.values = dict(state.values)
        self._adopt(self.checkpoint_marker)

    def _install(self, marker: SnapshotMarker) -> None:
        _, state = self.staged[marker.index]
        self.checkpoint_marker, self.checkpoint_state = marker, state.copy()
        self.group.pause()
        self._reload()
        self.group.replaced()
        self.delivered_index = marker.index
        self.staged = {at: pair for at, pair in self.staged.items() if at > marker.index}

    def _send_checkpoint(self, output: SendSnapshot) -> None:
        """Transfer the newest checkpoint to a peer in one piece. This takes time, and the transfer may be lost."""
        marker, state, epoch = self.checkpoint_marker, self.checkpoint_state.copy(), self.host.machine.epoch
        host, target, world = self.host, self.cluster.nodes[output.to], self.cluster.world
        dice = world.choices.stream("snapshots", host.node)
        delay = dice.between(1, 60) * MILLISECOND
        is_lost = dice.chance(0.1)
        boots = (host.boot_count, target.host.boot_count)

        def arrive() -> None:
            is_cut = world.links.is_cut(host.number, target.host.number)
            is_here = not is_lost and not is_cut and target.host.is_running and target.host.boot_count == boots[1]
            if is_here:
                target.staged[marker.index] = (marker, state)
                target.host.call(SnapshotReceived(host.node, marker, epoch))
            if host.is_running and host.boot_count == boots[0]:
                host.call(SnapshotSent(output.to, ok=is_here))

        world.at(world.now + delay, arrive)
        if dice.chance(0.2):
            # Sent again, because the sender did not learn that the first transfer was complete.
            world.at(world.now + delay + dice.between(1, 400) * MILLISECOND, arrive)


class OrderedCluster(Generic[M]):
    """Nodes of one ordered protocol. All methods that take a client's `Done` call it exactly once.

    Args:
        make: makes a node's machine from its durable records.
        founders: the initial members.
        codec: encodes the protocol's messages; None passes them as objects.
        config: bounds of every group.
        on_output: called with every output, after the group has handled it.
        on_frame: called with kind and size of every frame between groups.
    """

    def __init__(
        self,
        world: World,
        make: Callable[[NodeId, list[Record], Random], M],
        founders: Configuration,
        *,
        codec: Codec[Any] | None,
        config: GroupConfig,
        on_output: Callable[[CoreHost[M], Output], None] = lambda _host, _output: None,
        on_frame: Callable[[Kind, int], None] = lambda _kind, _byte_count: None,
    ) -> None:
        self.world = world
        self.founders = founders
        self.config = config
        self.order = DeliveredOrder()
        self._make = make
        self._on_output = on_output
        self._on_frame = on_frame
        # (Sender, receiver) → when the last frame arrives, because frames keep their order.
        self._arrivals: dict[tuple[NodeId, NodeId], int] = {}
        self.core: CoreCluster[M] = CoreCluster(
            world, self._boot, founders.members, codec=codec, on_deliver=self._deliver
        )
        self.nodes = {node: OrderedNode(self, host) for node, host in self.core.hosts.items()}

    def _boot(self, node: NodeId, records: list[Record], rng: Random) -> M:
        machine = self._make(node, records, rng)
        self.nodes[node].boot(machine)
        return machine

    def _deliver(self, host: CoreHost[M], output: Output) -> None:
        self.nodes[host.node].take(output)
        self._on_output(host, output)

    @property
    def machines(self) -> list[M]:
        """The machines of all running nodes."""
        return [host.machine for host in self.core.hosts.values() if host.is_running]

    @property
    def leader(self) -> NodeId | None:
        """The leader of the newest epoch."""
        leaders = [machine for machine in self.machines if machine.role_name == "leader"]
        return max(leaders, key=lambda machine: machine.epoch).node if leaders else None

    def request(self, node: NodeId, change: Change, done: Done) -> None:
        """Send a request to a node."""
        one = self.nodes[node]
        if not one.host.is_running:
            done(None, Unreachable("the node is down"))
        elif node in one.host.machine.witnesses:
            done(None, Unreachable("the node is a witness"))
        elif change.f == "read":
            one.group.read(change, _Client(done))
        else:
            one.group.write(change, _Client(done))

    def carry(self, source: CoreHost[M], to: NodeId, kind: Kind, payload: bytes) -> bool:
        """Carry a frame between two groups, in order, as one connection would."""
        target = self.nodes[to]
        if not target.host.is_running:
            return False
        self._on_frame(kind, len(payload))
        world, links = self.world, self.world.links
        delays = links.datagram_delays(source.number, target.host.number, now=world.now, byte_count=len(payload))
        if delays:
            pair = (source.node, to)
            at = self._arrivals[pair] = max(world.now + delays[0], self._arrivals.get(pair, 0))

            def arrive() -> None:
                if not links.is_cut(source.number, target.host.number):
                    target.receive(source.node, kind, payload)

            # The gate belongs to the receiver's current process: a restart breaks the connection.
            world.scheduler.at(at, target.host.gate, arrive)
        return True
