"""Nodes that run the election of a real PostgreSQL, with a model of their servers.

A WAL is a tuple of records, and a record is the number of the timeline on which it was written. So its LSN is its
length. The model has the traps of stock PostgreSQL: a standby reports the length of its own WAL also if that has
diverged, and a promoted server shows all the WAL that it has. A node may act on an outdated record for any time.

A converted copy has the records of its source, and another system identifier. A record that an operator has written
by hand is the negative number of its timeline. So it differs from the primary's, although its position does not.
"""

from collections.abc import Callable, Hashable, Iterator, Sequence
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from quorate.check import explore as x
from quorate.postgresql import steps
from quorate.postgresql.election import Election
from quorate.postgresql.positions import History, Position
from quorate.postgresql.record import Copy, Entry, Readiness, Record, Stage, Vote, is_majority
from quorate.postgresql.steps import Conversion, Fault, Fenced, Following, Leading, Part, Role, Signs, Unfenced
from quorate.postgresql.supervisor.home import Note

_SECRET: Final = "secret"
_ENTRY: Final = Entry(port="", server="", versions=(18,))
_LONG_S: Final = 1_000.0
_SYSTEM_ID: Final = 1
_CONVERTED_SYSTEM_ID: Final = 100


class Traces(msgspec.Struct, frozen=True):
    """What the files of a copy say besides its WAL."""

    note: Note = Note()
    # Whether its control file is that of a primary that an operator has run. The next start as a standby erases that.
    was_writer: bool = False
    # The node's high-water mark, if an older copy has been put back. Otherwise the mark is the end of the WAL.
    mark: Position | None = None


class Kept(msgspec.Struct, frozen=True):
    """A copy on which no server runs."""

    wal: tuple[int, ...]
    traces: Traces = Traces()
    # See `in_place_model.py`.
    is_linked: bool = False
    is_synced: bool = True


_OF_A_CLONE: Final = Traces(Note(is_standby=True))


class Machine(msgspec.Struct, frozen=True):
    """A node with its supervisor and its server."""

    # None without a copy.
    wal: tuple[int, ...] | None
    role: Role
    # The record that it has last seen; None if that is the current one.
    view: Record | None = None
    system_id: int = _SYSTEM_ID
    # A change that it has sent, and that may still take effect.
    pending: Record | None = None
    # The epoch whose WAL its receiver acknowledges; 0 if it has none.
    receives: int = 0
    # On a primary: what each standby has reported, and the length of the WAL at the promotion or the last `Require`.
    flushed: dict[int, int] = {}
    inherited_count: int = 0
    marker_count: int = 0
    has_lease: bool = False
    has_lease_ended: bool = False
    # The copies besides its own, by their system identifiers. A crash keeps them, except that of `conversion`.
    kept: dict[int, Kept] = {}
    conversion: Conversion | None = None
    converted: tuple[int, ...] = ()
    part: Part | None = None
    traces: Traces = Traces()


class Budget(msgspec.Struct, frozen=True):
    """How often each event may still happen."""

    suspicions: int = 0
    writes: int = 0
    # A node crashes, or its supervisor restarts a server that has a fault.
    crashes: int = 0
    # A copy is lost, or an operator runs it as a primary, or puts an older one back, or resets its machine.
    wipes: int = 0
    delayed_changes: int = 0
    upgrades: int = 0
    # A primary that has handed over may win again, without end.
    handovers: int = 1


class State(msgspec.Struct, frozen=True):
    """The record, the machines by their ids, and what clients have seen."""

    record: Record
    machines: dict[int, Machine]
    budget: Budget
    # The longest WAL of which a client has seen the last record, as an acknowledged commit or in a read.
    seen: tuple[int, ...] = ()
    # The epochs in which a server was promoted.
    promotions: tuple[int, ...] = ()
    # By system identifier: where the other nodes have last seen a machine before it was reset to a snapshot.
    sightings: dict[int, dict[int, Position]] = {}


class Choice(NamedTuple):
    """An event at a node."""

    kind: str
    node: int

    def __str__(self) -> str:
        return f"node {self.node}: {self.kind}"


def begins_with(wal: tuple[int, ...] | None, prefix: tuple[int, ...]) -> bool:
    """Return whether a WAL has all the records of another."""
    return wal is not None and wal[: len(prefix)] == prefix


def _end_of(wal: tuple[int, ...]) -> Position:
    return Position(abs(wal[-1]), len(wal))


