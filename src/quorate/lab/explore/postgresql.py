"""The election of the primary of a real PostgreSQL, in small scopes; also with planted bugs."""

import math
from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from quorate.check import explore as x
from quorate.kernel.errors import UsageError
from quorate.lab.explore.catalogue import explorable
from quorate.lab.explore.in_place_model import InPlaceCluster, has_usable_majority
from quorate.lab.explore.lease_model import LeaseState, LeasingCluster, Question
from quorate.lab.explore.options import Explorable, ExploreOptions
from quorate.lab.explore.wal_model import Budget, Machine, PostgresqlCluster, State, Traces, begins_with, is_answering
from quorate.postgresql.election import Election
from quorate.postgresql.in_place import InPlaceRules
from quorate.postgresql.positions import History, Position
from quorate.postgresql.record import InPlace, Record, Stage
from quorate.postgresql.steps import Fenced, Halted, Leading, Role, Signs, Step


class _NoFence(PostgresqlCluster):
    """A standby goes on acknowledging after its vote."""

    ENDS_RECEIVER = False


class _TrustsOperators(PostgresqlCluster):
    """A copy that was started or promoted by hand keeps its vote."""

    def _has_own_wal(self, traces: Traces, position: Position) -> bool:
        return False


class _TrustsFormerPrimaries(PostgresqlCluster):
    """A former primary keeps its vote also if it was promoted again by hand."""

    def _has_own_wal(self, traces: Traces, position: Position) -> bool:
        return traces.was_writer and traces.note.is_standby


class _TrustsOlderCopies(PostgresqlCluster):
    """An older copy that was put back keeps its vote."""

    def _is_put_back(self, traces: Traces, position: Position) -> bool:
        return False


class _LeaseFromTheAnswer(LeasingCluster):
    """A lease counts from the arrival of a grant."""

    def _granted_at(self, state: LeaseState, question: Question) -> int:
        return state.now


class _GrantsAfterVote(LeasingCluster):
    """A standby grants the lease until it follows another primary."""

    def _grants(self, standby: Machine, question: Question) -> bool:
        return standby.receives in (0, question.epoch)


class _AnyGrantSuffices(LeasingCluster):
    """One standby renews the lease, also among five members."""

    def _lease_start(self, primary: int, members: tuple[int, ...], granted: Mapping[int, int]) -> float:
        return max(granted.values(), default=-math.inf)


class _TrustsSnapshots(Election):
    """A machine that was reset to a snapshot counts towards a majority."""

    def _gone_back(self, record: Record) -> tuple[int, ...]:
        return ()


class _RankByLength(Election):
    """Votes are compared by their LSN alone."""

    def _has_all_commits(self, node: int, record: Record) -> bool:
        own = record.votes[node].position
        return record.is_quorum([voter for voter, vote in record.votes.items() if vote.position.lsn <= own.lsn])


class _NoMarker(Election):
    """A primary serves, or changes the members, before a majority has its last record."""

    def _is_confirmed(self, role: Leading) -> bool:
        return True


class _NoLease(Election):
    """A new primary does not wait for the lease of the old one."""

    def _is_lease_over(self, record: Record, signs: Signs) -> bool:
        return True


class _NoAncestry(Election):
    """A diverged standby takes the name that counts."""

    def _is_prefix(self, position: Position, history: History) -> bool:
        return True


class _SecondPromotion(Election):
    """A primary that has restarted is promoted again in its epoch."""

    def _holds_claim(self, role: Role, record: Record) -> bool:
        return not isinstance(role, Fenced) or role.copy is not None


class _ServesWhileConverting(Election):
    """The primary goes on serving after its base backup for the new version."""

    def _while_converting(self, record: Record) -> Step | None:
        return None


class _LateRecord(Election):
    """The new version serves while a failure still leads back to the old one."""

    def _serving(self, record: Record) -> Record:
        return replace(super()._serving(record), upgrade=record.upgrade)


class _LateStep(Election):
    """In place, the members take their linked copies while a failure still leads back to the old version."""

    class Rules(InPlaceRules):
        def _switched(self, record: Record) -> Record:
            return super()._switched(record).at_stage(Stage.SPREADING)

    IN_PLACE_RULES = Rules


