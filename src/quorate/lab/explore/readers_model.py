"""A reader on a standby of a real PostgreSQL, with the gate of its port; also with planted bugs.

Node 1 is the primary, and the reader is on node 2. A position is a number of records. The port of node 2 never learns
of an election, as if it were frozen at the worst moment, and the old primary answers for as long as it can.

A session begins with a login, whose second request depends on the reply to the first. `wal_model.py` has the election.
"""

import pickle
from collections.abc import Hashable, Iterator, Sequence
from typing import Final, Literal, NamedTuple

import msgspec
from msgspec.structs import astuple, replace

from quorate.check import explore as x
from quorate.kernel.errors import UsageError
from quorate.lab.explore.catalogue import explorable
from quorate.lab.explore.options import Explorable, ExploreOptions
from quorate.postgresql.port.reads.gate import ReadGate

# The login and one statement.
_REQUEST_COUNT: Final = 2
_STALE: Final = "a statement sees every commit that was acknowledged before it"
_REMOVED: Final = "a majority has all that a reply shows"
_CUT: Final = "no reply during a cut shows a commit from within it"
_WRITES: Final = "no reader runs a statement on a promoted server"


class Standby(NamedTuple):
    """The WAL of a member. Its fence ends the receiver first, then the readers, and then it votes."""

    flushed: int = 0
    is_receiving: bool = True
    has_ended_readers: bool = False

    @property
    def has_voted(self) -> bool:
        """Whether its fence is complete."""
        return self.has_ended_readers and not self.is_receiving


class Reader(NamedTuple):
    """One session."""

    phase: Literal["idle", "request held", "request passed", "reply held", "ended"] = "idle"
    # The requests that the server has run. The fence finds a backend only after its first one.
    run_count: int = 0
    # The last commit that was acknowledged before the request, and the last one that the reply shows.
    needs: int = 0
    shows: int = 0


