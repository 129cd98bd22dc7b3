"""The rules of the election for a major upgrade in place. `Stage` has the order, and decision 0069 the reasons.

All members halt at the primary's last checkpoint, so the files of their tables have the same rows. Each then makes a
new copy from the primary's kit and from links to its own files. The two copies share those files, so the first server
that starts on one ruins the other. No server starts before the record has chosen: either by the recorded step, which
needs the links of every member on disk, or by abandoning the attempt, which discards all links.

The members cannot watch a primary that has stopped. Any of them abandons the attempt instead, if it has restarted, has
lost the link to another one, or has waited much longer than the rehearsal took.

One member is *held*: after the recorded step it keeps its old copy, and starts no server. It acknowledges nothing, so
it counts towards the majority that must stop acknowledging before the cluster goes back to its copy.

Invariants  A majority of the members has a usable copy of the record's version, with all acknowledged commits. Only
            the way back gives that up. `lab/explore/in_place_model.py` checks this.
"""

from typing import Final

from msgspec.structs import replace

from quorate.postgresql.record import Copy, InPlace, Readiness, Record, Stage, Upgrade, is_majority
from quorate.postgresql.steps import (
    BeginPart,
    Change,
    Fenced,
    Following,
    Halt,
    Halted,
    Leading,
    Part,
    Role,
    Signs,
    Step,
    Wait,
)

FIRST_VERSION: Final = 18
"""From this version on, `pg_upgrade` keeps the statistics. Collecting them again would grow with the rows."""

# A stage without a server may take this many times as long as the rehearsal, and the time for a slow checkpoint.
_REHEARSAL_FACTOR: Final = 5
_STOP_S: Final = 120.0
# After the recorded step, the held member waits this long for a machine that is gone, before it takes its place.
_ABSENCE_S: Final = 10.0


def part_name(record: Record) -> str:
    """Return a name for the work of the present stage, so that no result is taken for that of another."""
    return f"{record.upgrade.attempt} {record.upgrade.stage.value} {record.epoch}" if record.upgrade else ""


def member_to_hold(record: Record) -> int:
    """Return a standby without which the others are a majority, or 0."""
    node = max((node for node in record.members if node != record.primary), default=0)
    return node if is_majority([other for other in record.members if other != node], record.members) else 0


def returning(record: Record) -> Record:
    """Return the record with which the way back begins. Its epoch has no primary."""
    return record.next_epoch().at_stage(Stage.RETURNING)


def _parts_of(record: Record) -> tuple[Upgrade, InPlace]:
    assert record.upgrade is not None and record.in_place is not None, "its method is in place"
    return record.upgrade, record.in_place


