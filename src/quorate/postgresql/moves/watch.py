"""What the cluster's primary does for its moves, which last for days while no command runs.

It gives up a stream for which the source keeps too much WAL, settles a switch whose command has died, and reports a
migration. It also copies the sequences and notes how far the follower is, which a side needs if it is opened alone.

It connects through the node's own port, like a command. So it acts only on what a majority has.
"""

import contextlib
import logging
import time
from dataclasses import dataclass, field
from typing import Final

from quorate.kernel.errors import QuorateError, Refused
from quorate.postgresql.health import limits
from quorate.postgresql.moves import derived, health
from quorate.postgresql.moves.cluster import Cluster
from quorate.postgresql.moves.move import Move, is_same_move, open_source
from quorate.postgresql.moves.pacing import Looks, Marks, Pace, Stall, StreamState
from quorate.postgresql.moves.record import Phase, Step
from quorate.postgresql.moves.side import Side
from quorate.postgresql.moves.stream import CURRENT_S, INWARD
from quorate.postgresql.session import Login, Session, SqlFailed

log = logging.getLogger("quorate.postgresql")

_SEQUENCES_S: Final = 30.0
_LAG_S_MAX: Final = 60.0
_LOCK_S: Final = 0.01
_LOOK_S_MAX: Final = 60.0
# A connection that has failed for this time is a problem.
_GRACE_S: Final = 20.0
_TRANSACTION_COUNT: Final = "SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint"
_MOVES: Final = f"""SELECT datname FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
WHERE subname ^@ '{INWARD}' ORDER BY 1"""


@dataclass
class _Memory:
    """What the watch keeps of one move."""

    stamps: object = None
    of_schema: list[str] = field(default_factory=list)
    sequences_at_s: float = -_SEQUENCES_S
    looks: Looks = field(default_factory=Looks)
    # Whether the commits of its stream waited at the last look.
    is_waiting: bool = False
    stall: Stall = field(default_factory=Stall)
    # Those of the writer with this turn.
    pace: Pace = field(default_factory=Pace)
    marks: Marks = field(default_factory=Marks)
    turn: int = 0
    # When both sides last answered as parts of this move.
    worked_at_s: float = field(default_factory=time.monotonic)
    problems: list[str] = field(default_factory=list)
    note: str = ""


class MoveWatch:
    """What a supervisor remembers of the moves. `login` is its own at its server."""

    def __init__(self, login: Login) -> None:
        self._login = login
        self._epoch = 0
        self._memories: dict[str, _Memory] = {}

    def look(self, cluster: Cluster, epoch: int, *, is_space_tight: bool) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Tend all moves through the node's own port. Return their problems and their notes."""
        if epoch != self._epoch:
            self._epoch, self._memories = epoch, {}
        try:
            self._look_at_all(cluster, is_space_tight=is_space_tight)
        except SqlFailed:  # the server is stopping, so the last findings stay
            pass
        except Exception:
            log.exception("the watch of moves has failed")  # it must go on guarding the sources
        memories = self._memories.items()
        problems = tuple(f"the move of {name}: {text}" for name, memory in memories for text in memory.problems)
        return problems, tuple(memory.note for _name, memory in memories if memory.note)

    def _look_at_all(self, cluster: Cluster, *, is_space_tight: bool) -> None:
        with Session(self._login, limits.STATEMENT_S) as session:
            self._memories = {name: self._memories.get(name) or _Memory() for (name,) in session.rows(_MOVES)}
            transaction_count, counted_s = int(session.value(_TRANSACTION_COUNT)), time.monotonic()
        for database, memory in self._memories.items():
            if not memory.looks.is_due(counted_s, transaction_count, is_waiting=memory.is_waiting):
                continue
            former, began_s = memory.problems, time.monotonic()
            try:
                memory.problems = _look(cluster, database, memory, is_space_tight=is_space_tight)
            except QuorateError as cause:
                if time.monotonic() - memory.worked_at_s > _GRACE_S:
                    memory.problems = [f"it cannot be watched: {cause}"]
            finally:
                memory.looks.rest(time.monotonic(), time.monotonic() - began_s)
            if len(memory.problems) > len(former):
                log.warning("the move of %s: %s", database, "; ".join(memory.problems))


