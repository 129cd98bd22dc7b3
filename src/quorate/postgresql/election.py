"""Decides which node is the primary of PostgreSQL. It is a machine without I/O: role, record and signs give a step.

A commit is acknowledged when a majority of the members has it. A member votes only after a fence, so from then on it
acknowledges nothing of an earlier epoch. Each majority of votes therefore includes every acknowledged commit, and a
member whose position is at least that of such a majority has them all. This is Raft's election restriction, with
timelines as terms. Clocks decide only when an election begins, and how long a deposed primary may answer reads.

PostgreSQL does not check that a standby's WAL is a prefix of the primary's: a diverged standby acknowledges commits
that it does not have. So a standby takes the name that counts only after this machine has checked its position.

A machine from a snapshot has forgotten commits that it has acknowledged, and cannot know that. So each vote also says
how much WAL the other nodes were last seen with. A voter that has less does not count towards a majority.

A supervisor takes one step at a time, and sees the versions of the record in order, beginning with a current one. So
it never acts on an older epoch after it has voted in a newer one, although it stores no promise.

In a major upgrade, the primary stops serving and converts its own base backup, which has all acknowledged commits.
That copy is the only candidate of the next epoch. It serves, like any primary, once a majority has its first commit.
Until then no client has seen it, and no old copy has changed. So any failure may lead back to an election among those.
`in_place.py` has the rules of the other method.

Invariants  An epoch has at most one promotion. The primary has every acknowledged commit. A node without a whole copy
            has no vote. A node gives up WAL only to a primary that has won a majority, and foreign data to none.
            `lab/explore/postgresql.py` checks them with a model of the WAL.
Source      Ongaro and Ousterhout 2014, §5.4 (election restriction) and §6 (joint consensus).
"""

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from quorate.postgresql.in_place import InPlaceRules
from quorate.postgresql.positions import History, Position
from quorate.postgresql.record import BEST_FITNESS, MEMBER_COUNT_MAX, Copy, Readiness, Record, Stage, Vote, is_majority
from quorate.postgresql.steps import (
    Change,
    Confirm,
    Convert,
    Create,
    Exchange,
    Fault,
    Fence,
    Fenced,
    FetchWal,
    Follow,
    Following,
    Halted,
    HandOver,
    Leading,
    Promote,
    Repair,
    Require,
    Restart,
    Role,
    Signs,
    Start,
    Step,
    Unfenced,
    Wait,
)

REPLAY_PATIENCE_S: Final = 5.0
"""A successor gets this long to replay what a burst has written."""

# The best candidate waits this long for further votes, if one of those might be better. Others wait twice as long.
_PATIENCE_S: Final = 0.5
# The others wait this long for the successor of a handover, whose vote may be late on a busy machine.
_SUCCESSOR_PATIENCE_S: Final = 3.0
# The founding waits this long for nodes that have not started, and for a founder that has.
_FOUNDING_PATIENCE_S: Final = 15.0
# A server that has the newest WAL gets this long to start, before another node fetches its files.
_FETCH_PATIENCE_S: Final = 3.0
# The node that has converted a copy gets this long to start it.
_CONVERTER_PATIENCE_S: Final = 20.0
# A larger cluster may run PostgreSQL on only this many of its nodes.
_FOUNDER_COUNT_ENOUGH: Final = 3
_AS_AWAITED: Final = Restart("its new settings or programs need that")


