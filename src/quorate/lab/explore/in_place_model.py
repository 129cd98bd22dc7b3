"""The model of `wal_model.py` during an upgrade in place.

A linked copy has the rows of its member's own files, and the position of the kit. So where the member has missed a
record, the copy has another one in its place. A server that starts on the old copy ruins the linked one, which then
has no row. Links are on disk only after a sync, and a power cut may end all machines at once.
"""

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from quorate.lab.explore.wal_model import (
    Choice,
    Kept,
    Machine,
    PostgresqlCluster,
    State,
    begins_with,
    changed,
    restarted,
    spent,
    stored,
)
from quorate.postgresql import steps
from quorate.postgresql.in_place import member_to_hold, part_name, returning
from quorate.postgresql.positions import Position
from quorate.postgresql.record import InPlace, Stage, is_majority
from quorate.postgresql.steps import Halted, Leading, Part, Unfenced

_NEW_SYSTEM_ID: Final = 200


def has_usable_majority(state: State) -> bool:
    """Return whether a majority has a copy of the record's version, or links for one, with all that clients saw."""

    def has_copy(machine: Machine) -> bool:
        kept = machine.kept.get(state.record.system_id)
        wal = machine.wal if machine.system_id == state.record.system_id else kept.wal if kept else None
        return begins_with(wal, state.seen)

    holders = [node for node, machine in state.machines.items() if has_copy(machine)]
    return any(is_majority(holders, members) for members in state.record.member_lists)


def _crashed(state: State, node: int) -> State:
    return restarted(state, node, state.machines[node].wal, is_disk_kept=True)


class InPlaceCluster(PostgresqlCluster):
    """Its administrator asks for an upgrade at any time, and may keep the old version, give it up, or go back to it."""

    # A planted bug turns this off.
    SYNCS_LINKS = True

    def _upgrade_kinds(self, state: State, node: int) -> Iterator[str]:
        machine, record = state.machines[node], state.record
        if node == record.primary and state.budget.upgrades and record.is_serving and not record.next_members:
            yield "be asked to upgrade in place"
            if member_to_hold(record):
                yield "be asked to upgrade in place, and to keep a member"
        if node == record.held and record.stage is not Stage.RETURNING:
            yield from ("be asked to go back", "be asked to convert")
        if machine.part is not None and not machine.part.is_done:
            yield "finish its part"
        if node == 1 and state.budget.crashes:
            yield "lose the power of all machines"
        if state.budget.crashes and isinstance(self._next_step(state, node), steps.Exchange | steps.Halt):
            yield "fail in the middle of its step"

    def take(self, state: State, choice: Choice) -> State:
        """Return the state after an event."""
        node, record = choice.node, state.record
        match choice.kind:
            case "be asked to upgrade in place" | "be asked to upgrade in place, and to keep a member":
                in_place = InPlace(held=member_to_hold(record), is_kept=choice.kind.endswith("member"))
                begun = record.upgrading(record.version + 1, Stage.PREPARING, attempt="1", in_place=in_place)
                state = spent(stored(state, begun), upgrades=0)
            case "be asked to go back":
                state = stored(state, returning(record))
            case "be asked to convert":
                state = stored(state, record.with_in_place(held=0))
            case "finish its part":
                state = self._with_finished_part(state, node)
            case "lose the power of all machines":
                for other, machine in state.machines.items():
                    kept = {system_id: copy for system_id, copy in machine.kept.items() if copy.is_synced}
                    state = _crashed(changed(state, other, kept=kept), other)
                state = spent(state, crashes=state.budget.crashes - 1)
            case "fail in the middle of its step":
                state = spent(self._interrupted(state, node), crashes=state.budget.crashes - 1)
            case _:
                state = super().take(state, choice)
        return self._with_acknowledgements(state)

    def _with_acknowledgements(self, state: State) -> State:
        """The administrator has agreed to lose what the new version has acknowledged until the old one serves again."""
        state, record = super()._with_acknowledgements(state), state.record
        if record.stage is Stage.RETURNED and record.lease_holder not in record.members:
            assert record.in_place is not None and record.in_place.checkpoint is not None, "it has halted"
            state = replace(state, seen=state.seen[: record.in_place.checkpoint.lsn])
        return state

    def _take_step(self, state: State, node: int, step: steps.Step) -> State:
        machine = state.machines[node]
        view = machine.view or state.record
        match step:
            case steps.BeginPart():
                # Only the links last. The other parts change nothing that the model has.
                part = Part(part_name(view), is_done=view.stage is not Stage.LINKING, system_id=_NEW_SYSTEM_ID)
                state = changed(state, node, part=part)
                return self._linked(state, node) if view.stage is Stage.LINKING else state
            case steps.Halt():  # nothing makes a standby wait for the last records
                assert machine.wal is not None, "its server runs"
                role = Halted(view.epoch, Position(abs(machine.wal[-1]), len(machine.wal)))
                return changed(state, node, role=role, receives=0, has_lease=False, flushed={}, part=None)
            case steps.Exchange():
                state = self._unshared(state, node)
            case steps.Follow() | steps.Promote() | steps.Repair() if machine.system_id != _NEW_SYSTEM_ID:
                kept = {
                    key: Kept((0,) * len(copy.wal)) if copy.is_linked else copy for key, copy in machine.kept.items()
                }
                state = changed(state, node, kept=kept)
        return super()._take_step(state, node, step)

    def _source_of(self, state: State, node: int) -> Machine | None:
        """What a primary has sent before its stop may still arrive."""
        epoch = state.machines[node].receives
        primary = state.machines.get(state.record.primary)
        is_halted = primary is not None and isinstance(primary.role, Halted) and primary.role.epoch == epoch
        return primary if is_halted else super()._source_of(state, node)

    def _linked(self, state: State, node: int) -> State:
        machine = state.machines[node]
        in_place = (machine.view or state.record).in_place
        assert machine.wal is not None and in_place is not None and in_place.checkpoint is not None, "it has halted"
        missed = (-in_place.checkpoint.timeline,) * (in_place.checkpoint.lsn - len(machine.wal))
        copy = Kept(machine.wal + missed, is_linked=True, is_synced=False)
        return changed(state, node, kept=machine.kept | {_NEW_SYSTEM_ID: copy})

    def _with_finished_part(self, state: State, node: int) -> State:
        machine = state.machines[node]
        assert machine.part is not None, "it was possible"
        kept = {system_id: replace(copy, is_synced=self.SYNCS_LINKS) for system_id, copy in machine.kept.items()}
        return changed(state, node, part=replace(machine.part, is_done=True), kept=kept)

    def _unshared(self, state: State, node: int) -> State:
        """The first half of an exchange gives up the copy whose files the next one has."""
        machine = state.machines[node]
        next_copy = machine.kept.get((machine.view or state.record).system_id)
        return changed(state, node, wal=None, system_id=0) if next_copy and next_copy.is_linked else state

    def _interrupted(self, state: State, node: int) -> State:
        if isinstance(self._next_step(state, node), steps.Exchange):
            return _crashed(self._unshared(state, node), node)
        # The supervisor goes on, and may not have seen the present record.
        was_primary = isinstance(state.machines[node].role, Leading)
        return changed(state, node, role=Unfenced(), **({"has_lease": False} if was_primary else {"receives": 0}))
