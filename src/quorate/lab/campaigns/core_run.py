"""One run at core level: only a protocol's machines, with the same conditions and aims, so that many seeds can run.

After every step the invariants are checked over all running machines. Clients use a small state machine of registers
and counters through commits and read barriers, and their histories are checked.
"""

import time
from collections.abc import Callable
from functools import partial
from random import Random
from typing import cast

from msgspec.structs import replace

from quorate.kernel import (
    MILLISECOND,
    SECOND,
    Duration,
    Effect,
    Event,
    LogIndex,
    NodeId,
    Output,
    Persist,
    Record,
    Send,
    marks,
    milliseconds,
    seconds,
)
from quorate.kernel.errors import TimedOut, Unreachable
from quorate.lab.campaigns.aims import AIM_NAMES
from quorate.lab.campaigns.conditions import Conditions, draw_conditions
from quorate.lab.campaigns.derived import check_derived, check_marker
from quorate.lab.campaigns.invariants import moments_of, step_line
from quorate.lab.campaigns.options import Failed, Kind, Outcome, SimOptions
from quorate.lab.campaigns.outcome import FaultyRun, conclude, require_linearizable
from quorate.lab.campaigns.server_run import KEY_COUNT, OPERATIONS_PER_KEY_MAX
from quorate.lab.campaigns.views import Losses, await_full_views
from quorate.lab.clusters import LIES, Change, Liar, Lie, OrderedCluster, Reply, choose_liars
from quorate.lab.load import Call, Intent, Recorder, Workload
from quorate.node.replication import GroupConfig
from quorate.protocols.ordering import (
    CONFIGURATION,
    Configuration,
    Design,
    EntriesLost,
    InstallSnapshot,
    InvariantBroken,
    Propose,
    Reconfigure,
    Replicator,
    RoleChanged,
    Settings,
    SnapshotMarker,
    TransferLeadership,
)
from quorate.protocols.raft import (
    Append,
    ClusterHistory,
    Raft,
    TimeoutNow,
    check_cluster,
)
from quorate.sim import CoreHost, Nemesis, World, choose_quorum

PROGRESS_BOUND = seconds(20)
# Maximum number of steps of a machine in an idle second; heartbeats and their responses take up to 60.
QUIET_STEPS_MAX = 200
_OPERATOR_TOKEN = 1 << 60
# Groups answer before clients give up, so that their answers are tested.
_GROUP = GroupConfig(request_timeout=milliseconds(500), gather_turn_max=0)
# Without a leader, reads and writes wait for many rounds, each with a write to a disk that may be slow.
_PATIENT_GROUP = GroupConfig(request_timeout=seconds(2), read_retry_after=seconds(2), gather_turn_max=0)


