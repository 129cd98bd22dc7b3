"""Leaderless deployment: membership, quorums, hints and anti-entropy of a node are one state machine."""

from random import Random
from typing import Any

import msgspec

from quorate.kernel import MILLISECOND, Duration, NodeId, Output, Record, milliseconds, seconds
from quorate.kernel.errors import QuorateError, Refused, TimedOut, Unreachable
from quorate.lab.compare.deployment import Deployment, Done
from quorate.lab.compare.plan import RunPlan
from quorate.lab.compare.spec import LeaderlessDesign, MultiLeaderDesign
from quorate.lab.compare.topology import (
    PROBE_INTERVAL_MS,
    PROBE_TIMEOUT_MS,
    SUSPICION_COUNT,
    preferences_of,
    speculative_delay_ms,
    topology_for,
)
from quorate.lab.compare.wire import MeteredCodec
from quorate.node.replication import LEADERLESS_MESSAGES, LeaderlessNode, LeaderlessNodeConfig
from quorate.protocols.anti_entropy import AntiEntropyConfig
from quorate.protocols.leaderless import (
    Answered,
    Batch,
    Failed,
    LeaderlessConfig,
    Put,
    Request,
    Rule,
    Tick,
    canonical,
    rule_named,
)
from quorate.sim import CoreCluster, CoreHost, World

SWIM_FIELDS = {
    "probe_interval": milliseconds(PROBE_INTERVAL_MS),
    "probe_timeout": milliseconds(PROBE_TIMEOUT_MS),
    "suspicion_multiplier": SUSPICION_COUNT,
    "suspicion_max_multiplier": 1,
    # Off: it would slow down failure detection on an isolated side, which is not part of the comparison.
    "local_health": False,
    "sync_interval": seconds(2),
}
# Anti-entropy runs at a similar pace.
ENTROPY_FIELDS = {"interval": milliseconds(250), "cycle": seconds(2)}
SETTLE = seconds(1)
TICK = 250 * MILLISECOND


class Waiting(msgspec.Struct, kw_only=True, eq=False):
    """A client's request that has no answer yet."""

    node: int
    key: str
    done: Done
    is_write: bool


