"""Topology changes: as in joint consensus, the old and the new topology are both in use until all data has moved.

Theory. A node is *settled* on one topology, or *joint* on it and the next. A joint node uses quorums of both the old
and the new owners, so its quorums intersect those of nodes settled on either. Nodes two phases apart do not serve each
other (`Owners.serves`). A joint replica refuses writes from nodes that are still settled on the old topology. So
when a range is read from the old owners, they have every old write that will ever count.

A node settles on the new topology once every node is joint and has gathered its new ranges, or once a peer reports that
it has settled. A removed node that is down is not waited for: the operator must ensure that it does not come back, as
with Cassandra's `removenode`.

A read may span the end of a move. It must not count both a new owner from before its stream and an old one from after
its cleanup. So it begins again when its node settles, and a settled node does not answer for keys that it gave away.

A node sends its topologies to any peer in an earlier phase, so one `Reconfigure` on any node is enough. Two plans of
the same version are either an operator's mistake, or the later attempt replaces a move that cannot finish. The larger
plan wins. This is safe because no node settles before all nodes are joint on the same plan.

Source      Ongaro & Ousterhout 2014, §6 (joint consensus); Cassandra's pending ranges.
"""

from dataclasses import dataclass, field
from typing import Final

from quorate.kernel import Instant, NodeId, marks, milliseconds
from quorate.kernel.errors import UsageError
from quorate.protocols.leaderless.cells import Cells
from quorate.protocols.leaderless.hints import Hints
from quorate.protocols.leaderless.messages import Fetched, Plan, Stage
from quorate.protocols.leaderless.movement.plan import gives_away
from quorate.protocols.leaderless.movement.streams import PERIOD, Streams
from quorate.protocols.leaderless.outputs import Settled
from quorate.protocols.leaderless.owners import Owners
from quorate.protocols.leaderless.reads import Reads
from quorate.protocols.leaderless.records import Adopted, Gathered
from quorate.protocols.leaderless.stamps import Stamper
from quorate.protocols.leaderless.step import MOVE, Step
from quorate.protocols.leaderless.topology import Preferences, Topology, name_of
from quorate.protocols.leaderless.writes import Writes

_STAGE_EVERY: Final = milliseconds(500)
# Keys checked and cells dropped per period after a move.
_LOOK_COUNT: Final = 20_000
_DROP_COUNT: Final = 1_000