def _history_of(wal: tuple[int, ...]) -> History:
    forks = (_end_of(wal[:place]) for place in range(1, len(wal)) if abs(wal[place]) != abs(wal[place - 1]))
    return History(_end_of(wal).timeline, tuple(forks))


def is_answering(state: State, node: int) -> bool:
    """Return whether the port of a node lets replies of its own server pass."""
    machine = state.machines[node]
    view, role = machine.view or state.record, machine.role
    is_routed = isinstance(role, Leading) and (view.epoch, view.primary, view.is_serving) == (role.epoch, node, True)
    return is_routed and machine.has_lease


class PostgresqlCluster(x.System[State, Choice]):
    """All orders of the steps of the nodes, of replication, and of faults.

    Args:
        node_count: the nodes of the cluster.
        member_count: how many of them have copies and serve at first. With 0, the cluster is not founded yet.
        budget: the faults and the writes.
        leaving: the nodes that an administrator is removing.
        election: makes the rules of a node.
    """

    # A planted bug turns this off.
    ENDS_RECEIVER = True

    def __init__(
        self,
        *,
        node_count: int,
        member_count: int,
        budget: Budget,
        leaving: tuple[int, ...] = (),
        election: Callable[[int], Election] = Election,
    ) -> None:
        self._nodes, self._members = tuple(range(1, node_count + 1)), tuple(range(1, member_count + 1))
        self._budget, self._leaving = budget, leaving
        self._elections = {node: election(node) for node in self._nodes}

    def initial(self) -> Sequence[State]:
        """Return a cluster whose node 1 serves, or an empty one."""
        record = Record(secret=_SECRET, nodes=dict.fromkeys(self._nodes, _ENTRY), leaving=self._leaving)
        machines = dict.fromkeys(self._nodes, Machine(None, Fenced(None, "")))
        if not self._members:
            return [State(record, machines, self._budget)]
        wal = (1, record.epoch)
        standby = Machine(wal, Following(record.epoch), receives=record.epoch, traces=_OF_A_CLONE)
        machines |= dict.fromkeys(self._members, standby)
        role = Leading(record.epoch, self._members, is_confirmed=True)
        machines[1] = Machine(wal, role, inherited_count=len(wal), traces=_of_promotion(record.epoch, Position(1, 1)))
        votes = {1: Vote(Position(1, 1), Readiness.READY, _SYSTEM_ID)}
        record = replace(record, system_id=_SYSTEM_ID, has_served=True, members=self._members, votes=votes)
        record = replace(record, primary=1, claim="first", is_serving=True, lease_holder=1)
        return [self._with_acknowledgements(State(record, machines, self._budget, promotions=(record.epoch,)))]

    def key(self, state: State) -> Hashable:
        """Return the encoded state."""
        return msgspec.msgpack.encode(msgspec.to_builtins(state, str_keys=True), order="deterministic")

    def shape(self, state: State) -> Hashable:
        """Return the logs and the primary, which guide a search towards diverged copies."""
        logs = tuple(machine.wal for machine in state.machines.values())
        return logs, state.seen, state.record.epoch, state.record.primary, state.record.members

    def lane(self, choice: Choice) -> str:
        """Return the node."""
        return f"node {choice.node}"

    def choices(self, state: State) -> Sequence[Choice]:
        """Return what may happen next."""
        return [Choice(kind, node) for node in self._nodes for kind in self._kinds(state, node)]

    def _kinds(self, state: State, node: int) -> Iterator[str]:
        machine, budget = state.machines[node], state.budget
        is_leading = isinstance(machine.role, Leading)
        step = self._next_step(state, node)
        if self._can_take(state, node, step):
            yield "step"
            if isinstance(step, steps.Change) and budget.delayed_changes and machine.pending is None:
                yield "send a change that is delayed"
        if machine.pending is not None:
            yield "the delayed change arrives"
        if machine.view is not None:
            yield "read the record"
        source = self._source_of(state, node)
        if source is not None and machine.wal != source.wal and begins_with(source.wal, machine.wal or ()):
            yield "receive a record"
        if is_leading and not machine.has_lease_ended and not machine.view and not state.record.is_serving:
            yield "older leases end"
        if is_leading and budget.writes:
            yield "write"
        if node == state.record.primary and budget.suspicions:
            yield "be suspected"
        yield from self._upgrade_kinds(state, node)
        if budget.crashes:
            yield "crash"
            if machine.wal is not None:
                yield "find a fault of the server"
        if budget.wipes and machine.wal is not None:
            yield "lose the copy"
            if machine.traces.mark is None:  # a limit: what is written by hand may take an older copy past the mark
                yield from ("be started by hand", "be promoted by hand")
            if len(machine.wal) > 1 and (node,) not in state.record.member_lists:  # the only member may go back
                yield "get an older copy back"
                # Limits: the others see a node only through a primary, and two resets can take all copies of a commit.
                if state.record.primary and not state.sightings and machine.traces.mark is None:
                    yield "be reset to a snapshot"

    def _upgrade_kinds(self, state: State, node: int) -> Iterator[str]:
        record, conversion = state.record, state.machines[node].conversion
        if node == record.primary and state.budget.upgrades and record.is_serving and not record.next_members:
            yield "be asked to upgrade"
        if conversion is not None and not conversion.system_id:
            yield "complete the conversion"

    def take(self, state: State, choice: Choice) -> State:
        """Return the state after an event."""
        node, machine, budget = choice.node, state.machines[choice.node], state.budget
        match choice.kind:
            case "step":
                state = self._take_step(state, node, self._next_step(state, node))
            case "send a change that is delayed":
                step = self._next_step(state, node)
                assert isinstance(step, steps.Change), "it was possible"
                state = spent(changed(state, node, pending=step.record), delayed_changes=budget.delayed_changes - 1)
            case "the delayed change arrives":
                assert machine.pending is not None, "it was possible"
                state = stored(state, machine.pending)
            case "read the record":
                state = changed(state, node, view=None)
            case "receive a record":
                source = self._source_of(state, node)
                assert source is not None and source.wal is not None and machine.wal is not None, "it was possible"
                state = changed(state, node, wal=source.wal[: len(machine.wal) + 1])
            case "older leases end":
                for other in self._nodes:
                    state = changed(state, other, has_lease=False)
                state = changed(state, node, has_lease_ended=True)
            case "write":
                assert machine.wal is not None, "it leads"
                state = spent(changed(state, node, wal=(*machine.wal, machine.wal[-1])), writes=budget.writes - 1)
            case "be suspected":
                state = spent(stored(state, state.record.next_epoch()), suspicions=budget.suspicions - 1)
            case "be asked to upgrade":
                record = state.record.upgrading(
                    state.record.version + 1, Stage.CONVERTING, attempt=str(budget.upgrades)
                )
                state = spent(stored(state, record), upgrades=budget.upgrades - 1)
            case "complete the conversion":
                assert machine.conversion is not None, "it was possible"
                system_id = _CONVERTED_SYSTEM_ID + int(machine.conversion.attempt)
                state = changed(state, node, conversion=replace(machine.conversion, system_id=system_id))
            case "crash":
                state = spent(restarted(state, node, machine.wal, is_disk_kept=True), crashes=budget.crashes - 1)
            case "find a fault of the server":
                state = self._take_step(state, node, self._next_step(state, node, Fault.SHUTTING_DOWN))
                state = spent(state, crashes=budget.crashes - 1)
            case "lose the copy":
                state = spent(restarted(state, node, None, is_disk_kept=False), wipes=budget.wipes - 1)
            case "be started by hand":
                state = _run_by_hand(state, node, is_promoted=False)
            case "be promoted by hand":
                state = _run_by_hand(state, node, is_promoted=True)
            case "get an older copy back":
                state = _put_back(state, node)
            case "be reset to a snapshot":
                state = _reset(state, node)
        return self._with_acknowledgements(state)

    # -- servers --------

    def _primary_of(self, state: State, epoch: int) -> int:
        leading = (
            node
            for node, machine in state.machines.items()
            if isinstance(role := machine.role, Leading) and role.epoch == epoch
        )
        return next(leading, 0)

    def _source_of(self, state: State, node: int) -> Machine | None:
        return state.machines.get(self._primary_of(state, state.machines[node].receives))

    def _streaming(self, state: State, epoch: int) -> tuple[int, ...]:
        return tuple(node for node, machine in state.machines.items() if machine.receives == epoch)

    def _with_acknowledgements(self, state: State) -> State:
        """Return the state after each primary has heard its standbys, renewed its lease, and answered its clients."""
        for node, machine in state.machines.items():
            if not isinstance(role := machine.role, Leading) or machine.wal is None:
                continue
            standbys = self._streaming(state, role.epoch)
            flushed = machine.flushed | {standby: len(state.machines[standby].wal or ()) for standby in standbys}
            has_lease = machine.has_lease or is_majority((node, *standbys), role.members)
            state = changed(state, node, flushed=flushed, has_lease=has_lease)
            if is_answering(state, node):
                count = max(machine.inherited_count, _safe_count(node, state.machines[node], role.members))
                state = replace(state, seen=max(state.seen, machine.wal[:count], key=len))
        return state

    # -- supervisors --------

    def _next_step(self, state: State, node: int, fault: Fault | None = None) -> steps.Step:
        machine = state.machines[node]
        view = machine.view or state.record
        primary = state.machines.get(self._primary_of(state, view.epoch))
        has_no_position = isinstance(role := machine.role, Fenced) and role.copy is not None and not role.copy.position
        is_down = machine.wal is None or has_no_position or self._has_left(node, view)
        signs = Signs(
            entry=_ENTRY,
            voters=self._nodes,
            readiness=Readiness.DOWN if is_down else Readiness.READY,
            fault=fault,
            waited_s=0.0 if view.stage in (Stage.STOPPING, Stage.LINKING) else _LONG_S,  # a suspicion ends those
            history=_history_of(primary.wal) if primary is not None and primary.wal is not None else None,
            sightings={other: at for other, at in state.sightings.get(view.system_id, {}).items() if other != node},
            streaming=self._streaming(state, view.epoch),
            current=self._streaming(state, view.epoch),
            has_lease_ended=machine.has_lease_ended,
            is_examined=True,
            conversion=machine.conversion,
            part=machine.part,
            other_system_ids=tuple(_other_copies(machine)),
        )
        return self._elections[node].next_step(machine.role, view, signs)

    def _has_left(self, node: int, record: Record) -> bool:
        return node in record.leaving and node not in record.all_members

    def _can_take(self, state: State, node: int, step: steps.Step) -> bool:
        machine = state.machines[node]
        match step:
            case steps.Change():
                return machine.view is None  # otherwise the comparison fails
            case steps.Confirm():
                assert isinstance(machine.role, Leading), "only a primary confirms"
                return _safe_count(node, machine, machine.role.members) >= machine.marker_count
            case steps.HandOver():
                return state.budget.handovers > 0
        return not isinstance(step, steps.Wait)

    def _take_step(self, state: State, node: int, step: steps.Step) -> State:
        machine = state.machines[node]
        view = machine.view or state.record
        stopped = Machine(machine.wal, Unfenced(), machine.view, machine.system_id, machine.pending)
        stopped = replace(stopped, kept=machine.kept, conversion=machine.conversion, converted=machine.converted)
        stopped = replace(stopped, traces=machine.traces)
        match step:
            case steps.Change(record):
                return changed(stored(state, record), node, view=None)
            case steps.Fence():
                copy = self._copy_of(machine, is_only_member=view.all_members == (node,))
                if copy is not None and copy.position is not None:  # its server starts
                    stopped = replace(stopped, traces=Traces(machine.traces.note))
                role = Fenced(copy, claim=f"{node}.{view.epoch}.{state.budget.crashes}.{state.budget.wipes}")
                machine = replace(stopped, role=role, receives=0 if self.ENDS_RECEIVER else machine.receives)
            case steps.Restart():
                machine = stopped
            case steps.Create():
                machine = replace(stopped, wal=(1,), system_id=node, traces=Traces())
            case steps.Promote(position, members):
                stopped = replace(stopped, traces=_of_promotion(view.epoch, position))
                wal = (*(machine.wal or ()), view.epoch)
                role_now = Leading(view.epoch, members)
                machine = replace(stopped, wal=wal, role=role_now, inherited_count=len(wal) - 1, marker_count=len(wal))
                state = replace(state, promotions=(*state.promotions, view.epoch))
            case steps.Require(members):
                machine = replace(machine, role=Leading(view.epoch, members), marker_count=len(machine.wal or ()))
            case steps.Confirm():
                assert isinstance(machine.role, Leading), "only a primary confirms"
                machine = replace(machine, role=replace(machine.role, is_confirmed=True))
            case steps.HandOver():
                machine, state = stopped, spent(state, handovers=state.budget.handovers - 1)
            case steps.Follow():
                machine = replace(machine, role=Following(view.epoch), receives=view.epoch)
            case steps.Repair(_history, may_rewind):
                primary = state.machines[self._primary_of(state, view.epoch)]
                traces = machine.traces if may_rewind else _OF_A_CLONE
                machine = replace(stopped, wal=primary.wal, system_id=primary.system_id, traces=traces)
            case steps.Convert():
                assert view.upgrade is not None and machine.wal is not None, "it leads"
                machine = replace(machine, conversion=Conversion(view.upgrade.attempt), converted=machine.wal)
            case steps.Exchange():
                machine = _exchanged(stopped, view.system_id)
        return replace(state, machines=state.machines | {node: machine})

    def _copy_of(self, machine: Machine, *, is_only_member: bool) -> Copy | None:
        """Return what a fence finds."""
        if machine.wal is None:
            return None
        position = _end_of(machine.wal)
        is_untrusted = self._has_own_wal(machine.traces, position) or self._is_put_back(machine.traces, position)
        has_vote = is_only_member or not is_untrusted
        return Copy(_SECRET, machine.system_id, position if has_vote else None)

    def _has_own_wal(self, traces: Traces, position: Position) -> bool:
        return traces.was_writer and not traces.note.may_write(position.timeline)

    def _is_put_back(self, traces: Traces, position: Position) -> bool:
        return traces.mark is not None and position < traces.mark