class CoreRun(FaultyRun):
    """One run at core level; see the module."""

    def __init__(self, options: SimOptions, world: World, conditions: Conditions, *, is_traced: bool = False) -> None:
        self.options = options
        self._is_traced = is_traced
        self.world = world
        self.conditions = conditions
        self.recorder = Recorder(lambda: world.now)
        self.design = Design.parse(options.design)
        self._check = self.design.machine.checker()
        self.history = ClusterHistory()
        self.workload = Workload(
            world.choices.random("workload"), key_count=KEY_COUNT, operation_count_max=OPERATIONS_PER_KEY_MAX
        )
        self.broken: Failed | None = None
        # Index → the replies of the entry there; they must be the same on every node at all times.
        self.replies: dict[int, list[Reply]] = {}
        numbers = range(1, conditions.node_count + 1)
        self.founders = Configuration(tuple(NodeId(node) for node in numbers))
        self.promises = self.design.promises(numbers)
        self._losses = Losses()
        self.liars = choose_liars(conditions.node_count, options.liar_count or conditions.liar_count)
        self._lie = Lie()
        self.cluster = OrderedCluster(
            world,
            self._boot,
            self.founders,
            config=_GROUP if self.design.promises(numbers).is_forwarding else _PATIENT_GROUP,
            codec=None if self.liars else self.design.machine.MESSAGES,  # liars check their own messages
            on_output=self._on_output,
        )
        self.nodes = list(self.cluster.nodes)
        self.honest = [node for node in self.nodes if node not in self.liars]
        self.hosts = self.cluster.core.hosts
        self._call_timeout_ns = self.cluster.config.request_timeout + 100 * MILLISECOND
        self.cluster.core.after_step.append(self._after_step)
        for node in self.cluster.nodes.values():
            # Tentative entries differ between nodes. The loop level tells them from committed ones.
            node.checkpoint_state.on_applied = None if self.promises.may_lose_writes else self._applied
            node.host.on_step = partial(self._on_step, node.host)
        self.nemesis = Nemesis(world, {int(node): host for node, host in self.hosts.items()}, atlas=conditions.atlas)
        self._aim(conditions.aims, self.nodes, lambda: self.cluster.leader)
        if conditions.has_random_faults:
            self._draw_faults(list(numbers), options.time, conditions.mix)
        self._is_over = False
        self._was: dict[NodeId, tuple[str, int, int, int, int, int]] = {}
        # Index of an open call → its client's process, and what the client does next.
        self._then: dict[int, tuple[dict[str, int], Callable[[Call], None]]] = {}

    def _boot(self, node: NodeId, records: list[Record], rng: Random) -> Replicator:
        if node not in self.liars:
            return self._make(node, records, rng)
        return cast("Replicator", Liar(self._make(node, [], Random(rng.getrandbits(32))), self.liars, self._lie))

    def _make(self, node: NodeId, records: list[Record], rng: Random) -> Replicator:
        conditions = self.conditions
        settings = Settings(
            node=node,
            configuration=self.founders,
            election_timeout=milliseconds(300),
            heartbeat_interval=milliseconds(60),
            trailing_entry_count=conditions.trailing_entry_count,
            message_bytes_max=conditions.append_bytes_max,
            inflight_count_max=conditions.inflight_count_max,
        )
        if self.design.name != "raft":
            return self.design.make(settings, records, rng)
        switches = {name: getattr(conditions, name) for name in ("lease_reads", "pre_vote", "check_quorum")}
        return Raft.create(settings, records, rng, **switches)

    # -- watching -----------------------------------------------------------------------------------------------------

    def _break(self, kind: Kind, sentence: str) -> None:
        if self.broken is None:
            self.broken = Failed(kind, sentence)
        raise self.broken

    def _after_step(self, host: CoreHost[Replicator], _event: Event) -> None:
        try:
            if self.liars:  # only what honest nodes deliver and answer is checked
                return
            if self.design.name == "raft":
                self._check_raft(cast("Raft", host.machine))
            else:
                self._check(self.cluster.machines)
        except Failed as cause:
            self._break(cause.kind, cause.sentence)
        except InvariantBroken as cause:
            self._break("invariant", str(cause))

    def _check_raft(self, machine: Raft) -> None:
        """Check Raft's invariants and its derived state, if the step can have changed them."""
        log = machine.log
        now = (machine.role_name, machine.term, machine.commit_index, log.last_index, log.last_term, log.snapshot.index)
        was = self._was.get(machine.node)
        if was != now:
            self._was[machine.node] = now
            check_cluster(cast("list[Raft]", self.cluster.machines), self.history)
            check_derived(machine)
            if was is None or was[-1] != now[-1]:
                check_marker(machine, self.history.committed)

    def _applied(self, index: LogIndex, replies: list[Reply]) -> None:
        known = self.replies.setdefault(index, replies)
        if known != replies:
            self._break("divergence", f"entry {index} was answered with {replies!r}, on another node with {known!r}")

    def _on_output(self, host: CoreHost[Replicator], output: Output) -> None:
        self._losses.note(1, output)
        match output:
            case RoleChanged(role) if role == "leader":
                self.aimer.happened("led", host.node)
            case InstallSnapshot():
                self.aimer.happened("install", host.node)
            case EntriesLost(peer) if peer not in self.liars:
                self._break("invariant", f"durability: {output}")
            case _:
                pass

    def _on_step(self, host: CoreHost[Replicator], event: Event, effects: list[Effect]) -> None:
        """Report the records that a node writes, and the step if the run is traced."""
        machine, happened, node = host.machine, self.aimer.happened, host.node
        for effect in effects:
            if type(effect) is Persist:
                is_leader = machine.role_name == "leader"
                for record in effect.records:
                    if isinstance(record, Append) and is_leader and record.entries[-1].kind == CONFIGURATION:
                        happened("changed members", node)
                    if not isinstance(record, SnapshotMarker):  # `_checkpoints` reports those
                        for moment in moments_of(machine, record):
                            happened(moment, node)
            elif type(effect) is Send and type(effect.message) is TimeoutNow:
                happened("handed over", node)
        if self._is_traced:
            self.world.trace(host.name, step_line(machine, event, effects))

    def _checkpoints(self) -> None:
        for node in self.cluster.nodes.values():
            host = node.host
            grown = node.state.applied_index - node.checkpoint_marker.index
            if host.is_running and not host.is_paused and grown >= self.conditions.checkpoint_entry_count:
                self.aimer.happened("checkpoint", host.node)
                node.checkpoint()
        if not self._is_over:
            self.world.at(self.world.now + 50 * MILLISECOND, self._checkpoints)

    # -- clients ------------------------------------------------------------------------------------------------------

    def _client(self, number: int, rng: Random, targets: list[NodeId], stop_at: int) -> None:
        """Make one operation after another, each through a randomly chosen node."""
        process = {"number": number}
        interval_ns = SECOND * self.conditions.worker_count // (2 * self.conditions.operations_per_second)

        def next_one() -> None:
            if self.world.now >= stop_at:
                return
            self._perform(process, number, self.workload.next(), targets[rng.randrange(len(targets))], again)

        def again(_call: Call) -> None:
            self.world.at(self.world.now + rng.randrange(1, 2 * interval_ns), next_one)

        self.world.at(self.world.now + rng.randrange(1, 2 * interval_ns), next_one)

    def _perform(
        self, process: dict[str, int], worker: int, intent: Intent, node: NodeId, then: Callable[[Call], None]
    ) -> None:
        call = self.recorder.invoke(
            process=process["number"], worker=worker, f=intent.f, key=intent.key, value=intent.value
        )
        self._then[call.index] = (process, then)
        expected, new = intent.value if isinstance(intent.value, tuple) else (0, intent.value or 0)
        change = Change(intent.f, intent.key, new, expected)  # type: ignore[arg-type]
        self.world.at(self.world.now + self._call_timeout_ns, lambda: self._give_up(call))
        self.cluster.request(node, change, lambda reply, error: self._settle(call, reply, error))

    def _give_up(self, call: Call) -> None:
        self._settle(call, None, Unreachable("no answer") if call.f == "read" else TimedOut("no answer"))

    def _settle(self, call: Call, result: Reply, error: Exception | None) -> None:
        if call.outcome != "open":
            return  # the client has given up
        process, then = self._then.pop(call.index)
        if error is None:
            self.recorder.ok(call, result)
            known = {"write": call.value, "read": result}.get(call.f)
            if isinstance(known, int) and not isinstance(known, bool):
                self.workload.learn(call.key, known)
        elif self.recorder.failed(call, error):
            process["number"] += 100
        then(call)

    # -- the operator -------------------------------------------------------------------------------------------------

    def _operate(self, rng: Random, stop_at: int) -> None:
        """Now and then exchange members and transfer leadership."""

        def act() -> None:
            leader = self.cluster.leader
            if leader is not None and self.world.now < stop_at:
                nodes = self.nodes
                if rng.random() < 0.3:
                    self.hosts[leader].call(TransferLeadership(rng.choice(nodes), _OPERATOR_TOKEN))
                else:
                    voters = sorted(rng.sample(nodes, rng.randrange(max(1, len(nodes) - 2), len(nodes) + 1)))
                    learners = sorted(node for node in nodes if node not in voters and rng.random() < 0.5)
                    change = Reconfigure(tuple(voters), tuple(learners), _OPERATOR_TOKEN)
                    self.hosts[leader].call(change)
            if self.world.now < stop_at:
                self.world.at(self.world.now + rng.randrange(50, 2 * self.conditions.operator_ms) * MILLISECOND, act)

        self.world.at(self.world.now + 500 * MILLISECOND, act)

    def _direct_liars(self, rng: Random) -> None:
        """Give all liars the same new behaviour now and then, until the end of the run."""
        kinds = tuple(kind for kind in LIES if rng.random() < (0.7 if kind == "equivocation" else 0.3))
        victims = rng.sample(self.honest, rng.randint(1, len(self.honest)))
        self._lie = Lie(kinds, tuple(sorted(victims)), rng.getrandbits(32))
        for node in self.liars:
            self.hosts[node].call(self._lie)
            self.hosts[node].call(Propose((rng.randbytes(30),), _OPERATOR_TOKEN))
        self.world.at(self.world.now + rng.randrange(100, 1_000) * MILLISECOND, partial(self._direct_liars, rng))

    # -- the run ------------------------------------------------------------------------------------------------------

    def run(self) -> None:
        """Run both phases and the checks; raise Failed, or the world's own error."""
        world, span = self.world, self.options.time
        self.cluster.core.start()
        self._checkpoints()
        for number in range(self.conditions.worker_count):
            self._client(number, world.choices.random("client", number), self.honest, span)
        if self.liars:
            self._direct_liars(world.choices.random("liars"))
        if self.conditions.has_operator:
            self._operate(world.choices.random("operator"), span)
        world.run_for(seconds(span / SECOND))
        self._second_phase()
        if not (self._losses.uncommitted or self.promises.has_stale_reads):
            require_linearizable(self.recorder.history())

    def _second_phase(self) -> None:
        world = self.world
        self.aimer.is_stopped = True
        world.links.policy = type(world.links.policy)()
        # A paused leader still has to execute a queued change of members; the quorum is chosen after that.
        for host in self.hosts.values():
            host.resume()
        world.run_for(Duration(1))
        if self.promises.has_views:
            await_full_views(world, self.nemesis, lambda: self.cluster.machines, 1)
        kept = self._choose_kept()
        self.nemesis.mend(keep=[int(node) for node in (*kept, *self.liars)])
        began_at = world.now
        self.workload.keys.append("counter-last")
        self._insist(kept, Intent("increment", "counter-last", 1), began_at)
        for place, key in enumerate(self.workload.keys):
            first = place % len(kept)
            self._insist(kept[first:] + kept[:first], Intent("read", key), began_at)
        world.run_for(2 * self._call_timeout_ns)  # type: ignore[arg-type]
        self._is_over = True
        if self.liars:  # they are never idle
            return
        busy = {node: host.step_count for node, host in self.hosts.items()}
        world.run_for(seconds(1))
        for node, host in self.hosts.items():
            if host.step_count - busy[node] > QUIET_STEPS_MAX:
                steps = host.step_count - busy[node]
                raise Failed("too costly", f"node {node} made {steps} steps in an idle second")

    def _choose_kept(self) -> list[NodeId]:
        """Return the nodes to keep: as few as the design claims to need, or all during a change of members."""
        dice = self.world.choices.stream("quorum")
        # Stopped nodes count too: their logs contain the configuration of their last run.
        configurations = {replace(host.machine.configuration, view=None) for host in self.hosts.values()}
        if configurations == {self.founders}:
            needed_count = len(self.nodes) - self.promises.crash_count
            return [NodeId(node) for node in choose_quorum(self.honest, dice, min(needed_count, len(self.honest)))]
        # Members are being exchanged, or some node has not received the last change: keep all nodes.
        return self.honest

    def _insist(self, nodes: list[NodeId], intent: Intent, began_at: int) -> None:
        """Try an operation through one node after another until it succeeds; raise Failed after the bound."""
        world = self.world
        process = {"number": 90 + int(nodes[0])}
        place = 0
        while True:
            done: list[Call] = []
            self._perform(process, 90, intent, nodes[place % len(nodes)], done.append)
            while not done:
                world.run_for(5 * MILLISECOND)  # type: ignore[arg-type]
            if done[0].outcome == "ok":
                return
            if world.now - began_at > PROGRESS_BOUND:
                raise Failed(
                    "no progress",
                    f"nodes {[int(node) for node in nodes]} are healthy, but {intent.f} {intent.key} was not served "
                    f"within {PROGRESS_BOUND / SECOND:.0f} s: {done[0].error}",
                )
            world.run_for(50 * MILLISECOND)  # type: ignore[arg-type]
            place += 1


def run_core(options: SimOptions, fixed: dict[str, object] | None = None, *, trace: bool = False) -> Outcome:
    """Run one plan at core level and return its outcome; never raises for a failure of the machines.

    Args:
        options: the options of the run.
        fixed: conditions to use instead of drawn ones.
        trace: print one line per notable event to standard error.
    """
    began = time.process_time()
    marks.reset()
    world = World(options.seed, trace=trace)
    conditions = draw_conditions(world.choices, AIM_NAMES, dict(fixed or {}), options.node_count, options.design)
    world.links.policy, world.disk_policy = conditions.link, conditions.disk
    with world:
        run = CoreRun(options, world, conditions, is_traced=trace)
        return conclude(run, run.recorder.outcomes, conditions.node_count, began=began, broken=lambda: run.broken)
