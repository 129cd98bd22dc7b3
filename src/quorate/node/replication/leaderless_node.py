"""LeaderlessNode: membership, leaderless replication and anti-entropy of one node as one machine.

Theory. Three independent machines; outputs of one become calls of another. SWIM marks peers as up or down, each changed
cell updates a digest, keys that differ are reconciled, and tombstones on which all owners agree are purged. The host
sees one machine, with one message type and one durability barrier.

Messages    Those of its parts (LEADERLESS_MESSAGES).
Persists    The records of `Leaderless`; the other parts persist nothing, so `Persisted` events go only to it.
Timers      SWIM's begin with "swim/", anti-entropy's with "entropy/".
Source      See the parts; combined as in Dynamo (2007), section 4, table 1.
"""

import random
from collections.abc import Iterable, Mapping
from typing import Any, Final, TypeAlias, get_args

import msgspec

from quorate.kernel import (
    Call,
    Called,
    CancelTimer,
    Codec,
    Deliver,
    Effect,
    Event,
    Machine,
    Message,
    NodeId,
    Output,
    Received,
    Record,
    Send,
    SetTimer,
    Started,
    TimerFired,
    marks,
)
from quorate.node.replication.purge_agreements import Agreements
from quorate.protocols import anti_entropy, leaderless, swim
from quorate.protocols.anti_entropy import AntiEntropy, AntiEntropyConfig, SharedRange, digest_of
from quorate.protocols.leaderless import Leaderless, LeaderlessConfig, Preferences, Rule, Topology
from quorate.protocols.multi_leader import Changes, Have, MultiLeader
from quorate.protocols.swim import Swim, SwimConfig

SWIM: Final = "swim/"
ENTROPY: Final = "entropy/"

LeaderlessNodeMessage: TypeAlias = (
    leaderless.Bundle | swim.SwimMessage | anti_entropy.AntiEntropyMessage | Changes | Have
)
LEADERLESS_MESSAGES: Final[Codec[LeaderlessNodeMessage]] = Codec(LeaderlessNodeMessage)
"""Messages between the nodes of one keyspace."""

_OF_SWIM: Final[frozenset[type]] = frozenset(get_args(swim.SwimMessage))
_OF_ANTI_ENTROPY: Final[frozenset[type]] = frozenset(get_args(anti_entropy.AntiEntropyMessage))
_UP: Final = ("joined", "rejoined", "refuted")
_DOWN: Final = ("failed", "left")


class LeaderlessNodeConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Configuration of one node."""

    leaderless: LeaderlessConfig

    # A profile of SWIM (local, lan, wan); None: the host reports failures by `PeerUp` and `PeerDown`.
    swim: str | None = "lan"

    # Overrides of fields of the profile.
    swim_fields: Mapping[str, Any] = msgspec.field(default_factory=dict)

    # None: no anti-entropy; tombstones are then never purged by repair.
    anti_entropy: AntiEntropyConfig | None = None

    # Replicate by feeds instead of quorums. This needs neither SWIM nor anti-entropy.
    is_multi_leader: bool = False

    @property
    def node(self) -> NodeId:
        """This node."""
        return self.leaderless.node

    @classmethod
    def standard(
        cls, leaderless: LeaderlessConfig, *, swim: str | None = "lan", **fields: Any
    ) -> "LeaderlessNodeConfig":
        """Return a configuration with anti-entropy enabled; `fields` are passed to `AntiEntropyConfig`."""
        return cls(leaderless=leaderless, swim=swim, anti_entropy=AntiEntropyConfig(node=leaderless.node, **fields))


def shared_ranges(topology: Topology, node: NodeId) -> tuple[SharedRange, ...]:
    """Return the runs of hashes that a node shares with other owners."""
    return tuple(
        SharedRange(start, end, tuple(owner for owner in owners if owner != node))
        for start, end, owners in Preferences(topology).runs()
        if node in owners and len(owners) > 1
    )


class LeaderlessNode(Machine):
    """One node: `LeaderlessNode(config, records, rng, rule=rule)`; the first event is `Started`.

    Calls are those of `Leaderless` (Batch, Tick, PeerUp, PeerDown, Reconfigure, Reconcile), of SWIM (Join, Leave,
    UpdateMetadata) and CompareAll. Outputs are Answered, Failed, CellChanged, Settled, those of SWIM and those of
    anti-entropy.
    """

    def __init__(
        self, config: LeaderlessNodeConfig, records: Iterable[Record], rng: random.Random, *, rule: Rule
    ) -> None:
        """Recover a node from its records.

        Raises:
            ConfigError: a part's configuration contradicts itself.
        """
        super().__init__()
        self.config = config
        self.node = config.node
        self.rule = rule
        # Separate random streams, so that an extra draw in one part does not affect the others.
        seeds = [random.Random(rng.getrandbits(64)) for _ in range(3)]
        kind = MultiLeader if config.is_multi_leader else Leaderless
        self.leaderless = kind(config.leaderless, records, seeds[0], rule=rule)
        self.swim = None if config.swim is None else Swim(_swim_config(config, self.leaderless), (), seeds[1])
        self.anti_entropy = None if config.anti_entropy is None else AntiEntropy(config.anti_entropy, (), seeds[2])
        self.agreements = Agreements()
        # Runs of hashes that only this node owns: no agreement is needed.
        self._alone: list[tuple[int, int]] = []
        self.wall_ns = 0
        # Digests changed in this step, by key.
        self._changes: dict[bytes, int] = {}

    def _on_event(self, event: Event) -> None:
        match event:
            case Called(call):
                self._on_call(call)
            case Received(_, message):
                self._on_message(event, message)
            case TimerFired(timer):
                self._on_timer(event, timer)
            case Started():
                self._on_started(event)
            case _:
                # `Persisted`: only this part persists records.
                self._to_leaderless(event)
        self._flush_changes()

    def _on_started(self, event: Event) -> None:
        self._to_leaderless(event)
        self._to_swim(event)
        self._to_anti_entropy(event)
        if self.anti_entropy is not None:
            self._changes.update({key: digest_of(key, cell) for key, cell in self.leaderless.cells.items()})
        self._reshape()

    def _on_call(self, call: Call) -> None:
        match call:
            case swim.Join() | swim.Leave() | swim.UpdateMetadata():
                self._to_swim(Called(call))
                return
            case anti_entropy.CompareAll():
                self._to_anti_entropy(Called(call))
                return
            case leaderless.Tick(wall_ns):
                self._to_anti_entropy(Called(anti_entropy.Tick(wall_ns)))
                if wall_ns < self.wall_ns:
                    # Agreements made with the clock ahead would wrongly cover tombstones that arrive from now on.
                    marks.hit("leaderless: the clock went back, so agreements are reset")
                    self._reshape()
                self.wall_ns = wall_ns
                if self.config.leaderless.purge == "repair":
                    for start, end in self._alone:
                        self._to_leaderless(Called(leaderless.Synchronized(start, end, wall_ns)))
            case leaderless.PeerUp(node):
                self._to_anti_entropy(Called(anti_entropy.PeerUp(node)))
            case leaderless.PeerDown(node):
                self._to_anti_entropy(Called(anti_entropy.PeerDown(node)))
            case _:
                pass
        self._to_leaderless(Called(call))

    def _on_message(self, event: Event, message: Message) -> None:
        kind = type(message)
        if kind in _OF_SWIM:
            self._to_swim(event)
        elif kind in _OF_ANTI_ENTROPY:
            self._to_anti_entropy(event)
        else:
            self._to_leaderless(event)

    def _on_timer(self, event: Event, timer: str) -> None:
        if timer.startswith(SWIM):
            self._to_swim(TimerFired(timer[len(SWIM) :]))
        elif timer.startswith(ENTROPY):
            self._to_anti_entropy(TimerFired(timer[len(ENTROPY) :]))
        else:
            self._to_leaderless(event)

    # -- parts --------

    def _to_leaderless(self, event: Event) -> None:
        for effect in self.leaderless.step(event, now=self.now):
            # All effects go to the host; some outputs also concern the other parts.
            self._emit(effect)
            if isinstance(effect, Deliver):
                self._on_leaderless_output(effect.output)

    def _on_leaderless_output(self, output: Output) -> None:
        match output:
            case leaderless.CellChanged(key, _, after) if self.anti_entropy is not None:
                self._changes[key] = digest_of(key, after)
            case leaderless.Settled():
                self._reshape()
            case _:
                pass

    def _reshape(self) -> None:
        """Compare ranges of the settled topology; while ranges move, replicas are expected to differ."""
        topology = self.leaderless.topology
        ranges = shared_ranges(topology, self.node)
        self._alone = [(start, end) for start, end, owners in Preferences(topology).runs() if owners == (self.node,)]
        self.agreements = Agreements(ranges)
        self._to_anti_entropy(Called(anti_entropy.Reshape(topology.version, ranges)))

    def _to_swim(self, event: Event) -> None:
        if self.swim is None:
            return
        for effect in self.swim.step(event, now=self.now):
            self._emit(_apart(effect, SWIM))
            if isinstance(effect, Deliver) and isinstance(effect.output, swim.MemberChanged):
                self._on_member_changed(effect.output)

    def _on_member_changed(self, changed: swim.MemberChanged) -> None:
        node = NodeId(changed.member.node)
        if node == self.node:
            return
        # Suspects still get requests: most of them refute the suspicion.
        if changed.kind in _UP:
            self._on_call(leaderless.PeerUp(node))
        elif changed.kind in _DOWN:
            self._on_call(leaderless.PeerDown(node))

    def _to_anti_entropy(self, event: Event) -> None:
        if self.anti_entropy is None:
            return
        for effect in self.anti_entropy.step(event, now=self.now):
            self._emit(_apart(effect, ENTROPY))
            if not isinstance(effect, Deliver):
                continue
            match effect.output:
                case anti_entropy.Divergent(peer, keys):
                    self._to_leaderless(Called(leaderless.Reconcile(peer, keys)))
                case anti_entropy.Agreed(peer, start, end, began_wall_ns) if self.config.leaderless.purge == "repair":
                    for done in self.agreements.agree(peer, start, end, began_wall_ns):
                        self._to_leaderless(Called(leaderless.Synchronized(*done)))
                case _:
                    pass

    # -- status --------

    def counters(self) -> dict[str, int]:
        """Return gauges, and counters since the start of this node, by name.

        Complexity: O(members + owners with hints).
        """
        found = self.leaderless.counters()
        if self.swim is not None:
            statuses = [member.status for member in self.swim.members]
            for status, name in enumerate(swim.STATUS_NAMES):
                found[f"members_{name}"] = statuses.count(status)
            found["swim_health"] = self.swim.health
            found["swim_refused"] = self.swim.refused_count
        if self.anti_entropy is not None:
            entropy = self.anti_entropy
            found |= {
                "entropy_ranges": len(entropy.ranges),
                "entropy_compared": entropy.compared_count,
                "entropy_agreed": entropy.agreed_count,
                "entropy_divergent": entropy.divergent_count,
                "entropy_abandoned": entropy.abandoned_count,
                "entropy_declined": entropy.declined_count,
                "entropy_refused": entropy.refused_count,
            }
        return found

    def _flush_changes(self) -> None:
        """Pass all changed digests of the step to anti-entropy at once."""
        if self._changes:
            entries, self._changes = tuple(self._changes.items()), {}
            self._to_anti_entropy(Called(anti_entropy.Changed(entries)))


def _apart(effect: Effect, prefix: str) -> Effect:
    """Return an effect of a part that persists nothing, with the prefix added to its timers."""
    match effect:
        case SetTimer(timer, after):
            return SetTimer(prefix + timer, after)
        case CancelTimer(timer):
            return CancelTimer(prefix + timer)
        case Send(to, message):
            # SWIM messages do not depend on this node's disk. Comparisons do: once all owners agree on a tombstone it
            # is purged, and an owner that held it only in memory would restart without it.
            return Send(to, message, eager=prefix == SWIM)
        case Deliver(output):
            return Deliver(output, eager=True)
        case _:
            return effect


def _swim_config(config: LeaderlessNodeConfig, leaderless: Leaderless) -> SwimConfig:
    """Return SWIM's configuration: it knows all nodes of the topology, so it detects one that never started."""
    assert config.swim is not None, "there is a profile"
    nodes = sorted((config.node, *leaderless.owners.peers))
    fields: dict[str, Any] = {
        "seeds": tuple(node for node in nodes if node != config.node),
        "known": swim.Known(swim.Member(int(node), 0, swim.ALIVE) for node in nodes),
        **config.swim_fields,
    }
    return SwimConfig.profile(config.swim, node=config.node, **fields)