class InPlaceRules:
    """Those for one node. A method that returns None leaves the decision to the other rules of the election."""

    def __init__(self, node: int) -> None:
        self.node = node

    # -- while the servers run --------

    def maybe_lead(self, record: Record, signs: Signs) -> Step | None:
        """Return the step of a confirmed primary."""
        upgrade, in_place = _parts_of(record)
        if upgrade.is_running and (step := self._maybe_miss_member(record, signs)):
            return step
        match upgrade.stage:
            case Stage.REHEARSING if self._are_all_done(record):
                # It keeps the list of those that have rehearsed.
                passed = replace(record, upgrade=replace(upgrade, stage=Stage.REHEARSED))
                return Change(passed, "the rehearsal has passed")
            case Stage.REHEARSING:
                return self._maybe_do_part(record, signs)
            case Stage.PREPARING if self._are_all_done(record):
                return Change(record.at_stage(Stage.DRAINING), "draining the sessions for the upgrade")
            case Stage.PREPARING:
                return self._maybe_do_part(record, signs) or Wait()
            case Stage.DRAINING:
                closing = replace(record.at_stage(Stage.CLOSING), is_serving=False)
                return self._unless_done(record, signs) or Change(closing, "stopped serving for the upgrade")
            case Stage.CLOSING:
                return self._unless_done(record, signs) or Change(record.at_stage(Stage.STOPPING), "all members stop")
            case Stage.SWITCHED:
                return self._unless_done(record, signs)
            case Stage.DONE | Stage.RETURNED if record.is_serving and not record.held:
                return _maybe_discard(record, upgrade.former_system_id, in_place.system_id)
        return None

    def maybe_follow(self, record: Record, signs: Signs) -> Step | None:
        """Return the step of a standby."""
        has_part = record.stage in (Stage.REHEARSING, Stage.PREPARING) and self.node in record.members
        return self._maybe_do_part(record, signs) if record.in_place and has_part else None

    def _own_part(self, record: Record, signs: Signs) -> Part | None:
        return signs.part if signs.part is not None and signs.part.name == part_name(record) else None

    def _unless_done(self, record: Record, signs: Signs) -> Step | None:
        """Return None once this node's part is done. After the recorded step, a failure ends it too."""
        if (part := self._own_part(record, signs)) is None:
            return BeginPart()
        if part.failure:
            return None if record.stage is Stage.SWITCHED else self._abandon(record, part.failure)
        return None if part.is_done else Wait()

    def _maybe_do_part(self, record: Record, signs: Signs) -> Step | None:
        """In a stage in which each member has a part, return None while there is only something to wait for."""
        upgrade, in_place = _parts_of(record)
        if self.node in in_place.done:
            return None
        if (step := self._unless_done(record, signs)) is not None:
            return None if isinstance(step, Wait) else step
        assert signs.part is not None, "it is done"
        if upgrade.stage is Stage.REHEARSING:
            duration_s = max(upgrade.duration_s, signs.part.duration_s)
            record = replace(record, upgrade=replace(upgrade, duration_s=duration_s))
        return self._report(record)

    def _report(self, record: Record) -> Change:
        upgrade, in_place = _parts_of(record)
        done = tuple(sorted((*in_place.done, self.node)))
        return Change(record.with_in_place(done=done), f"finished {upgrade.stage.value}")

    def _are_all_done(self, record: Record) -> bool:
        return {*_parts_of(record)[1].done} >= {*record.all_members}

    def _maybe_miss_member(self, record: Record, signs: Signs) -> Change | None:
        if missing := [node for node in record.all_members if node in (*signs.unreached, *signs.removed)]:
            return self._abandon(record, f"it does not reach the nodes {missing}")
        return None

    def _abandon(self, record: Record, cause: str) -> Change:
        failure = f"node {self.node}: {cause}"
        return Change(record.without_upgrade(failure), f"the upgrade is abandoned: {failure}")

    # -- while they are stopped --------

    def maybe_halted_step(self, role: Role, record: Record, signs: Signs) -> Step | None:
        """Return the step of a member in the stages in which no server may start."""
        if record.stage not in (Stage.STOPPING, Stage.LINKING) or self.node not in record.all_members:
            return None
        upgrade, in_place = _parts_of(record)
        if not isinstance(role, Leading | Following | Halted) or role.epoch != record.epoch or signs.fault:
            return self._abandon(record, signs.upgrade_failure or "it has restarted, or its server has failed")
        if step := self._maybe_miss_member(record, signs):
            return step
        if signs.waited_s > _STOP_S + _REHEARSAL_FACTOR * upgrade.duration_s:
            return self._abandon(record, f"{upgrade.stage.value} has taken much longer than in the rehearsal")
        if isinstance(role, Halted):
            return self._while_halted(role, record, signs)
        return Halt() if isinstance(role, Leading) or in_place.checkpoint else Wait()

    def _while_halted(self, role: Halted, record: Record, signs: Signs) -> Step:
        upgrade, in_place = _parts_of(record)
        if in_place.checkpoint is None:
            assert self.node == upgrade.node, "the standbys wait for the checkpoint"
            stopped = record.with_in_place(checkpoint=role.checkpoint, stopped_s=role.stopped_s)
            return Change(stopped, f"stopped with the checkpoint at {role.checkpoint}")
        if not self._has_last_checkpoint(role, in_place):
            return self._abandon(record, f"it has stopped at {role.checkpoint}, and not at {in_place.checkpoint}")
        if upgrade.stage is Stage.LINKING:
            if self._are_all_done(record):
                return Change(self._switched(record), f"all members have a copy of PostgreSQL {upgrade.version}")
            return self._maybe_do_part(record, signs) or Wait()
        if self.node != upgrade.node:
            return Wait()
        if step := self._unless_done(record, signs):
            return step
        assert signs.part is not None, "it is done"
        linking = record.at_stage(Stage.LINKING).with_in_place(system_id=signs.part.system_id, kit=signs.part.kit)
        return Change(linking, f"made the kit for PostgreSQL {upgrade.version}")

    def _has_last_checkpoint(self, role: Halted, in_place: InPlace) -> bool:
        """Nothing would ever notice the rows that a new copy lacks, because its WAL comes with the kit."""
        return role.checkpoint == in_place.checkpoint

    def _switched(self, record: Record) -> Record:
        upgrade, in_place = _parts_of(record)
        switched = record.naming(in_place.system_id, upgrade.version).at_stage(Stage.SWITCHED)
        return replace(switched, preferred=upgrade.node)

    # -- the held member --------

    def maybe_step_of_hold(self, role: Role, record: Record, signs: Signs) -> Step | None:
        """Return the step that ends a hold, or leads back to the held copy. The role is of the record's epoch."""
        if not record.held:
            return None
        upgrade, in_place = _parts_of(record)
        if reason := self._why_released(role, record, signs):
            released = record.at_stage(Stage.SWITCHED) if upgrade.stage is Stage.RETURNING else record
            return Change(released.with_in_place(held=0), f"node {record.held} is no longer held, because {reason}")
        if upgrade.stage is not Stage.RETURNING:
            return None
        if self.node in record.all_members and self.node not in in_place.done:
            return self._report(record)
        if self.node == record.held and self._has_new_version_ended(record):
            old = record.naming(upgrade.former_system_id, upgrade.former_version).at_stage(Stage.RETURNED)
            return Change(
                replace(old, members=(self.node,), next_members=(), preferred=0), "went back to the old version"
            )
        return Wait()

    def _has_new_version_ended(self, record: Record) -> bool:
        """The held copy is elected alone, so no vote would keep a primary of the new version from going on."""
        return record.is_quorum(_parts_of(record)[1].done)

    def _why_released(self, role: Role, record: Record, signs: Signs) -> str:
        upgrade, in_place = _parts_of(record)
        if record.held not in record.all_members:
            return "it is not a member"
        if self.node == record.held and isinstance(role, Fenced) and not _is_way_back(role.copy, record):
            return "its old copy is lost"
        if in_place.is_kept or upgrade.stage is Stage.RETURNING:
            return ""
        if upgrade.stage is Stage.DONE:
            return "the new version serves"
        # If the machines run and the new version does not, then the way back may be needed.
        # A vote stays as it was at the claim.
        least = Readiness.RECOVERING if record.primary else Readiness.READY
        running = [node for node, vote in record.votes.items() if vote.readiness >= least]
        present = [node for node in record.all_members if node not in (record.held, *signs.unreached)]
        is_needed = {*running} & {*present} and not record.is_quorum(present) and signs.waited_s > _ABSENCE_S
        return "the new version runs, and needs it for a majority" if is_needed else ""


def _is_way_back(copy: Copy | None, record: Record) -> bool:
    """Return whether a copy has all commits of the old version."""
    upgrade, in_place = _parts_of(record)
    if copy is None or copy.position is None or in_place.checkpoint is None:
        return False
    return copy.system_id == upgrade.former_system_id and copy.position >= in_place.checkpoint


def _maybe_discard(record: Record, *system_ids: int) -> Change | None:
    """The copies of the other version share their files with copies in use, or take the room of a clone."""
    if not (unused := [system_id for system_id in system_ids if system_id in record.former_system_ids]):
        return None
    kept = tuple(system_id for system_id in record.former_system_ids if system_id not in unused)
    return Change(replace(record.discarding(*unused), former_system_ids=kept), "discarded the other version")
