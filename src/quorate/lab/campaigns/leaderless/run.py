"""One run of a leaderless keyspace at core level: machines, clients and faults; then healing and the final checks."""

import time
from random import Random

import msgspec

from quorate.kernel import MILLISECOND, SECOND, Event, NodeId, Output, Record, marks, seconds
from quorate.lab.campaigns.invariants import traced
from quorate.lab.campaigns.leaderless.clients import CALL_TIMEOUT_NS, OUTSIDER, Clients
from quorate.lab.campaigns.leaderless.conditions import REQUEST_TIMEOUT, LeaderlessConditions, draw_leaderless
from quorate.lab.campaigns.leaderless.oracle import Oracle
from quorate.lab.campaigns.options import Failed, Outcome, SimOptions
from quorate.lab.campaigns.outcome import FaultyRun, conclude
from quorate.node.replication import LEADERLESS_MESSAGES, LeaderlessNode, LeaderlessNodeConfig
from quorate.protocols import leaderless, swim
from quorate.protocols.anti_entropy import AntiEntropyConfig
from quorate.protocols.leaderless import (
    Answered,
    CellChanged,
    LeaderlessConfig,
    NodesHistory,
    Place,
    Preferences,
    Reconfigure,
    Request,
    Stored,
    Tick,
    Topology,
    canonical,
    check_nodes,
    contains,
    needs_of,
    rule_named,
    topology_of,
)
from quorate.protocols.leaderless import Failed as Refusal
from quorate.protocols.swim import ALIVE, MemberHistory, check_members
from quorate.sim import (
    CoreCluster,
    CoreHost,
    Crash,
    FaultSchedule,
    Nemesis,
    Planned,
    Restart,
    World,
)

PROGRESS_BOUND = seconds(30)
CONVERGENCE_BOUND = seconds(120)
# Without skew faults, wall clocks still differ by drift; with them, by the sum of several jumps.
JUMPS_MAX = 12