class Election:
    """The rules for one node."""

    IN_PLACE_RULES = InPlaceRules

    def __init__(self, node: int) -> None:
        self.node = node
        self._in_place = self.IN_PLACE_RULES(node)

    def next_step(self, role: Role, record: Record, signs: Signs) -> Step:
        """Return what the node must do now."""
        if record.is_paused:
            return self._while_paused(role, record, signs)
        if step := self._in_place.maybe_halted_step(role, record, signs):
            return step
        if signs.fault is not None:  # first, because a fence leaves a standby running
            return Restart(signs.fault.value, is_immediate=signs.fault is Fault.LOST_FILES)
        if isinstance(role, Halted) or self._is_outdated(role, record):
            return Fence()
        if record.primary == self.node and not self._holds_claim(role, record):
            # A second promotion would write the same timeline again, and a restarted primary would show commits that
            # no standby has.
            return Change(record.next_epoch(), "the primary has stopped")
        if isinstance(role, Unfenced):
            return Fence()
        if step := self._in_place.maybe_step_of_hold(role, record, signs):
            return step
        is_held = record.held == self.node
        if isinstance(role, Fenced) and not is_held and _has_wrong_copy(role.copy, record, signs):
            return Exchange()
        if change := self._maybe_register(role, record, signs):
            return change
        if record.stage is Stage.SPREADING and (failure := signs.upgrade_failure):
            return self._abandon(record, f"node {self.node}: {failure}")
        if is_held or record.nodes[self.node].foreign_copy or not runs_server(self.node, record, signs):
            is_stopped = isinstance(role, Fenced) and signs.readiness is Readiness.DOWN
            return Wait() if is_stopped else Fence(stops_server=True)
        if record.primary and (change := self._maybe_change_suspicion(record, signs)):
            return change
        match role:
            case Leading():
                step = self._lead(role, record, signs)
                # A primary with standbys does not restart by itself. The command that changes settings switches over.
                may_restart = isinstance(step, Wait) and len(record.all_members) == 1
                return _AS_AWAITED if signs.awaits_restart and may_restart else step
            case Following():
                if signs.needs_clone and signs.history is not None:
                    return Restart("its copy must be replaced by a clone")
                return _AS_AWAITED if signs.awaits_restart else self._in_place.maybe_follow(record, signs) or Wait()
            case Fenced():
                return self._from_fence(role, record, signs)

    def _while_paused(self, role: Role, record: Record, signs: Signs) -> Step:
        """Take only the steps that keep a server from acknowledging what it must not."""
        if signs.fault is Fault.LOST_FILES:
            return Restart(signs.fault.value, is_immediate=True)
        if isinstance(role, Unfenced) or self._is_outdated(role, record):
            return Fence()
        return Change(record.with_pause(None), "the pause has ended") if signs.is_pause_over else Wait()

    def _is_outdated(self, role: Role, record: Record) -> bool:
        return isinstance(role, Following | Leading) and role.epoch != record.epoch

    def _holds_claim(self, role: Role, record: Record) -> bool:
        return isinstance(role, Leading) or (isinstance(role, Fenced) and role.claim == record.claim)

    def _maybe_register(self, role: Role, record: Record, signs: Signs) -> Change | None:
        entry, former = signs.entry, record.nodes.get(self.node)
        if isinstance(role, Fenced) and role.copy and record.held != self.node and _is_foreign(role.copy, record):
            entry = replace(entry, foreign_copy=role.copy)
        if entry == former:
            return None
        changed = replace(record, nodes=record.nodes | {self.node: entry})
        if former is not None and former.server != entry.server and record.primary:
            # This may be a copy of the cluster's directories. The record then names the original's primary, and a
            # standby of the copy would acknowledge the original's commits.
            return Change(changed.next_epoch(), "a server has another address")
        return Change(changed, "the state of this node has changed")

    def _maybe_change_suspicion(self, record: Record, signs: Signs) -> Change | None:
        """A failover needs a majority of suspects, so one broken link causes none."""
        has_failed = signs.suspects_primary or record.primary in signs.removed
        is_suspecting = has_failed and self.node in record.all_members and len(record.all_members) > 1
        others = tuple(node for node in record.suspects if node != self.node)
        suspects = tuple(sorted((*others, self.node))) if is_suspecting else others
        if suspects == record.suspects:
            return None
        if record.is_quorum(suspects):
            return Change(record.next_epoch(), f"the primary, node {record.primary}, has failed")
        reason = "the primary seems to have failed" if is_suspecting else "the primary works again"
        return Change(replace(record, suspects=suspects), reason)

    # -- without a place in the epoch --------

    def _from_fence(self, role: Fenced, record: Record, signs: Signs) -> Step:
        position = self._usable_position(role.copy, record)
        if record.primary == self.node:
            assert position is not None, "it has claimed with this fence"
            return Promote(position, record.member_lists[-1])
        history = signs.history if self._is_complete(signs.history, record) else None
        if history is not None and signs.may_start and (position is None or signs.needs_clone):
            return Repair(history, may_rewind=False)
        if position is not None and signs.readiness is Readiness.DOWN and signs.may_start:
            return Start()
        if not record.primary and position is not None and position.timeline == record.epoch:
            # The only member keeps its vote after a promotion by hand. Its next one would skip the number of the epoch.
            return Change(record.next_epoch(), "a promotion by hand has taken the timeline of the epoch")
        if not record.primary and record.stage is Stage.SPREADING:
            return self._claim_converted(role, position, record, signs)
        if not record.primary:
            return self._elect(role, position, record, signs) if record.has_served else self._found(role, record, signs)
        if history is None or position is None or signs.readiness is Readiness.DOWN:
            return Wait()
        return Follow(history) if self._is_prefix(position, history) else Repair(history, may_rewind=True)

    def _usable_position(self, copy: Copy | None, record: Record) -> Position | None:
        """Return None for a copy that is missing or damaged, or is left from a founding that another node has won."""
        may_found = not record.has_served and not record.primary
        if copy is not None and (may_found or copy.system_id == record.system_id):
            return copy.position
        return None

    def _is_complete(self, history: History | None, record: Record) -> bool:
        """A damaged primary may end its recovery before the position with which it has won."""
        if history is None or history.timeline != record.epoch or not record.primary:
            return False
        return history.contains(record.votes[record.primary].position)

    def _is_prefix(self, position: Position, history: History) -> bool:
        return history.contains(position)

    def _elect(self, role: Fenced, position: Position | None, record: Record, signs: Signs) -> Step:
        if position is None or self.node not in record.all_members:
            return Wait()
        vote = Vote(position, signs.readiness, record.system_id, signs.sightings)
        if record.votes.get(self.node) != vote:
            return Change(replace(record, votes=record.votes | {self.node: vote}), f"voted with {position}")
        if signs.readiness is Readiness.DOWN:
            return Wait()
        eligible = [node for node in record.votes if self._has_all_commits(node, record)]
        candidates = [node for node in eligible if record.votes[node].readiness is not Readiness.DOWN]
        if self.node in candidates and self._is_first_choice(candidates, record, signs):
            warning = f"; the nodes {[*record.gone_back]} have less WAL than they once had" if record.gone_back else ""
            return Change(self._claimed(role, record), f"claimed the epoch{warning}")
        if eligible and not candidates and signs.waited_s > _FETCH_PATIENCE_S:
            return FetchWal(eligible[0], record.votes[eligible[0]].position)
        return Wait()

    def _has_all_commits(self, node: int, record: Record) -> bool:
        own = record.votes[node]
        comparable = {voter: vote for voter, vote in record.votes.items() if vote.system_id == own.system_id}
        covered = {voter for voter, vote in comparable.items() if vote.position <= own.position}
        # If it has as much as every member, as after all machines were reset, then nothing better can come.
        return covered >= {*record.all_members} or record.is_quorum(covered - {*self._gone_back(record)})

    def _gone_back(self, record: Record) -> tuple[int, ...]:
        return record.gone_back

    def _is_first_choice(self, candidates: list[int], record: Record, signs: Signs) -> bool:
        """Any candidate is safe. This only gives the best one a head start."""
        # A promotion makes dozens of syncs in a row, while all clients wait.
        slow = () if {*candidates} <= {*signs.slow} else signs.slow
        successor = 0 if record.preferred in slow else record.preferred

        def merit(node: int) -> tuple[object, ...]:
            """A primary that has stopped may only seem fitter than its successor, because it no longer looks."""
            vote, fitness = record.votes[node], record.nodes[node].fitness
            return node == successor, fitness, vote.readiness, node not in slow, vote.position, -node

        best = max(candidates, key=merit)
        if successor not in (0, self.node) and (successor == best or successor not in record.votes):
            return signs.waited_s > _SUCCESSOR_PATIENCE_S
        if best != self.node:
            return signs.waited_s > 2 * _PATIENCE_S
        is_ideal = signs.entry.fitness == BEST_FITNESS and signs.readiness is Readiness.READY
        if is_ideal and successor in (0, self.node):
            return True
        return len(record.votes) == len(record.all_members) or signs.waited_s > _PATIENCE_S

    def _claimed(self, role: Fenced, record: Record) -> Record:
        if self.node not in record.member_lists[-1]:  # a primary counts itself as one of the copies
            record = _reversed(record)
        return replace(record, primary=self.node, claim=role.claim, preferred=0)

    def _found(self, role: Fenced, record: Record, signs: Signs) -> Step:
        """No commit has been acknowledged, so any copy will do, and no votes are needed."""
        founders = _founders(record, signs)
        if self.node not in founders:
            return Wait()
        is_complete = len(founders) == min(len(signs.voters), MEMBER_COUNT_MAX)
        turn_count = founders.index(self.node) if is_complete else founders.index(self.node) + 1
        if signs.waited_s < turn_count * _FOUNDING_PATIENCE_S:
            return Wait()
        if role.copy is None or role.copy.position is None:
            versions = common_versions(record, founders)
            return Create(max(versions)) if versions and signs.may_start else Wait()
        if signs.readiness is Readiness.DOWN:
            return Wait()
        votes = {self.node: Vote(role.copy.position, signs.readiness, role.copy.system_id)}
        record = replace(
            record, members=founders, system_id=role.copy.system_id, version=role.copy.version, votes=votes
        )
        return Change(self._claimed(role, record), "founded the cluster")

    # -- as the primary --------

    def _lead(self, role: Leading, record: Record, signs: Signs) -> Step:
        if not record.has_served and _founders(record, signs) != record.members:
            return Change(record.next_epoch(), "the founders have changed")
        if role.members != record.member_lists[-1]:
            return Require(record.member_lists[-1])
        present = (self.node, *signs.streaming)
        if not self._is_confirmed(role):
            is_stuck = record.next_members and not is_majority(present, record.next_members)
            if is_stuck and self.node in record.members and is_majority(present, record.members):
                return Change(_reversed(record), "went back to the former members, because too few others answer")
            return Confirm()
        if record.next_members:
            changed = replace(record, members=record.next_members, next_members=())
            return Change(changed, f"the members are now {list(changed.members)}")
        if step := self._maybe_hand_over(record, signs):
            return step
        if step := self._maybe_convert(record, signs):
            return step
        if not record.is_serving:
            if record.stage is Stage.SPREADING and signs.is_examined and signs.entry.lacks:
                return self._abandon(record, f"with the new version, node {self.node} lacks {signs.entry.lacks}")
            # What every member lacks concerns only some databases. The port closes those that it must.
            may_yield = any(record.nodes[node].lack_count < signs.entry.lack_count for node in signs.current)
            if not signs.is_examined or (may_yield and not signs.are_lacks_settled):
                return Wait()
            if not self._is_lease_over(record, signs):
                return Wait()
            return Change(self._serving(record), "serving")
        for members in self._better_members(record, signs):
            # A change ends the streams, and a standby connects again only when it has replayed all that it has.
            if is_majority((self.node, *signs.current), members):
                return Change(replace(record, next_members=members), f"began to change the members to {list(members)}")
        return Wait()

    def _serving(self, record: Record) -> Record:
        """The change that lets a new version serve is also the one after which the old version never starts."""
        if record.upgrade is not None and record.stage in (Stage.SPREADING, Stage.SWITCHED):
            record = replace(record, upgrade=replace(record.upgrade, stage=Stage.DONE))
        return replace(record, is_serving=True, has_served=True, lease_holder=self.node)

    def _is_confirmed(self, role: Leading) -> bool:
        """A new primary may have WAL that no other member has, and must not show it yet (Raft, figure 8)."""
        return role.is_confirmed

    def _is_lease_over(self, record: Record, signs: Signs) -> bool:
        """A former primary that has voted has stopped its server."""
        return signs.has_lease_ended or record.lease_holder in (0, self.node, *record.votes)

    def _maybe_hand_over(self, record: Record, signs: Signs) -> Step | None:
        successors = [
            node
            for node in signs.streaming
            if node in record.members
            and not _is_gone(node, record, signs)
            and record.nodes[node].lack_count <= signs.entry.lack_count
        ]
        current = [node for node in signs.current if node in successors]
        if record.preferred == self.node:
            return Change(replace(record, preferred=0), "the switchover is called off")
        if record.preferred and signs.is_handover_abandoned:
            return Change(replace(record, preferred=0), "the switchover is abandoned, because sessions are busy")
        if record.preferred in current:
            return HandOver()
        may_qualify = record.preferred in (successors if signs.are_lacks_settled else signs.streaming)
        if may_qualify and signs.waited_s < REPLAY_PATIENCE_S:
            return None
        if record.preferred:
            return Change(replace(record, preferred=0), f"node {record.preferred} cannot take over")
        # Nodes notice a new or a repaired database at different times, which is no reason for an election.
        first = 0 if signs.are_lacks_settled else 1
        best = max(current, key=lambda node: record.nodes[node].fitness[first:], default=0)
        is_fitter = best != 0 and record.nodes[best].fitness[first:] > signs.entry.fitness[first:]
        if is_fitter or (best and _is_gone(self.node, record, signs)):
            return Change(replace(record, preferred=best), f"node {best} should take over")
        return None

    def _better_members(self, record: Record, signs: Signs) -> Iterator[tuple[int, ...]]:
        """Yield lists that differ by one node. Additions come first, so that a replacement keeps all copies."""
        for node in signs.streaming:
            if node not in record.members and runs_server(node, record, signs):
                yield tuple(sorted((*record.members, node)))
        is_alone = all(node == self.node or _is_gone(node, record, signs) for node in signs.voters)
        for node in record.members:
            # A single copy is enough only for a cluster that an administrator has reduced to one node.
            if node != self.node and _is_gone(node, record, signs) and (len(record.members) > 2 or is_alone):
                yield tuple(member for member in record.members if member != node)

    # -- major upgrades --------

    def _maybe_convert(self, record: Record, signs: Signs) -> Step | None:
        """Return None if the primary may go on as usual, which it does during a rehearsal."""
        if record.in_place:
            return self._in_place.maybe_lead(record, signs)
        upgrade, conversion = record.upgrade, signs.conversion
        if upgrade is None or upgrade.stage not in (Stage.REHEARSING, Stage.CONVERTING):
            return None
        if conversion is None or conversion.attempt != upgrade.attempt:
            return Convert()
        if conversion.failure:
            return self._abandon(record, conversion.failure)
        if not conversion.system_id:
            return self._while_converting(record)
        record = replace(record, upgrade=(upgrade := replace(upgrade, duration_s=conversion.duration_s)))
        if upgrade.stage is Stage.REHEARSING:
            return Change(replace(record, upgrade=replace(upgrade, stage=Stage.REHEARSED)), "the rehearsal has passed")
        return Change(record.spreading(conversion.system_id), f"converted a copy to PostgreSQL {upgrade.version}")

    def _while_converting(self, record: Record) -> Step | None:
        """The new copy would lack whatever the primary acknowledged now."""
        return Wait() if record.stage is Stage.CONVERTING else None

    def _claim_converted(self, role: Fenced, position: Position | None, record: Record, signs: Signs) -> Step:
        """Only one node has the new copy, so no votes are needed. The others cannot watch it before its claim."""
        assert record.upgrade is not None, "it is spreading"
        is_converter = record.upgrade.node == self.node
        if is_converter and position is not None and signs.readiness is not Readiness.DOWN:
            votes = {self.node: Vote(position, signs.readiness, record.system_id)}
            return Change(self._claimed(role, replace(record, votes=votes)), "claimed the epoch with the new version")
        if (is_converter and position is None) or signs.waited_s > _CONVERTER_PATIENCE_S:
            return self._abandon(record, f"node {record.upgrade.node} has not started the new copy")
        return Wait()

    def _abandon(self, record: Record, failure: str) -> Change:
        return Change(record.without_upgrade(failure), f"the upgrade is abandoned: {failure}")