def _of_promotion(epoch: int, position: Position) -> Traces:
    return Traces(Note(promoted_timeline=epoch, promised=position))


def _run_by_hand(state: State, node: int, *, is_promoted: bool) -> State:
    """An operator stops the node, runs its copy as a primary, and starts the node again."""
    machine = state.machines[node]
    assert machine.wal is not None, "it was possible"
    timeline = _end_of(machine.wal).timeline
    state = restarted(state, node, (*machine.wal, -(timeline + 1 if is_promoted else timeline)), is_disk_kept=True)
    state = changed(state, node, traces=replace(machine.traces, was_writer=True))
    return spent(state, wipes=state.budget.wipes - 1)


def _put_back(state: State, node: int) -> State:
    """An operator stops the node, replaces its copy by one without the last record, and starts the node again."""
    machine = state.machines[node]
    assert machine.wal is not None, "it was possible"
    traces = replace(machine.traces, mark=machine.traces.mark or _end_of(machine.wal))
    state = changed(restarted(state, node, machine.wal[:-1], is_disk_kept=True), node, traces=traces)
    return spent(state, wipes=state.budget.wipes - 1)


def _reset(state: State, node: int) -> State:
    """The whole machine goes back to before its last record, with its mark. The others have seen that record there."""
    machine = state.machines[node]
    assert machine.wal is not None, "it was possible"
    state = replace(state, sightings={machine.system_id: {node: _end_of(machine.wal)}})
    return spent(restarted(state, node, machine.wal[:-1], is_disk_kept=True), wipes=state.budget.wipes - 1)