class _MissedCheckpoint(Election):
    """A standby links its files wherever it has stopped."""

    class Rules(InPlaceRules):
        def _has_last_checkpoint(self, role: Halted, in_place: InPlace) -> bool:
            return True

    IN_PLACE_RULES = Rules


class _ReturnsAtOnce(Election):
    """The held member goes back while the others may still acknowledge commits of the new version."""

    class Rules(InPlaceRules):
        def _has_new_version_ended(self, record: Record) -> bool:
            return True

    IN_PLACE_RULES = Rules


class _UnsyncedLinks(InPlaceCluster):
    """A member reports its links before they are on disk."""

    SYNCS_LINKS = False


_BUGS: Final[dict[str, tuple[type[PostgresqlCluster], type[Election]]]] = {
    "": (PostgresqlCluster, Election),
    "no-fence": (_NoFence, Election),
    "trusts-operators": (_TrustsOperators, Election),
    "trusts-former-primaries": (_TrustsFormerPrimaries, Election),
    "trusts-older-copies": (_TrustsOlderCopies, Election),
    "trusts-snapshots": (PostgresqlCluster, _TrustsSnapshots),
    "rank-by-length": (PostgresqlCluster, _RankByLength),
    "no-marker": (PostgresqlCluster, _NoMarker),
    "no-lease": (PostgresqlCluster, _NoLease),
    "lease-from-the-answer": (_LeaseFromTheAnswer, Election),
    "grants-after-vote": (_GrantsAfterVote, Election),
    "any-grant-suffices": (_AnyGrantSuffices, Election),
    "no-ancestry": (PostgresqlCluster, _NoAncestry),
    "second-promotion": (PostgresqlCluster, _SecondPromotion),
    "serves-while-converting": (PostgresqlCluster, _ServesWhileConverting),
    "late-record": (PostgresqlCluster, _LateRecord),
    "late-step": (PostgresqlCluster, _LateStep),
    "missed-checkpoint": (PostgresqlCluster, _MissedCheckpoint),
    "returns-at-once": (PostgresqlCluster, _ReturnsAtOnce),
    "unsynced-links": (_UnsyncedLinks, Election),
}


def _keeps_what_was_seen(state: State) -> bool:
    primary = state.machines.get(state.record.primary)
    is_promoted = primary is not None and isinstance(primary.role, Leading) and primary.role.epoch == state.record.epoch
    return primary is None or not is_promoted or begins_with(primary.wal, state.seen)


def _reads_are_current(state: State) -> bool:
    answering = [machine for node, machine in state.machines.items() if is_answering(state, node)]
    return all(begins_with(machine.wal, state.seen) for machine in answering)


_SAFETY: Final = (
    x.always("the primary has all that clients have seen", _keeps_what_was_seen),
    x.always("no node answers with less than clients have seen", _reads_are_current),
    x.always("an epoch has one promotion", lambda state: len({*state.promotions}) == len(state.promotions)),
)


def _cluster(
    options: ExploreOptions,
    *,
    member_count: int,
    leaving: tuple[int, ...] = (),
    upgrade_count: int = 0,
    model: type[PostgresqlCluster] = PostgresqlCluster,
) -> PostgresqlCluster:
    """--campaigns are suspicions, --proposals writes, and --duplications delayed changes.

    --losses are copies that are lost, or that an operator runs as primaries or replaces by older ones, also
    with their whole machines.
    """
    if options.bug not in _BUGS:
        raise UsageError(f"--bug must be one of {', '.join(filter(None, _BUGS))}, got {options.bug!r}")
    system, election = _BUGS[options.bug]
    if system is PostgresqlCluster:
        system = model
    budget = Budget(
        suspicions=options.campaign_count or 0,
        writes=options.proposal_count or 0,
        crashes=options.crash_count or 0,
        wipes=options.lose_count or 0,
        delayed_changes=options.repeat_count or 0,
        upgrades=upgrade_count,
    )
    node_count = options.node_count or 0
    return system(node_count=node_count, member_count=member_count, budget=budget, leaving=leaving, election=election)