def _has_wrong_copy(copy: Copy | None, record: Record, signs: Signs) -> bool:
    """Return whether an upgrade, or its end, has left a node with a copy that the record knows but does not name."""
    if copy is None:
        return record.system_id in signs.other_system_ids
    return copy.system_id in (*record.former_system_ids, *record.discarded_system_ids)


def runs_server(node: int, record: Record, signs: Signs) -> bool:
    """Return whether a node is a member, or should become one. Any other node only has a port."""
    if node in record.all_members:
        return True
    staying = [member for member in record.all_members if not _is_gone(member, record, signs)]
    return node in signs.voters and not _is_gone(node, record, signs) and len(staying) < MEMBER_COUNT_MAX


def common_versions(record: Record, nodes: tuple[int, ...]) -> list[int]:
    """Return the major versions that all of some nodes have."""
    lists = [record.nodes[node].versions for node in nodes]
    return [version for version in lists[0] if all(version in versions for versions in lists)]


def _is_gone(node: int, record: Record, signs: Signs) -> bool:
    return node in record.leaving or node in signs.removed


def _reversed(record: Record) -> Record:
    """Return a record whose change of members leads back. An election still needs a majority of both lists."""
    return replace(record, members=record.next_members, next_members=record.members)


def _founders(record: Record, signs: Signs) -> tuple[int, ...]:
    """Return the first members; none while they are too few, or while a node has data from before this record."""
    present = tuple(node for node in sorted(record.nodes) if node in signs.voters)
    if any(record.nodes[node].foreign_copy for node in present):
        return ()
    founders = present[:MEMBER_COUNT_MAX]
    return founders if is_majority(founders, signs.voters) or len(founders) >= _FOUNDER_COUNT_ENOUGH else ()


def _is_foreign(copy: Copy, record: Record) -> bool:
    """Return whether a copy belongs to another cluster, or the record is older than the copy."""
    is_same_system = record.system_id != 0 and copy.system_id == record.system_id
    if not is_same_system:
        return copy.has_served or copy.secret != record.secret
    is_ahead = copy.position is not None and copy.position.timeline > record.epoch
    return is_ahead or (copy.has_served and not record.has_served)
