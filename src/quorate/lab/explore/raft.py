"""Raft as used in production, in a small scope; also with bugs of the museum."""

from collections import Counter
from typing import Final, cast

from quorate.check import explore as x
from quorate.kernel import NodeId, Record, errors
from quorate.lab.explore.catalogue import alike_of, campaigns, explorable, nodes_of, scope_of
from quorate.lab.explore.options import Explorable, ExploreOptions
from quorate.lab.explore.ordered import AGREEMENT, PROGRESS, committed, proposals_of, with_liars
from quorate.lab.museum import BUGS, bug_named
from quorate.protocols.ordering import Configuration
from quorate.protocols.raft import Raft, RaftConfig, RaftRecord

# Without pre-vote, check-quorum and leases no decision of Raft depends on these: status, clocks and deadlines.
_IGNORED: Final = (
    "now", "_election_deadline", "_election_timeout", "heard_at", "rounds", "leased_at", "asked_at", "_announced",
    "rng", "leader_commit_index",
)  # fmt: skip


class _ForgetsVotes(Raft):
    """Raft that does not persist term and vote; the explorer must find the error."""

    def _persist_hard_state(self) -> tuple[RaftRecord, ...]:
        return ()


@explorable(
    "raft", "Raft as it runs in production", states=207, machines=(Raft,), can_rename=True, node_count=2,
    proposal_count=1,
)  # fmt: skip
def raft(options: ExploreOptions) -> Explorable:
    """Return Raft, or Raft with a bug of the museum."""
    return _raft(options, _kind_of(options.bug) if options.bug else Raft)


@explorable(
    "raft-forgets-votes", "the same without its vote on disk: two leaders of one term", states=None, can_rename=True,
    node_count=3, quiet=(2,), crash_count=1,
)  # fmt: skip
def raft_forgets_votes(options: ExploreOptions) -> Explorable:
    """Return Raft that persists neither term nor vote."""
    return _raft(options, _ForgetsVotes)


def raft_bugs() -> list[str]:
    """Return the names of the museum's bugs that are subclasses of Raft."""
    return [
        name
        for name, bug in BUGS.items()
        if len(bug.plants) == 1 and isinstance(bug.plants[0][1], type) and issubclass(bug.plants[0][1], Raft)
    ]


def _kind_of(name: str) -> type[Raft]:
    bug = bug_named(name)
    if name not in raft_bugs():
        raise errors.UsageError(f"--bug {name} is not a bug of the Raft machine; these are {', '.join(raft_bugs())}")
    return cast("type[Raft]", bug.plants[0][1])


def _raft(options: ExploreOptions, kind: type[Raft]) -> Explorable:
    nodes = nodes_of(options)

    def make(node: NodeId, records: tuple[Record, ...]) -> Raft:
        config = RaftConfig(
            node=node, configuration=Configuration(nodes), pre_vote=False, check_quorum=False, notify_commit=False
        )
        return kind(config, cast("tuple[RaftRecord, ...]", records), x.Still())

    calls = proposals_of(options)
    scope = scope_of(options, timers=(("election", campaigns(options)),), calls=calls)
    goals = (PROGRESS,) if calls else ()
    safe = (x.always("one leader per term", _has_one_leader_per_term), AGREEMENT)
    alike = alike_of(options, special=nodes[:1] if calls else ())
    system = x.Cluster(
        with_liars(make, options),
        scope,
        observe=committed,
        ignore=_IGNORED,
        alike=alike,
        unordered=("voters", "learners", "outgoing"),
    )
    return Explorable(system, safe + goals)


def _has_one_leader_per_term(state: x.ClusterState) -> bool:
    machines = [machine for machine in state.machines() if isinstance(machine, Raft)]
    terms = Counter(machine.term for machine in machines if machine.role_name == "leader")
    return all(count < 2 for count in terms.values())