def _exchanged(machine: Machine, system_id: int) -> Machine:
    """Return a machine that has put its copy aside, and has taken another one if it has that."""
    kept = machine.kept | ({} if machine.wal is None else {machine.system_id: Kept(machine.wal, machine.traces)})
    kept.pop(system_id, None)
    taken = _other_copies(machine).get(system_id)
    wal, traces = (None, Traces()) if taken is None else (taken.wal, taken.traces)
    return replace(machine, wal=wal, traces=traces, system_id=system_id, kept=kept, conversion=None, converted=())


def _other_copies(machine: Machine) -> dict[int, Kept]:
    if machine.conversion is None or not machine.conversion.system_id:
        return machine.kept
    return machine.kept | {machine.conversion.system_id: Kept(machine.converted)}


def _safe_count(node: int, primary: Machine, members: tuple[int, ...]) -> int:
    """Return how many records a majority of the members has, as far as a primary knows."""
    own_count = len(primary.wal or ())
    counts = sorted(own_count if member == node else primary.flushed.get(member, 0) for member in members)
    return min(own_count, counts[(len(members) - 1) // 2])


def changed(state: State, node: int, **fields: object) -> State:
    """Return the state with other fields of a machine."""
    return replace(state, machines=state.machines | {node: replace(state.machines[node], **fields)})


def spent(state: State, **counts: int) -> State:
    """Return the state with other counts of the budget."""
    return replace(state, budget=replace(state.budget, **counts))


def stored(state: State, record: Record) -> State:
    """Replace the record. No node has seen the new one, and all delayed changes now fail their comparison."""
    machines = {
        node: replace(machine, view=machine.view or state.record, pending=None)
        for node, machine in state.machines.items()
    }
    return replace(state, record=record, machines=machines)


def restarted(state: State, node: int, wal: tuple[int, ...] | None, *, is_disk_kept: bool) -> State:
    """Return the state in which a new supervisor begins, with the current record."""
    former = state.machines[node]
    machine = Machine(wal, Unfenced(), None, former.system_id, former.pending)
    if is_disk_kept:
        machine = replace(machine, kept=former.kept, traces=former.traces)
    return replace(state, machines=state.machines | {node: machine})
