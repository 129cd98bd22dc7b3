"""Turns the facts about one node into signs for the election, problems for the status, and chores."""

import math
from collections.abc import Iterator
from typing import NamedTuple, assert_never

from msgspec.structs import replace

from quorate.postgresql.health import facts, limits
from quorate.postgresql.health.chores import Chore, Lane, OfNode, OfPrimary, OfStandby, OwnLane
from quorate.postgresql.health.facts import Disk, Fact, MovesSeen, View
from quorate.postgresql.health.failures import Failures
from quorate.postgresql.health.needs import Needs
from quorate.postgresql.health.replay import Condition, Replay
from quorate.postgresql.health.room import Room, Space
from quorate.postgresql.health.suspicion import Seems, Suspicion
from quorate.postgresql.health.turns import may_be_cloned, may_restart_for_programs
from quorate.postgresql.record import Record, listed
from quorate.postgresql.steps import Fault, Following, Leading, Role, Signs, Unfenced


class _Failure(NamedTuple):
    at_s: float
    error: str
    is_repeated: bool


class Health:
    """The judgements of one supervisor. Each method gets the time of a clock that stops with the process."""

    def __init__(
        self, now_s: float, record: Record, disk: Disk, *, node: int, suspect_after_s: float, free_bytes_min: int
    ) -> None:
        self.room, self.needs, self.failures = Room(disk, free_bytes_min), Needs(now_s), Failures()
        # None while the record names no primary.
        self.suspicion: Suspicion | None = None
        # None unless the role is `Following`.
        self.replay: Replay | None = None
        # Only in the role `Leading`.
        self.is_read_only = False
        self.moves = MovesSeen()
        self._node, self._suspect_after_s = node, suspect_after_s
        self._view = View(record)
        self._role: Role = Unfenced()
        self._watch_count = 0
        # When the votes, the nodes, the preferred member or the stage have last changed.
        self._changed_s = now_s
        # By chore: the beginning of its last round, and its last failure if it has not succeeded since.
        self._begun_s: dict[Chore, float] = {}
        self._failed: dict[Chore, _Failure] = {}

    @property
    def epoch(self) -> int:
        """That of the last view."""
        return self._view.record.epoch

    # -- facts --------

    def note(self, now_s: float, fact: Fact) -> None:
        """Handle a fact."""
        match fact:
            case View():
                self._note_view(now_s, fact)
            case facts.Became(role):
                self._become(now_s, role)
            case facts.ChoreEnded():
                self._note_chore(now_s, fact)
            case facts.StepFailed(cause):
                self.failures.note(now_s, cause)
            case facts.ServerEnded() if self.room.level is Space.FULL:
                self.failures.note(now_s, "the server was stopped, because its disk was nearly full")
            case facts.ServerEnded(reason, may_be_in_copy):
                may_be_in_copy &= self.room.level < Space.SHORT
                self.failures.note(now_s, f"the server has ended: {reason}", may_be_in_copy=may_be_in_copy)
            case facts.CopyReplaced():
                self.failures.note_clone(now_s)
                self.needs.request()
            case facts.Asked() | facts.HistoryRead() | facts.OthersTried():
                self._note_watch(now_s, fact)
            case facts.Replayed() | facts.StandbyFailed():
                self._note_replay(now_s, fact)
            case facts.WalRemoved():
                self.failures.lacks_wal = True
            case facts.PagesDamaged():
                self.failures.has_damaged_pages = True
            case Disk():
                self.room.note(fact)
            case facts.WriterCancelled():
                self.room.note_cancel(now_s)
            case facts.Findings():
                self.needs.finish(now_s, fact)
            case facts.InventoryFailed():
                self.needs.fail(now_s, fact)
            case MovesSeen():
                self.moves = fact if isinstance(self._role, Leading) else MovesSeen()
            case _:
                assert_never(fact)

    def _note_view(self, now_s: float, view: View) -> None:
        former, self._view, record = self._view, view, view.record
        if _shape(record) != _shape(former.record):
            self._changed_s = now_s
        self.needs.note_view(now_s, view)
        # The silence that a node has seen while it was cut off may be its own, and two members that return together
        # would depose a primary that works. A watch with former certificates would distrust those of a new authority.
        is_outdated = (former.is_cut_off and not view.is_cut_off) or former.certificate_count != view.certificate_count
        if self.suspicion is not None and (is_outdated or self.suspicion.epoch != record.epoch):
            self.suspicion = None
        if self.suspicion is not None:
            self.suspicion.note_record(now_s, record)
        elif record.primary:
            self._watch_count += 1
            self.suspicion = Suspicion(
                self._watch_count, record, node=self._node, suspect_after_s=self._suspect_after_s, now_s=now_s
            )

    def _become(self, now_s: float, role: Role) -> None:
        former, self._role = self._role, role
        if type(role) is type(former) and isinstance(role, Leading):  # only its list of members has changed
            return
        self.replay = Replay(now_s) if isinstance(role, Following) else None
        self.is_read_only, self.moves = False, MovesSeen()
        for chore in (*OfPrimary, *OfStandby):
            self._begun_s.pop(chore, None)
            self._failed.pop(chore, None)
        if isinstance(role, Leading):
            self.needs.request()
        elif isinstance(role, Following):
            self.needs.note_following()

    def _note_watch(self, now_s: float, fact: facts.Asked | facts.HistoryRead | facts.OthersTried) -> None:
        if (suspicion := self.suspicion) is None or suspicion.number != fact.watch:
            return
        if isinstance(fact, facts.Asked):
            suspicion.note(now_s, fact)
        elif isinstance(fact, facts.HistoryRead):
            suspicion.history = fact.history
        else:
            suspicion.reaches_only_others = fact.reaches_only_others

    def _note_replay(self, now_s: float, look: facts.Replayed | facts.StandbyFailed) -> None:
        assert self.replay is not None, "only the main thread looks, and changes the role"
        self.replay.note(now_s, look, is_primary_up=self._is_primary_up(now_s))
        if self.replay.condition is Condition.STREAMING:
            self.failures.note_success(now_s)
        elif self.replay.condition is Condition.STUCK:
            self.failures.note(now_s, "the standby does not replicate")
        elif isinstance(look, facts.StandbyFailed) and self.replay.has_failed:
            self.failures.note(now_s, f"the server has ended: {look.error}", may_be_in_copy=True)

    def _note_chore(self, now_s: float, ended: facts.ChoreEnded) -> None:
        chore = ended.chore
        if chore in (OfNode.CANCEL_LARGEST_WRITER, OfNode.DELETE_TEMPORARY_FILES):
            self.room.note_relief()
        if ended.error:
            self._failed[chore] = _Failure(now_s, ended.error, is_repeated=chore in self._failed)
            return
        self._failed.pop(chore, None)
        if chore is OfPrimary.BEAT:
            self.failures.note_success(now_s)
        elif chore in (OfPrimary.STOP_WRITERS, OfPrimary.MAKE_READ_ONLY, OfPrimary.MAKE_WRITABLE):
            self.is_read_only = chore is not OfPrimary.MAKE_WRITABLE

    # -- signs --------

    def signs(self, now_s: float, seen: Signs) -> Signs:
        """Add the judgements to the signs that the supervisor has read itself."""
        record, suspicion, failures = self._view.record, self.suspicion, self.failures
        entry = replace(
            seen.entry,
            lacks=listed([*filter(None, [seen.entry.lacks]), *self.needs.findings.lacks]),
            is_short_of_space=self.room.is_short(now_s),
            has_damaged_pages=failures.has_damaged_pages,
        )
        lags = self._view.lag_bytes
        current = [node for node, lag_bytes in (lags or {}).items() if lag_bytes <= limits.LAG_BYTES_MAX]
        is_turn_of_copy = failures.has_damaged_pages and lags is not None and may_be_cloned(self._node, record, current)
        is_outdated = self.needs.outdated_run == self._view.run
        return replace(
            seen,
            entry=entry,
            may_start=seen.may_start and self.room.level < Space.FULL and failures.may_try_again(now_s),
            needs_clone=failures.needs_clone(now_s) or is_turn_of_copy,
            fault=seen.fault or self._fault(),
            awaits_restart=seen.awaits_restart
            or (is_outdated and may_restart_for_programs(self._node, record, current)),
            waited_s=now_s - self._changed_s,
            history=suspicion.history if suspicion and self._is_primary_up(now_s) else None,
            suspects_primary=suspicion is not None and suspicion.needs_failover(now_s) and not self._view.is_cut_off,
            is_examined=self.needs.is_current,
            are_lacks_settled=self.needs.are_settled(now_s, record),
        )

    def _is_primary_up(self, now_s: float) -> bool:
        suspicion = self.suspicion
        return suspicion is not None and suspicion.history is not None and suspicion.state(now_s) is Seems.WORKING

    def _fault(self) -> Fault | None:
        if self.needs.memoryless_run == self._view.run:
            return Fault.LOST_SHARED_MEMORY
        if self.replay is None or not self.replay.has_failed:
            return None
        return Fault.STUCK if self.replay.condition is Condition.STUCK else Fault.REFUSES_SESSIONS

    def has_primary_failed(self, now_s: float, record: Record) -> bool:
        """Return whether a long step should end for an election. `record` may be newer than the last view."""
        return self.suspicion is not None and self.suspicion.ends_long_step(now_s, record)

    def wants_others_tried(self, now_s: float) -> bool:
        """See `Suspicion`."""
        return self.suspicion is not None and self.suspicion.wants_others_tried(now_s)

    def may_try_again(self, now_s: float) -> bool:
        """See `Failures`."""
        return self.failures.may_try_again(now_s)

    def needs_clone(self, now_s: float) -> bool:
        """See `Failures`."""
        return self.failures.needs_clone(now_s)

    # -- problems --------

    def problems(self, now_s: float) -> list[str]:
        """Return what the status should show of this node, beyond the record."""
        problems = self.own_failures(now_s)
        if self.needs.refusal:
            problems.append(f"new sessions of its server fail: {self.needs.refusal}")
        if self.room.level is Space.FULL:
            problems.append("the disk is nearly full, so PostgreSQL is stopped; it starts again when there is room")
        if (suspicion := self.suspicion) is not None:
            if (state := suspicion.state(now_s)) is not Seems.WORKING:
                problems.append(f"seen from here, the primary {state.value}")
            if suspicion.own_trouble:
                problems.append(f"this node cannot watch the primary: {suspicion.own_trouble}")
        return problems

    def own_failures(self, now_s: float) -> list[str]:
        """Return the failures of steps and chores. One failure of a chore may be a cancel, and is not told."""
        by_error: dict[str, Chore] = {}
        for chore, failure in self._failed.items():
            if failure.is_repeated and now_s - failure.at_s < limits.FAILURE_SHOWN_S:
                by_error.setdefault(failure.error, chore)
        of_chores = [f"it cannot {chore.value}: {error}" for error, chore in by_error.items()]
        return [self.failures.problem, *of_chores] if self.failures.problem else of_chores

    # -- chores --------

    def take_chore(self, now_s: float, lane: Lane, round_s: float) -> Chore | None:
        """Return the next chore of a round that has begun at `round_s`. Each comes at most once in a round.

        A failure ends a round that has taken long, because the election must get its turn beside a frozen server.
        Chores that have failed come last, so that one which always waits for its timeout delays no other.
        """
        failed = {chore: failure.at_s for chore, failure in self._failed.items()}
        if any(self._begun_s[chore] == round_s and at_s - round_s > limits.LOOK_S for chore, at_s in failed.items()):
            return None
        due = [chore for chore, interval_s in self._wanted(now_s, lane) if self._is_due(chore, interval_s, round_s)]
        chore = min(due, key=lambda chore: failed.get(chore, -math.inf), default=None)
        if chore is not None:
            self._begun_s[chore] = round_s
        if chore is OwnLane.TAKE_INVENTORY:
            self.needs.begin(now_s, self._view.run)
        return chore

    def _is_due(self, chore: Chore, interval_s: float, round_s: float) -> bool:
        """All chores of one interval fall into the same round, and so keep their order."""
        if (begun_s := self._begun_s.get(chore)) is None:
            return True
        return round_s // interval_s > begun_s // interval_s if interval_s else round_s > begun_s

    def _wanted(self, now_s: float, lane: Lane) -> Iterator[tuple[Chore, float]]:
        """Yield the chores in their order, each with its interval."""
        match lane:
            case Lane.DISK:
                yield OwnLane.LOOK_AT_DISK, 0
                if self.room.level is Space.FULL:
                    yield OwnLane.QUIT_SERVER, 0
            case Lane.INVENTORY:
                if self.needs.is_due(now_s):
                    yield OwnLane.TAKE_INVENTORY, 0
            case Lane.MOVES:
                if isinstance(self._role, Leading) and self._view.record.is_serving:
                    yield OwnLane.TEND_MOVES, 0 if self.moves.notes else limits.MOVES_S
            case Lane.MAIN:
                yield from self._of_main_thread(now_s)

    def _of_main_thread(self, now_s: float) -> Iterator[tuple[Chore, float]]:
        has_place = isinstance(self._role, Leading | Following)
        if self.room.level >= Space.TIGHT:
            relief = OfNode.CANCEL_LARGEST_WRITER if has_place else OfNode.DELETE_TEMPORARY_FILES
            yield relief, 0 if self.room.has_risen else limits.LOOK_S
        if self._is_primary_up(now_s):
            if has_place:
                yield OfNode.RESTORE_HISTORY, limits.LOOK_S
            yield OfNode.NOTE_SIGHTINGS, limits.LOOK_S
        if isinstance(self._role, Leading):
            yield from self._of_primary(now_s)
        elif self.replay is not None:
            yield from self._of_standby(self.replay)
        if has_place and self._view.record.has_served:
            yield OfNode.SAVE_NOTE, limits.LOOK_S
        yield OfNode.LIMIT_LOG, limits.FILES_S
        yield OfNode.RENEW_CERTIFICATES, limits.FILES_S

    def _of_primary(self, now_s: float) -> Iterator[tuple[Chore, float]]:
        record = self._view.record
        yield OfPrimary.UNDO_ROLE_CHANGES, limits.LOOK_S  # first, because no session survives an error
        yield OfPrimary.UNDO_ALTER_SYSTEM, limits.LOOK_S
        # Standbys that were stopped for their disks could never replay the rollback or the DROP that makes room.
        with_room = [node for node in record.all_members if not _is_short(record, node)]
        if self.room.is_short(now_s) or not record.is_quorum(with_room):
            if not self.is_read_only:
                yield OfPrimary.STOP_WRITERS, 0
        # A converted copy would lack later commits, and the closed port does not stop jobs such as pg_cron's.
        elif self.is_read_only != record.is_closed:
            yield OfPrimary.MAKE_WRITABLE if self.is_read_only else OfPrimary.MAKE_READ_ONLY, 0
        yield OfPrimary.CHECKPOINT, limits.LOOK_S
        if record.is_serving:
            yield OfPrimary.ADMIT_SUBSCRIPTIONS, limits.LOOK_S
        yield OfPrimary.KEEP_SLOTS, limits.LOOK_S
        yield OfPrimary.LOOK_AT_STANDBYS, limits.LOOK_S
        yield OfPrimary.BEAT, limits.LOOK_S
        yield OfPrimary.MAKE_SUBSCRIPTIONS_SYNCHRONOUS, limits.LOOK_S
        yield OfPrimary.ANALYZE, limits.LOOK_S
        if record.is_serving and self.needs.findings.outdated_indexes:
            yield OfPrimary.REBUILD_INDEXES, limits.LOOK_S
        yield OfPrimary.LOOK_FOR_DAMAGE, limits.LOOK_S

    def _of_standby(self, replay: Replay) -> Iterator[tuple[Chore, float]]:
        yield OfStandby.LOOK_AT_REPLAY, limits.LOOK_S
        if replay.condition is Condition.STALLED:
            yield OfStandby.ASK_FOR_WAL, limits.STANDBY_IDLE_S
        is_streaming, lags = replay.condition is Condition.STREAMING, self._view.lag_bytes
        if is_streaming:
            yield OfStandby.NOTE_STREAMING, limits.LOOK_S
        if self.room.level >= Space.TIGHT or (is_streaming and not self.room.has_plenty):
            yield OfStandby.RELEASE_WAL, limits.LOOK_S
        elif is_streaming and lags is not None:
            # Only the primary has slots. If it is lost, commits need a member that is behind, and it needs this WAL.
            others = {*self._view.record.all_members} - {self._view.record.primary, self._node}
            is_needed = any(lags.get(node, math.inf) > limits.LAG_BYTES_MAX for node in others)
            yield OfStandby.HOLD_WAL if is_needed else OfStandby.RELEASE_WAL, limits.LOOK_S
        if replay.last is not None and replay.last.is_streaming:
            yield OfStandby.COPY_SLOTS, limits.LOOK_S
        if replay.last is not None and replay.last.lsn:
            yield OfStandby.LIMIT_READERS, limits.LOOK_S

    def check_invariants(self) -> None:
        """Assert what must hold between calls."""
        record, is_leading = self._view.record, isinstance(self._role, Leading)
        assert (self.replay is not None) == isinstance(self._role, Following), "only a standby's replay is judged"
        assert is_leading or not (self.is_read_only or any(self.moves)), "only a primary has a mode and moves"
        assert self.suspicion is None or self.suspicion.epoch == record.epoch, "no silence outlasts its epoch"
        assert self._failed.keys() <= self._begun_s.keys(), "only a chore that has begun can fail"
        assert is_leading or not self._failed.keys() & {*OfPrimary}, "no failure outlasts its role"


def _shape(record: Record) -> object:
    return record.epoch, [*record.votes], [*record.nodes], record.preferred, record.stage


def _is_short(record: Record, node: int) -> bool:
    return node in record.nodes and record.nodes[node].is_short_of_space
