"""The machines of two- and three-phase commit. Node 1 is the coordinator."""

from collections.abc import Sequence
from typing import cast

from quorate.check import explore as x
from quorate.kernel import NodeId, Output, Record
from quorate.lab.explore.catalogue import campaigns, explorable, nodes_of, scope_of
from quorate.lab.explore.options import Explorable, ExploreOptions
from quorate.protocols import commit
from quorate.protocols.commit import ReplicatedTwoPhase, ThreePhase, TwoPhase


class _Synchronous(x.Cluster):
    """Timers are slower than all messages and writes, and only messages of crashed senders are lost."""

    def choices(self, state: x.ClusterState) -> Sequence[x.Choice]:
        choices = super().choices(state)
        is_busy = any(choice.kind in {"deliver", "persist"} for choice in choices)
        down = [choice.node for choice in choices if choice.kind == "restart"]
        return [one for one in choices if {"fire": not is_busy, "lose": one.sender in down}.get(one.kind, True)]


@explorable(
    "two-phase",
    "running two-phase commit; a timeout and a crash",
    states=1493,
    machines=(TwoPhase,),
    crash_count=1,
    quiet=(1, 3),
)
def two_phase(options: ExploreOptions) -> Explorable:
    """Return two-phase commit with timeouts at any moment."""
    return _commit(options, TwoPhase, x.Cluster)


@explorable(
    "two-phase-replicated", "a participant competes with the coordinator for the decision", states=597,
    machines=(ReplicatedTwoPhase,), node_count=2, campaign_count=2, quiet=(1,), crash_count=1,
)  # fmt: skip
def replicated(options: ExploreOptions) -> Explorable:
    """Return two-phase commit over Paxos with timeouts at any moment."""
    return _commit(options, ReplicatedTwoPhase, x.Cluster)


@explorable(
    "three-phase", "three-phase commit with accurate timeouts; a crash interrupts a broadcast", states=2786,
    machines=(ThreePhase,), campaign_count=3, crash_count=1, lose_count=1, quiet=(3,),
)  # fmt: skip
def three_phase(options: ExploreOptions) -> Explorable:
    """Return three-phase commit under its assumptions."""
    return _commit(options, ThreePhase, _Synchronous)


@explorable(
    "three-phase-split", "the same with delayed messages: outcomes differ", states=None, node_count=2, campaign_count=3
)
def three_phase_split(options: ExploreOptions) -> Explorable:
    """Return three-phase commit with timeouts at any moment."""
    return _commit(options, ThreePhase, x.Cluster)


def _commit(options: ExploreOptions, kind: type[TwoPhase], cluster: type[x.Cluster]) -> Explorable:
    nodes = nodes_of(options)

    def make(node: NodeId, records: tuple[Record, ...]) -> TwoPhase:
        return kind(commit.CommitConfig(node=node, nodes=nodes), records, x.Still())

    scope = scope_of(options, timers=((commit.TIMEOUT, campaigns(options)),), calls=((nodes[0], commit.Begin()),))
    claims = (
        x.always("all nodes have the same outcome", lambda state: not {"committed", "aborted"} <= _seen(state)),
        x.always("a commit follows durable votes", lambda state: "committed" not in _seen(state) or _has_votes(state)),
        x.sometimes("commit", lambda state: "committed" in _seen(state)),
    )
    return Explorable(cluster(make, scope, observe=_observe, ignore=("now", "config", "rng")), claims)


def _observe(_node: NodeId, output: Output) -> str:
    if isinstance(output, commit.Blocked):
        return f"blocked, waiting for {', '.join(map(str, output.missing))}"
    return cast("commit.Decided", output).outcome


def _seen(state: x.ClusterState) -> set[object]:
    return {seen for node in state.nodes for seen in node.seen}


def _has_votes(state: x.ClusterState) -> bool:
    return all(commit.Entered("prepared") in node.records for node in state.nodes[1:])