def _look(cluster: Cluster, database: str, memory: _Memory, *, is_space_tight: bool) -> list[str]:
    """Return the problems of one move. What guards the writes and the source comes first, because the rest may fail."""
    with contextlib.ExitStack() as stack:
        side = stack.enter_context(contextlib.closing(cluster.side(database)))
        if not side.has_record:
            return []
        if side.record.phase is Phase.PAUSED:  # also if the source does not answer
            _maybe_undo_pause(side)
        if (source := open_source(cluster, side)) is None:
            return []
        stack.callback(source.close)
        if not is_same_move(side, source):
            return _of_remains(database, memory)
        move = Move(side, source, lambda text: log.warning("the move of %s: %s", database, text))
        if Phase.WRITES not in (side.record.phase, source.record.phase) or source.record.phase is Phase.ALONE:
            _maybe_settle(move)
        inward = move.inward.guarded_state()
        if side.record.is_ending:
            return _of_remains(database, memory)
        memory.worked_at_s = time.monotonic()
        try:
            move.require_running()
        except Refused as cause:
            return [str(cause)]
        state = inward if move.stream is move.inward else move.stream.state()
        memory.is_waiting = state.is_synchronous
        is_stuck = move.is_wanted(move.stream) and memory.stall.is_stuck(state, time.monotonic())
        # Each attempt of a copy that fails leaves its rows on the disk, and no stream heeds a read-only mode.
        is_filling = is_space_tight or (is_stuck and state.is_copying)
        if is_filling and move.stream is move.inward and state.is_enabled:
            move.inward.disable()
            memory.stall = Stall()
        move.stream.pace_without_locks(state)
        problems = _problems_of(move, memory, state, is_stuck=is_stuck)
        with contextlib.suppress(Refused):  # a command has the lock
            if (lag_s := _maintain(move, memory, is_stuck=is_stuck)) > _LAG_S_MAX and not problems:
                problems.append(health.of_lag(move, lag_s))
            if move.stream is move.inward and not (state.has_begun or state.is_lost):
                problems.append(health.of_stop(move, state))
        return problems


def _of_remains(database: str, memory: _Memory) -> list[str]:
    if time.monotonic() - memory.worked_at_s < _GRACE_S:
        return []
    return [f"only a part of it exists; if no command is running, run `quorate postgresql move finish {database}`"]


def _maybe_undo_pause(side: Side) -> None:
    with contextlib.suppress(Refused):
        side.lock(_LOCK_S)
        if side.record.phase is Phase.PAUSED:
            side.enter(Step(Phase.WRITES, side.record.turn))


def _maybe_settle(move: Move) -> None:
    with contextlib.suppress(Refused):
        move.lock(_LOCK_S)
        move.require_running()
        move.hand_over_clients()


def _problems_of(move: Move, memory: _Memory, state: StreamState, *, is_stuck: bool) -> list[str]:
    memory.note = (
        f"{move.name} is in a move, and {move.writer.title} takes its writes; see `quorate postgresql move status`"
    )
    if (stamps := (move.stamps(), move.plan, move.writer.title)) != memory.stamps:
        memory.of_schema, memory.stamps = list(health.of_schema(move)), stamps
    problems = [*memory.of_schema, *health.of_streams(move, state, move.idle_stream.state())]
    if move.is_wanted(move.stream) and state.has_begun and not state.is_lost and (is_stuck or not state.is_enabled):
        problems.append(health.of_stop(move, state))
    return problems


def _maintain(move: Move, memory: _Memory, *, is_stuck: bool) -> float:
    """Return how far a follower with a complete copy is behind at least."""
    move.lock(_LOCK_S)
    move.require_running()
    if not (move.is_wanted(move.stream) and (state := move.stream.state()).is_enabled):
        return 0.0
    deadline = time.monotonic() + _LOOK_S_MAX
    with move.cluster.limited(deadline), move.source.limited(deadline):
        if memory.of_schema:  # a migration may have added tables
            move.follower.add_fences()
        if is_stuck:  # a clone of the follower may have taken the slot, and with it some changes
            move.change_plan(compared="")
        _look_at_lag(move, memory, state)
        if move.plan.is_copied and not memory.of_schema and time.monotonic() - memory.sequences_at_s > _SEQUENCES_S:
            memory.sequences_at_s = time.monotonic()
            derived.copy_sequences(move.writer, move.follower)
            move.rename_tickets()
    return memory.marks.lag_s(time.time()) if move.plan.is_copied else 0.0


def _look_at_lag(move: Move, memory: _Memory, state: StreamState) -> None:
    stream, began_at = move.stream, time.time()
    if memory.turn != move.writer.record.turn:
        memory.turn, memory.marks, memory.pace = move.writer.record.turn, Marks(), Pace()
    memory.marks.add(mark := stream.mark(), began_at)
    is_current = stream.has_passed(mark, CURRENT_S)
    should_wait = memory.pace.should_wait(
        time.monotonic(),
        move.writer.link.value(_TRANSACTION_COUNT),
        is_waiting=state.is_synchronous,
        is_current=is_current,
    )
    if state.is_connected and should_wait != state.is_synchronous:
        stream.set_synchronous(is_synchronous=should_wait)
        memory.is_waiting = should_wait
    followed_at = memory.marks.followed_until(lambda mark: stream.has_passed(mark, 0))
    if followed_at is not None and not memory.of_schema:
        derived.note_followed(move.follower, followed_at)