@dataclass
class Movement:
    """Moves a node from one topology to the next.

    Invariant: a node settles only after it has gathered its ranges, or after a peer has settled.
    """

    _step: Step
    _owners: Owners
    _cells: Cells
    _hints: Hints
    _stamper: Stamper
    _writes: Writes
    _reads: Reads
    _streams: Streams
    # Name of the plan whose ranges are complete here; 0: none.
    gathered_plan: int
    # Peers that are joint on the same plan → whether they have gathered their ranges.
    stages: dict[NodeId, bool] = field(default_factory=dict)
    _stage_at: Instant = Instant(0)
    # Keys still to be checked after a move, last first: this node drops those that it no longer owns.
    _leftovers: list[bytes] = field(default_factory=list)
    # Whether the timer is running.
    _is_awake: bool = False

    def begin(self, first_topology: Topology) -> None:
        """Resume a move after a restart; `first_topology` is that of the configuration."""
        if self._owners.is_joint:
            self._begin_gathering()
            self._wake()
        elif self._owners.topology != first_topology:
            # The node may have crashed after settling, before it dropped all cells.
            self._begin_dropping()

    def _wake(self) -> None:
        if not self._is_awake:
            self._is_awake = True
            self._step.set_timer(MOVE, PERIOD)

    # -- new topologies --------

    def reconfigure(self, topology: Topology) -> None:
        """Begin to move to the next topology."""
        present = self._owners.topology
        if topology.version != present.version + 1 or not self._maybe_adopt(present, topology):
            self._step.refuse("a topology that does not follow the present one is refused")

    def on_plan(self, plan: Plan) -> None:
        """Catch up with the topologies of a peer."""
        if plan.topology.version > self._owners.topology.version:
            self._adopt_settled(plan)
        elif plan.topology.version == self._owners.topology.version and plan.next_topology is not None:
            self._maybe_adopt(plan.topology, plan.next_topology)

    def _maybe_adopt(self, topology: Topology, following: Topology) -> bool:
        """Become joint on the current topology and the next; return whether this node is joint on them."""
        owners = self._owners
        if following == owners.next_topology:
            return True
        if following.version != topology.version + 1 or not _is_possible(following):
            return False
        if owners.next_topology is not None:
            if _rank_of(following) < _rank_of(owners.next_topology):
                return False
            marks.hit("leaderless: of two plans the larger one wins")
        self._step.persist(Adopted(following, is_settled=False))
        self._begin_phase(owners.topology, following)
        self._begin_gathering()
        for peer in owners.peers:
            owners.tell(peer)
        return True

    def _adopt_settled(self, plan: Plan) -> None:
        """Adopt the topology that the peers have settled on: they did not wait for this node."""
        if not _is_possible(plan.topology):
            self._step.refuse("a topology that cannot be is refused")
            return
        marks.hit("leaderless: a node that missed a movement takes over its end")
        self._settle(plan.topology)
        if plan.next_topology is not None:
            self._maybe_adopt(plan.topology, plan.next_topology)

    def _begin_phase(self, topology: Topology, next_topology: Topology | None = None) -> None:
        """Switch to the new topologies, also for requests in flight."""
        self._owners.use(topology, next_topology)
        self.stages.clear()
        self._stage_at = self._step.now
        self._writes.on_topology()
        self._reads.on_topology()
        self._wake()

    # -- completion --------

    def _begin_gathering(self) -> None:
        self._streams.begin()
        self._maybe_end_gathering()

    def _maybe_end_gathering(self) -> bool:
        """Finish gathering if all needed streams are complete; return whether it has finished."""
        if self.has_gathered or not self._owners.is_joint:
            return True
        if not self._streams.is_complete:
            return False
        self.gathered_plan = self._owners.plans[1]
        self._step.persist(Gathered(self.gathered_plan))
        self._stage_at = self._step.now
        self._wake()
        self._maybe_settle()
        return True

    @property
    def has_gathered(self) -> bool:
        """Whether this node has all ranges that it gains in the next topology."""
        return self._owners.is_joint and self.gathered_plan == self._owners.plans[1]

    def on_fetched(self, sender: NodeId, part: Fetched) -> None:
        """Handle a part of a stream."""
        if self._owners.is_joint and self._streams.on_fetched(sender, part) and not self._maybe_end_gathering():
            self._streams.fetch_from(sender)

    def on_stage(self, sender: NodeId, stage: Stage) -> None:
        """Handle the progress of a peer."""
        plan = self._owners.plans[1]
        if not self._owners.is_joint:
            if not stage.is_settled:
                # The sender is behind: it may have missed that this node has settled.
                self._step.send(sender, Stage(plan, is_gathered=True, is_settled=True))
        elif stage.plan == plan:
            self.stages[sender] = stage.is_gathered
            if stage.is_settled and self.has_gathered:
                self._settle(self._next_topology)
            else:
                self._maybe_settle()

    def _maybe_settle(self) -> bool:
        """Settle if all awaited peers are joint and have gathered their ranges; return whether it did."""
        if not self.has_gathered:
            return False
        owners, staying = self._owners, self._next_topology.nodes()
        # A removed node that is down is not waited for.
        if not all(self.stages.get(peer) for peer in owners.peers if peer not in owners.down or peer in staying):
            return False
        self._settle(self._next_topology)
        return True

    @property
    def _next_topology(self) -> Topology:
        assert self._owners.next_topology is not None, "only a joint node has a next topology"
        return self._owners.next_topology

    def _settle(self, topology: Topology) -> None:
        """Switch to the next topology alone."""
        if gives_away(self._owners.preferences[0], Preferences(topology), self._owners.node):
            # Its dots are on other nodes now. If the keys come back without some of them, no dot may be reused.
            self._stamper.change_actor()
        self._step.persist(Adopted(topology, is_settled=True))
        self._begin_phase(topology)
        self._step.deliver(Settled(topology.version))
        self._hints.reroute()
        self._begin_dropping()

    # -- cleanup --------

    def _begin_dropping(self) -> None:
        """Schedule a check of all cells. Complexity: O(cells), a copy of references."""
        self._leftovers = list(self._cells.by_key)
        if self._leftovers:
            self._wake()

    def _drop_some(self) -> None:
        dropped_count = 0
        for _ in range(min(_LOOK_COUNT, len(self._leftovers))):
            key = self._leftovers.pop()
            if self._cells.get(key) and not self._owners.holds(key):
                self._cells.put(key, b"")
                dropped_count += 1
                if dropped_count == _DROP_COUNT:
                    return

    # -- timer --------

    def on_timer(self) -> None:
        """Drop some cells; fetch more ranges, and report the progress to the peers."""
        self._is_awake = False
        self._drop_some()
        if self._owners.is_joint:
            self._streams.begin_period()
            if not self._maybe_end_gathering():
                self._streams.fetch()
        if self._owners.is_joint and self._step.now >= self._stage_at:
            self._send_stage()
        if self._owners.is_joint or self._leftovers:
            self._wake()

    def _send_stage(self) -> None:
        self._stage_at = self._step.after(_STAGE_EVERY)
        for peer in self._owners.peers:
            if peer not in self.stages:
                self._owners.tell(peer)
            stage = Stage(self._owners.plans[1], is_gathered=self.has_gathered, is_settled=False)
            self._step.send(peer, stage)
        self._maybe_settle()


def _rank_of(topology: Topology) -> tuple[int, int]:
    return topology.attempt, name_of(topology)


def _is_possible(topology: Topology) -> bool:
    try:
        Preferences(topology)
    except UsageError:
        return False
    return True