class State(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster, the reader, and what is left of the budget."""

    gate: ReadGate[str]
    standbys: tuple[Standby, ...]
    write_count: int
    cut_count: int
    loss_count: int
    may_fail_over: bool
    wal: int = 0
    # The positions of the application's commits, and the last of them that a client knows.
    commits: tuple[int, ...] = ()
    acknowledged: int = 0
    replayed: int = 0
    # The position of the barrier for the open question; None until it has begun. Then the answer on its way.
    barrier: int | None = None
    answer: int | None = None
    # The end of the WAL when the running cut began.
    cut: int | None = None
    successor: int = 0
    reader: Reader = Reader()
    # The promise that has been broken.
    broken: str = ""

    @property
    def with_majority(self) -> int:
        """The position that every successor has."""
        return sorted((standby.flushed for standby in self.standbys), reverse=True)[(len(self.standbys) + 1) // 2 - 1]


class Choice(NamedTuple):
    """An event at a node. The reader's own events are at node 0."""

    node: int
    kind: str


class Readers(x.System[State, Choice]):
    """The protocol as it is built."""

    gate_class: type[ReadGate[str]] = ReadGate

    def __init__(self, options: ExploreOptions) -> None:
        """--proposals are commits, --campaigns failovers, --losses lost questions, and --duplications cuts."""
        if (node_count := options.node_count or 0) < 2:
            raise UsageError(f"a reader needs a standby, so --nodes must be at least 2, got {node_count}")
        self._initial = State(
            gate=self.gate_class(),
            standbys=(Standby(),) * (node_count - 1),
            write_count=options.proposal_count or 0,
            cut_count=options.repeat_count or 0,
            loss_count=options.lose_count or 0,
            may_fail_over=bool(options.campaign_count),
        )

    def initial(self) -> Sequence[State]:
        """Return a serving cluster."""
        return [self._initial]

    def key(self, state: State) -> Hashable:
        """Return the state with the content of its gate."""
        return repr(vars(state.gate)), *astuple(state)[1:]

    def lane(self, choice: Choice) -> str:
        """Return the node of an event."""
        return f"node {choice.node}" if choice.node else "reader"

    def describe(self, choice: Choice) -> str:
        """Return an event in words."""
        return f"{self.lane(choice)}: {choice.kind}"

    def choices(self, state: State) -> Sequence[Choice]:
        """Return the possible events. A run ends with its reader."""
        if state.broken or state.reader.phase == "ended":
            return []
        choices = [Choice(0, "send a request")] if state.reader.phase == "idle" else []
        choices += [Choice(1, kind) for kind in self._of_primary(state)]
        choices += [Choice(2, kind) for kind in self._of_port(state)]
        for node in range(2, len(state.standbys) + 2):
            choices += [Choice(node, kind) for kind in self._of_standby(state, node)]
        return choices

    def _of_primary(self, state: State) -> Iterator[str]:
        if state.write_count:
            yield "write a commit"
        if state.cut is None and _last_commit(state, state.with_majority) > state.acknowledged:
            yield "acknowledge commits"
        if state.gate.is_asking and state.barrier is None:
            yield "begin a barrier"
        if state.barrier is not None and state.answer is None and self._may_answer(state, state.barrier):
            yield "answer"
        if state.cut is not None:
            yield "end the cut"
        elif state.cut_count:
            yield "begin a cut"

    def _may_answer(self, state: State, barrier: int) -> bool:
        return barrier <= state.with_majority and state.cut is None

    def _of_port(self, state: State) -> Iterator[str]:
        if self._may_ask(state):
            yield "ask"
        if state.answer is not None:
            yield "get the answer"
        if state.gate.is_asking and state.loss_count:
            yield "lose the question"
        if state.gate.awaits_replay:
            yield "look at the replay"
        if state.replayed < state.standbys[0].flushed:
            yield "replay"
        if state.reader.phase == "request passed":
            yield "run the request"

    def _may_ask(self, state: State) -> bool:
        """The first question measures the lag, and may have nothing to cover."""
        return not state.gate.is_asking and (state.gate.needs_question or not state.wal)

    def _of_standby(self, state: State, node: int) -> Iterator[str]:
        standby = state.standbys[node - 2]
        if standby.is_receiving and standby.flushed < state.wal:
            yield "receive WAL"
        if state.may_fail_over and standby.is_receiving:
            yield "end the receiver"
        if node == 2 and not standby.has_ended_readers and self._may_end_readers(state, standby):
            yield "end the readers"
        votes = [other.flushed for other in state.standbys if other.has_voted]
        has_won = 2 * len(votes) > len(state.standbys) + 1 and standby.has_voted and standby.flushed == max(votes)
        if has_won and not state.successor:
            yield "be promoted, and acknowledge a commit"

    def _may_end_readers(self, _state: State, standby: Standby) -> bool:
        return not standby.is_receiving

    def take(self, state: State, choice: Choice) -> State:
        """Return the state after an event."""
        if choice.node == 1:
            return self._take_at_primary(state, choice.kind)
        if choice.node and choice.kind in self._of_standby(state, choice.node):
            return self._take_at_standby(state, choice)
        return self._take_at_port(replace(state, gate=pickle.loads(pickle.dumps(state.gate))), choice.kind)

    def _take_at_primary(self, state: State, kind: str) -> State:
        match kind:
            case "write a commit":
                wal = state.wal + 1
                return replace(state, wal=wal, commits=(*state.commits, wal), write_count=state.write_count - 1)
            case "acknowledge commits":
                return replace(state, acknowledged=_last_commit(state, state.with_majority))
            case "begin a barrier":
                return self._with_barrier(state)
            case "answer":
                return replace(state, answer=state.barrier)
            case "begin a cut":
                return replace(state, cut=state.wal, cut_count=state.cut_count - 1)
            case _:
                return replace(state, cut=None)

    def _with_barrier(self, state: State) -> State:
        return replace(state, wal=state.wal + 1, barrier=state.wal + 1)

    def _take_at_standby(self, state: State, choice: Choice) -> State:
        place = choice.node - 2
        standby = state.standbys[place]
        match choice.kind:
            case "receive WAL":
                standby = standby._replace(flushed=state.wal)
            case "end the receiver":
                standby = standby._replace(is_receiving=False, has_ended_readers=standby.has_ended_readers or place > 0)
            case "end the readers":
                standby = standby._replace(has_ended_readers=True)
                if self._finds_backend(state.reader):
                    state = replace(state, reader=Reader("ended"))
            case _:  # the new commit is beyond every position of the old primary
                state = replace(state, successor=choice.node, acknowledged=1 << 30)
        return replace(state, standbys=(*state.standbys[:place], standby, *state.standbys[place + 1 :]))

    def _finds_backend(self, reader: Reader) -> bool:
        return reader.run_count > 0

    def _take_at_port(self, state: State, kind: str) -> State:
        gate, reader = state.gate, state.reader
        match kind:
            case "send a request":
                gate.hold_request("request")
                state = replace(state, reader=reader._replace(phase="request held", needs=state.acknowledged))
            case "ask":
                gate.ask(0.0)
            case "lose the question":
                gate.abandon_question()
                state = replace(state, barrier=None, answer=None, loss_count=state.loss_count - 1)
            case "get the answer":
                assert state.answer is not None, "it was sent"
                has_passed = bool(gate.note_answer(state.answer))
                state = replace(_with_reply(state) if has_passed else state, barrier=None, answer=None)
            case "replay":
                state = replace(state, replayed=state.standbys[0].flushed)
            case "look at the replay":
                if gate.note_replay(state.replayed, 0.0):
                    state = replace(state, reader=reader._replace(phase="request passed"))
            case _:
                state = self._after_request(state)
        gate.check_invariants()
        return state

    def _after_request(self, state: State) -> State:
        reader = state.reader
        if state.successor == 2:
            return replace(state, broken=_WRITES) if reader.run_count else self._holding_reply(state)
        return replace(state, broken=_STALE) if state.replayed < reader.needs else self._holding_reply(state)

    def _holding_reply(self, state: State) -> State:
        state.gate.hold_reply("reply")
        shows = _last_commit(state, state.replayed)
        return replace(state, reader=Reader("reply held", state.reader.run_count + 1, shows=shows))


def _last_commit(state: State, position: int) -> int:
    return max((commit for commit in state.commits if commit <= position), default=0)


def _with_reply(state: State) -> State:
    reader = state.reader
    if reader.shows > state.with_majority:
        return replace(state, broken=_REMOVED)
    if state.cut is not None and reader.shows > state.cut:
        return replace(state, broken=_CUT)
    return replace(state, reader=Reader("idle" if reader.run_count < _REQUEST_COUNT else "ended", reader.run_count))


# -- planted bugs --------


class _GateWithoutReplay(ReadGate[str]):
    def note_answer(self, lsn: int) -> list[str]:
        del lsn
        return super().note_answer(0)


class _NoReplay(Readers):
    """A request passes with the answer, whatever the server has replayed."""

    gate_class = _GateWithoutReplay


class _GateWithOldAnswers(ReadGate[str]):
    def note_answer(self, lsn: int) -> list[str]:
        self.abandon_question()
        self.ask(0.0)
        return super().note_answer(lsn)


class _OldAnswer(Readers):
    """An answer also counts for the bytes that came after its question."""

    gate_class = _GateWithOldAnswers


class _NoBarrier(Readers):
    """The primary answers with the end of its WAL, and commits nothing."""

    def _with_barrier(self, state: State) -> State:
        return replace(state, barrier=state.wal)


class _NoMajority(Readers):
    """The primary answers before the standbys have acknowledged its barrier."""

    def _may_answer(self, state: State, barrier: int) -> bool:
        del barrier
        return state.cut is None


class _NoCut(Readers):
    """The primary also answers during a cut."""

    def _may_answer(self, state: State, barrier: int) -> bool:
        return barrier <= state.with_majority


class _NoFence(Readers):
    """The fence leaves the readers to the port."""

    def _finds_backend(self, reader: Reader) -> bool:
        del reader
        return False


class _EarlyFence(Readers):
    """The fence ends the readers before the receiver."""

    def _may_end_readers(self, state: State, _standby: Standby) -> bool:
        return state.may_fail_over


_BUGS: Final[dict[str, type[Readers]]] = {
    "": Readers,
    "no-replay": _NoReplay,
    "old-answer": _OldAnswer,
    "no-barrier": _NoBarrier,
    "no-majority": _NoMajority,
    "no-cut": _NoCut,
    "no-fence": _NoFence,
    "early-fence": _EarlyFence,
}


@explorable("postgresql-readers", "a reader on a standby during a failover", states=59_589, proposal_count=1)
def readers(options: ExploreOptions) -> Explorable:
    """Return a serving cluster with one reader."""
    if options.bug not in _BUGS:
        raise UsageError(f"--bug must be one of {', '.join(filter(None, _BUGS))}, got {options.bug!r}")
    promises = [_kept(promise) for promise in (_STALE, _REMOVED, _CUT, _WRITES)]
    goal = x.sometimes("a statement is answered", lambda state: state.reader.run_count == _REQUEST_COUNT)
    return Explorable(_BUGS[options.bug](options), (*promises, goal))


def _kept(promise: str) -> x.Property:
    return x.always(promise, lambda state: state.broken != promise)