class LeaderlessRun(FaultyRun):
    """One run; see the module."""

    def __init__(
        self, options: SimOptions, world: World, conditions: LeaderlessConditions, *, is_traced: bool = False
    ) -> None:
        self.options = options
        self.world = world
        self.conditions = conditions
        self._is_traced = is_traced
        self.rule = rule_named(conditions.conflicts)
        repairs_for_good = conditions.read_repair == "blocking" and conditions.read_level != "ONE"
        self.oracle = Oracle(
            self.rule,
            is_strict=conditions.is_strict,
            is_monotonic=repairs_for_good,
            grace_ms=conditions.purge_age // MILLISECOND,
            slack_ms=(2 * JUMPS_MAX * conditions.jump_max) // MILLISECOND + 50,
        )
        numbers = list(range(1, conditions.node_count + 1))
        self.nodes = [NodeId(node) for node in numbers]
        places = {node: _place(node, conditions.datacenter_count) for node in self.nodes}
        self.topology = topology_of(self.nodes, replica_count=conditions.replica_count, places=places)
        self.cluster = CoreCluster(
            world,
            self._make,
            numbers,
            codec=LEADERLESS_MESSAGES,
            on_deliver=self._on_deliver,
            compact=canonical,
            compact_above=400,
        )
        self.clients = Clients(
            world, conditions, self.oracle, Preferences(self.topology), lambda: self.cluster.hosts, self._check_copies
        )
        self._is_over = False
        # All topologies so far, and the last one on which all nodes had settled.
        self._preferences = [Preferences(self.topology)]
        self._settled = self.topology
        self._history = NodesHistory()
        self._member_history = MemberHistory()
        self.cluster.after_step.append(self._check)
        self.nemesis = Nemesis(
            world, {int(node): host for node, host in self.cluster.hosts.items()}, atlas=conditions.atlas
        )
        self._aim(conditions.aims, self.nodes, lambda: None)
        if conditions.has_outsider and options.faults is None:
            self.nemesis.follow(self._absences())
        if conditions.has_random_faults:
            self._draw_faults(numbers, seconds((options.time - conditions.calm) / SECOND), conditions.mix)

    def _absences(self) -> FaultSchedule:
        """Return the absences of the outsider, each longer than the grace period."""
        dice = self.world.choices.stream("outsider")
        items: list[Planned] = []
        at = dice.between(SECOND, 3 * SECOND)
        while at < self.options.time:
            back_at = at + (self.conditions.absence or self.conditions.grace) + dice.between(SECOND // 2, 2 * SECOND)
            items += [Planned(at, Crash(int(OUTSIDER))), Planned(back_at, Restart(int(OUTSIDER)))]
            at = back_at + dice.between(SECOND // 2, 2 * SECOND)
        return FaultSchedule(tuple(items))

    # -- building -----------------------------------------------------------------------------------------------------

    def _make(self, node: NodeId, records: list[Record], rng: Random) -> LeaderlessNode:
        machine = LeaderlessNode(self._config(node), records, rng, rule=self.rule)
        if self._is_traced:
            tell = lambda _node, text: self.world.trace(f"n{node}", text)  # noqa: E731  short and local
            machine.step = traced(machine, tell)  # type: ignore[method-assign, arg-type]
        return machine

    def _config(self, node: NodeId) -> LeaderlessNodeConfig:
        conditions = self.conditions
        machine = LeaderlessConfig(
            node=node,
            topology=self.topology,
            read_level=conditions.read_level,
            write_level=conditions.write_level,
            sloppy=conditions.sloppy,
            read_repair=conditions.read_repair,
            digest_reads=conditions.digest_reads,
            request_timeout=REQUEST_TIMEOUT,
            hint_delay=seconds(0.3),
            hint_window=conditions.hint_window,
            hint_count_max=100_000 if conditions.has_hints else 0,
            purge=conditions.purge,
            tombstone_grace=conditions.grace,
            # There are few keys, so use a small size to split most streams into several parts.
            stream_part_count=1,
        )
        return LeaderlessNodeConfig(
            leaderless=msgspec.structs.replace(machine, **conditions.machine_fields),
            swim="local" if conditions.has_membership else None,
            swim_fields=conditions.swim_fields,
            anti_entropy=AntiEntropyConfig(node=node, cycle=seconds(3)) if conditions.has_anti_entropy else None,
        )

    # -- outputs of the machines --------------------------------------------------------------------------------------

    def _on_deliver(self, host: CoreHost[LeaderlessNode], output: Output) -> None:
        if isinstance(output, Answered | Refusal):
            self.clients.take(host, output)
            # The names of moments come from Raft: a coordinator acts like a proposing leader, an owner like a follower.
            self.aimer.happened("proposed", host.node)
        elif isinstance(output, CellChanged):
            self.oracle.held(output.key, output.after)
            self.aimer.happened("took entries", host.node)

    def _tick(self) -> None:
        for host in self.cluster.hosts.values():
            if host.is_running:
                host.call(Tick(host.wall_ns()))
                if self.topology.version > 1:
                    host.call(Reconfigure(self.topology))
        if not self._is_over:
            self.world.at(self.world.now + SECOND, self._tick)

    def _operate(self, rng: Random, stop_at: int) -> None:
        """Now and then change the topology."""

        def act() -> None:
            if self.world.now >= stop_at:
                return
            following = self._following(rng)
            if following is not None:
                self.topology = following
                self._preferences.append(Preferences(following))
                for host in self.cluster.hosts.values():
                    host.call(Reconfigure(following))
            self.world.at(self.world.now + rng.randrange(500, 4_000) * MILLISECOND, act)

        self.world.at(self.world.now + rng.randrange(500, 3_000) * MILLISECOND, act)

    def _following(self, rng: Random) -> Topology | None:
        """Return a topology that adds or removes a node; None if it must wait for the move in progress."""
        topology, present = self.topology, list(self.topology.nodes())
        absent = [node for node in self.nodes if node not in present]
        coming: list[NodeId] = []
        going: list[NodeId] = []
        if absent and rng.random() < 0.6:
            coming = [rng.choice(absent)]
        elif len(present) > self.conditions.replica_count:
            going = [rng.choice(present)]
        if (coming or going) and self._maybe_settle() and self.topology == topology:
            if self.conditions.has_replans and coming and rng.random() < 0.5:
                return topology.with_replacement(rng.choice(present), _place(coming[0], 1))
            return topology.with_nodes([_place(node, 1) for node in coming], going)
        if self.conditions.has_replans and self._settled != self.topology and rng.random() < 0.5:
            # Cancel the move in progress, or remove another node instead.
            nodes = self._settled.nodes()
            removed = nodes[:1] if len(nodes) > self.conditions.replica_count and rng.random() < 0.5 else ()
            return self._settled.with_nodes(removed=removed, instead_of=self.topology)
        return None

    def _maybe_settle(self) -> bool:
        """Return whether all nodes have finished the last move. Adopt their topology: an earlier plan may have won."""
        if not all(self.cluster.hosts[node].is_running for node in self.nodes):
            return False
        found = [self._machine(node).leaderless.topology for node in self.nodes]
        if any(topology.version < self.topology.version for topology in found):
            return False
        if found.count(found[0]) < len(found):
            raise Failed("divergence", f"nodes settled on different plans of topology {self.topology.version}")
        self.topology = self._settled = found[0]
        return True

    # -- the run ------------------------------------------------------------------------------------------------------

    def run(self) -> None:
        """Run all phases; raise Failed, or the world's own error."""
        world, span, conditions = self.world, self.options.time, self.conditions
        self.cluster.start()
        self._tick()
        for number in range(conditions.worker_count):
            self.clients.work(number, world.choices.random("client", number), self.nodes, span)
        if conditions.has_movement:
            self._operate(world.choices.random("operator"), span)
        world.run_for(seconds(span / SECOND))
        world.links.policy = type(world.links.policy)()
        self.aimer.is_stopped = True
        self.nemesis.mend()
        self._prove_progress()
        world.run_for(seconds(CALL_TIMEOUT_NS / SECOND))
        self._prove_convergence()
        if conditions.has_membership:
            self._prove_membership()
        self._is_over = True

    def _prove_progress(self) -> None:
        """Check that every key can be read within a bound when all nodes are up and all links are healed."""
        began_at = self.world.now
        for place, key in enumerate(self.clients.keys):
            while True:
                answers: list[bytes | None] = []
                node = self.topology.nodes()[place % len(self.topology.places)]
                self.clients.ask(node, Request(0, key, None, "QUORUM"), answers.append, floor=b"")
                while not answers:
                    self.world.run_for(seconds(0.005))
                if answers[0] is not None:
                    break
                if self.world.now - began_at > PROGRESS_BOUND:
                    raise Failed("no progress", f"all nodes are up, but key {key!r} cannot be read at QUORUM")
                self.world.run_for(seconds(0.05))

    def _prove_convergence(self) -> None:
        """Check that without further writes all owners become equal, and that no hint is left."""
        deadline = self.world.now + CONVERGENCE_BOUND
        while self.world.now < deadline and not self._is_quiet():
            if not self.conditions.has_anti_entropy and self.conditions.read_repair != "none":
                for key in self.clients.keys:
                    self.clients.ask(self.topology.nodes()[0], Request(0, key, None, "ALL"), _nothing)
            self.world.run_for(seconds(0.5))
        if self.topology.version > 1 and not self._maybe_settle():
            raise Failed("no progress", f"the movement to topology {self.topology.version} does not end")
        preferences = Preferences(self.topology)
        now_ms = max(host.wall_ns() for host in self.cluster.hosts.values()) // MILLISECOND
        for key in self.clients.keys:
            self.oracle.judge_end(key, {int(node): self._cell(node, key) for node in preferences.owners(key)}, now_ms)
        self._prove_dropped(preferences, deadline)
        left = {int(node): count for node in self.nodes if (count := self._hint_count(node))}
        if left:
            raise Failed("no convergence", f"hints are left at the end: {left}")

    def _prove_dropped(self, preferences: Preferences, deadline: int) -> None:
        """Check that no node keeps a key that has moved away; a node that restarted may keep it until the next move."""
        nodes = [node for node in self.nodes if self.cluster.hosts[node].boot_count == 1]
        while True:
            pairs = [(node, key) for key in self.clients.keys for node in nodes if self._cell(node, key)]
            left = [(int(node), key) for node, key in pairs if node not in preferences.owners(key)]
            if not left:
                return
            if self.world.now >= deadline:
                raise Failed("no convergence", f"nodes still have keys that moved away: {left}")
            self.world.run_for(seconds(0.5))

    def _prove_membership(self) -> None:
        """Check that every node considers all others alive when all nodes are up and all links are healed."""
        deadline = self.world.now + CONVERGENCE_BOUND
        while wrong := self._wrong_beliefs():
            if self.world.now >= deadline:
                raise Failed("no convergence", f"all nodes are up, but {'; '.join(wrong)}")
            self.world.run_for(seconds(0.5))

    def _wrong_beliefs(self) -> list[str]:
        nodes = self.topology.nodes()
        return [
            f"n{node} considers n{member.node} {member.status_name}"
            for node in nodes
            if (swim := self._machine(node).swim) is not None
            for member in swim.members
            if member.status != ALIVE and member.node in nodes
        ]

    def _check(self, host: CoreHost[LeaderlessNode], _event: Event) -> None:
        """Check the invariants of a node after its step."""
        machine = self._machine(host.node)
        try:
            check_nodes([machine.leaderless], self._history)
            if machine.swim is not None:
                check_members(machine.swim, self._member_history)
        except (leaderless.InvariantBroken, swim.InvariantBroken) as cause:
            raise Failed("invariant", str(cause)) from cause

    def _check_copies(self, coordinator: NodeId, request: Request, cell: bytes) -> None:
        """Check that an acknowledged write is on as many disks as its level requires, in one of the topologies."""
        conditions, key = self.conditions, request.key
        if conditions.sloppy or conditions.wipe_max:
            return
        holders = [node for node in self.nodes if contains(self.rule, self._on_disk(node, key), cell)]
        datacenter = _place(coordinator, conditions.datacenter_count).datacenter
        if not any(
            all(need.is_met(holders) for need in needs_of(request.level, preferences.grouping(key), datacenter))
            for preferences in self._preferences
        ):
            sentence = f"a write was acknowledged at {request.level}, but it is only on the disks of {holders}"
            raise Failed("lost write", f"key {key!r}: {sentence}")

    def _on_disk(self, node: NodeId, key: bytes) -> bytes:
        records = reversed(self.cluster.hosts[node].durable)
        return next((record.cell for record in records if isinstance(record, Stored) and record.key == key), b"")

    def _is_quiet(self) -> bool:
        preferences = Preferences(self.topology)
        if self.topology.version > 1 and not self._maybe_settle():
            return False
        if any(map(self._hint_count, self.nodes)):
            return False
        return all(
            len(dict.fromkeys(self._cell(node, key) for node in preferences.owners(key))) == 1
            for key in self.clients.keys
        )

    def _cell(self, node: NodeId, key: bytes) -> bytes:
        return self._machine(node).leaderless.cells.get(key, b"")

    def _hint_count(self, node: NodeId) -> int:
        return self._machine(node).leaderless.hints.count

    def _machine(self, node: NodeId) -> LeaderlessNode:
        machine = self.cluster.hosts[node].machine
        assert isinstance(machine, LeaderlessNode), "this level runs leaderless keyspaces"
        return machine


def _place(node: NodeId, datacenter_count: int) -> Place:
    """Return a node's place: nodes are dealt to the data centres in turn, and in each to three zones in turn."""
    return Place(node, f"dc{node % datacenter_count}", f"zone{node // datacenter_count % 3}")


def _nothing(_cell: bytes | None) -> None:
    """Ignore the cell; only the read repair matters."""


def run_leaderless(
    options: SimOptions,
    fixed: dict[str, object] | None = None,
    *,
    trace: bool = False,
    kind: type[LeaderlessRun] = LeaderlessRun,
) -> Outcome:
    """Run one plan on a leaderless keyspace and return its outcome; never raises for a failure of the machines.

    Args:
        options: the options of the run.
        fixed: conditions to use instead of drawn ones.
        trace: print one line per notable event to standard error.
        kind: the class of the run.
    """
    began = time.process_time()
    marks.reset()
    world = World(options.seed, trace=trace)
    conditions = draw_leaderless(world.choices, dict(fixed or {}), options.node_count)
    world.links.policy, world.disk_policy = conditions.link, conditions.disk
    with world:
        run = kind(options, world, conditions, is_traced=trace)
        return conclude(run, run.clients.outcomes, conditions.node_count, began=began)