@explorable("postgresql", "a failover of a real PostgreSQL, with a model of its WAL", states=19_937, proposal_count=1)
def failover(options: ExploreOptions) -> Explorable:
    """Return a serving cluster."""
    goal = x.sometimes(
        "another node serves", lambda state: any(is_answering(state, node) for node in [*state.machines][1:])
    )
    return Explorable(_cluster(options, member_count=options.node_count or 0), (*_SAFETY, goal))


@explorable("postgresql-lease", "the same with a lease that the standbys grant by message", states=68_694)
def leasing(options: ExploreOptions) -> Explorable:
    """Return a serving cluster whose primary asks a standby at any time."""
    goal = x.sometimes("a grant renews a lease", lambda state: any(map(math.isfinite, state.lease_starts.values())))
    return Explorable(_cluster(options, member_count=options.node_count or 0, model=LeasingCluster), (*_SAFETY, goal))


@explorable(
    "postgresql-growing", "the same while it grows from one member", states=3_287, node_count=2, proposal_count=1
)
def growing(options: ExploreOptions) -> Explorable:
    """Return a cluster in which only node 1 has a copy."""
    goal = x.sometimes("all nodes are members", lambda state: len(state.record.members) == len(state.machines))
    return Explorable(_cluster(options, member_count=1), (*_SAFETY, goal))


@explorable(
    "postgresql-replacing",
    "the same while its last node replaces node 1",
    states=10_800,
    node_count=2,
    proposal_count=1,
)
def replacing(options: ExploreOptions) -> Explorable:
    """Return a cluster whose primary is being removed, and whose last node is new."""
    goal = x.sometimes("it is replaced", lambda state: state.record.members == tuple(state.machines)[1:])
    return Explorable(_cluster(options, member_count=(options.node_count or 0) - 1, leaving=(1,)), (*_SAFETY, goal))


def _serves_after(stage: Stage, state: State) -> bool:
    return state.record.stage is stage and any(is_answering(state, node) for node in state.machines)


@explorable(
    "postgresql-upgrading",
    "the same during a major upgrade",
    states=1_817,
    node_count=2,
    campaign_count=0,
    proposal_count=1,
)
def upgrading(options: ExploreOptions) -> Explorable:
    """Return a serving cluster whose administrator asks for an upgrade at any time."""
    goals = (
        x.sometimes("the new version serves", lambda state: _serves_after(Stage.DONE, state)),
        x.sometimes("the old version serves again", lambda state: _serves_after(Stage.FAILED, state)),
    )
    return Explorable(_cluster(options, member_count=options.node_count or 0, upgrade_count=1), (*_SAFETY, *goals))


@explorable(
    "postgresql-in-place",
    "the same during a major upgrade in place",
    states=1_428,
    node_count=2,
    campaign_count=0,
    proposal_count=1,
)
def upgrading_in_place(options: ExploreOptions) -> Explorable:
    """Return a serving cluster whose administrator asks for one at any time. A crash may also end all machines."""
    node_count = options.node_count or 0
    claims = [
        x.sometimes("the new version serves", lambda state: _serves_after(Stage.DONE, state)),
        x.sometimes("the old version serves again", lambda state: _serves_after(Stage.FAILED, state)),
    ]
    if node_count > 2:
        claims.append(x.sometimes("the held copy serves", lambda state: _serves_after(Stage.RETURNED, state)))
    if not options.lose_count:
        claims.append(x.always("a majority has a usable copy with all that clients have seen", has_usable_majority))
    return Explorable(
        _cluster(options, member_count=node_count, upgrade_count=1, model=InPlaceCluster), (*_SAFETY, *claims)
    )


@explorable(
    "postgresql-founding", "the same from its first start", states=1_351, node_count=2, campaign_count=0, crash_count=1
)
def founding(options: ExploreOptions) -> Explorable:
    """Return a cluster without any copy."""
    goal = x.sometimes("it serves", lambda state: bool(state.seen))
    return Explorable(_cluster(options, member_count=0), (*_SAFETY, goal))