class LeaderlessCluster(Deployment):
    """A leaderless keyspace on every node.

    Args:
        design: quorums and conflict rule.
        world: the simulated world.
        plan: the plan of the run.
        tuning: additional fields of `LeaderlessConfig`, for experiments.
        swim: whether nodes run failure detection.
    """

    def __init__(
        self,
        design: LeaderlessDesign,
        world: World,
        plan: RunPlan,
        *,
        tuning: dict[str, Any] | None = None,
        swim: bool = True,
    ) -> None:
        super().__init__(world)
        self.design = design
        self.plan = plan
        self.rule: Rule = rule_named(design.rule)
        self._has_siblings = design.rule == "siblings"
        self._tuning = tuning or {}
        self._swim = "lan" if swim else None
        self._topology = topology_for(design.copy_count(plan.node_count), plan.node_count)
        self.preferences = preferences_of(plan)
        self._waiting: dict[int, Waiting] = {}
        self._token = 0
        # (owner, key) → the merged cell at the last `mark`, until the owner has it.
        self._wanted: dict[tuple[NodeId, bytes], bytes] = {}
        # (node, key) → causal context for the next write of this node's clients. Only for rules with siblings.
        self._contexts: dict[tuple[int, str], bytes] = {}
        self.cluster = CoreCluster(
            world,
            self._make,
            list(range(1, plan.node_count + 1)),
            codec=MeteredCodec(LEADERLESS_MESSAGES, self.meter),
            on_deliver=self._on_deliver,
            compact=canonical,
        )

    def _make(self, node: NodeId, records: list[Record], rng: Random) -> LeaderlessNode:
        design = self.design
        fields: dict[str, Any] = {
            "read_level": design.r,
            "write_level": design.w,
            "sloppy": design.sloppy,
            "read_repair": design.repair,
            "digest_reads": not design.eager,
            "speculative_delay": milliseconds(speculative_delay_ms(design)),
            "request_timeout": self.plan.load.timeout,
            **({} if design.hints else {"hint_count_max": 0}),
            **self._tuning,
        }
        leaderless = LeaderlessConfig(node=node, topology=self._topology, **fields)
        entropy = AntiEntropyConfig(node=node, **ENTROPY_FIELDS) if design.anti_entropy else None
        config = LeaderlessNodeConfig(
            leaderless=leaderless, swim=self._swim, swim_fields=SWIM_FIELDS, anti_entropy=entropy
        )
        if isinstance(design, MultiLeaderDesign):
            config = LeaderlessNodeConfig(leaderless=leaderless, swim=None, is_multi_leader=True)
        return LeaderlessNode(config, records, rng, rule=self.rule)

    # -- life ---------------------------------------------------------------------------------------------------------

    def prepare(self) -> None:
        """Start all nodes and wait until they know each other."""
        self.cluster.start()
        self._tick()
        self.cluster.run_for(SETTLE)

    def _tick(self) -> None:
        """Send the wall-clock time to every node, periodically."""
        for host in self.cluster.hosts.values():
            host.call(Tick(host.wall_ns()))
        self.world.at(self.world.now + TICK, self._tick)

    def restart(self, node: int) -> None:
        """Restart a node and send it the wall-clock time."""
        host = self.cluster.hosts[NodeId(node)]
        host.restart()
        host.call(Tick(host.wall_ns()))

    def mark(self) -> None:
        """Merge the cells of all nodes per key, and remember the result for every owner."""
        known: dict[bytes, bytes] = {}
        for cells in self._cells().values():
            for key, cell in cells.items():
                known[key] = self.rule.merge(known.get(key, b""), cell)
        self._wanted = {(owner, key): cell for key, cell in known.items() for owner in self.preferences.owners(key)}

    def has_converged(self) -> bool:
        """Return whether every owner has the data remembered by `mark`."""
        cells = self._cells()
        self._wanted = {
            (owner, key): wanted
            for (owner, key), wanted in self._wanted.items()
            if self.rule.merge(cells[owner].get(key, b""), wanted) != cells[owner].get(key, b"")
        }
        return not self._wanted

    def copies(self) -> dict[int, int]:
        """Return how many keys each node holds."""
        return {int(node): len(cells) for node, cells in self._cells().items()}

    def _cells(self) -> dict[NodeId, dict[bytes, bytes]]:
        return {
            node: host.machine.leaderless.cells if host.is_running else {} for node, host in self.cluster.hosts.items()
        }

    # -- requests -----------------------------------------------------------------------------------------------------

    def read(self, node: int, key: str, timeout: Duration, done: Done) -> None:
        """Read a key at the design's level."""
        self._ask(node, key, None, timeout, done)

    def write(self, node: int, key: str, value: int, timeout: Duration, done: Done) -> None:
        """Write a value at the design's level."""
        self._ask(node, key, value, timeout, done)

    def _ask(self, node: int, key: str, value: int | None, timeout: Duration, done: Done) -> None:
        self._token += 1
        token = self._token
        self._waiting[token] = Waiting(node=node, key=key, done=done, is_write=value is not None)
        self.world.at(self.world.now + timeout + MILLISECOND, lambda: self._give_up(token))
        host = self.cluster.hosts[NodeId(node)]
        request = Request(
            token,
            key.encode(),
            None if value is None else Put(b"%d" % value),
            context=self._contexts.get((node, key), b"") if self._has_siblings else b"",
            timeout=timeout,
        )
        host.call(Batch((request,), host.wall_ns()))

    def _give_up(self, token: int) -> None:
        """Fail a request that its node did not answer, because it crashed or hangs."""
        waiting = self._waiting.pop(token, None)
        if waiting is not None:
            error = TimedOut if waiting.is_write else Unreachable
            waiting.done(None, error("no answer before the timeout"))

    def _on_deliver(self, host: CoreHost[LeaderlessNode], output: Output) -> None:
        match output:
            case Answered(token, cell):
                waiting = self._waiting.pop(token, None)
                if waiting is not None:
                    self._contexts[waiting.node, waiting.key] = self.rule.token(cell) if self._has_siblings else b""
                    waiting.done(None if waiting.is_write else self._value(cell), None)
            case Failed(token, code, sentence, happened):
                waiting = self._waiting.pop(token, None)
                if waiting is not None:
                    waiting.done(None, _error(code, sentence, happened, is_write=waiting.is_write))
            case _:
                pass  # changes of members and cells answer no request

    def _value(self, cell: bytes) -> int | None:
        """Return the largest sibling. That is a correct merge here, because written values only grow."""
        return max([int(value) for value in self.rule.seen(cell).values], default=None)


def _error(code: str, sentence: str, happened: str, *, is_write: bool) -> QuorateError:
    if happened == "maybe" and is_write:
        return TimedOut(sentence)
    return Unreachable(sentence) if code in {"UNREACHABLE", "TIMEDOUT"} else Refused(f"{code} {sentence}")
