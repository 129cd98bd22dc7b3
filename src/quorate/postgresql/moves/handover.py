"""Passes the writes from one side to the other. `record.py` says why at most one side accepts them.

All slow work comes before the pause. The pause only waits for the open writers and the stream, copies the sequences
that have changed, and looks whether a migration has run. If that takes too long, the writer opens again.
"""

import contextlib
import time
from collections.abc import Mapping
from typing import Final

from quorate.kernel.errors import IndefiniteError, QuorateError, Refused
from quorate.postgresql.imports.copy import listed
from quorate.postgresql.moves import derived
from quorate.postgresql.moves.link import Link
from quorate.postgresql.moves.move import Move
from quorate.postgresql.moves.obstacles import HAS_LARGE_OBJECTS
from quorate.postgresql.moves.record import Phase, Step
from quorate.postgresql.moves.sessions import compare_sessions
from quorate.postgresql.moves.side import Relation, Side
from quorate.postgresql.moves.workers import holding_tasks

# How long a switch waits for running tasks, and for open transactions, before it stops any other.
_OLD_WRITERS_S: Final = 30.0
# The writer's link outlasts the pause, so that it can open that side again.
_REOPEN_S: Final = 5.0


def hand_over(move: Move, target: Side, *, pause_s_max: float, skips_comparison: bool = False) -> float | None:
    """Make a side the writer. Return the length of the pause; None if it was the writer already."""
    move.lock()
    move.require_running()
    if move.writer is target:
        move.hand_over_clients()
        return None
    stamps = _prepare(move, skips_comparison=skips_comparison)
    known = derived.copy_sequences(move.writer, target)
    with holding_tasks(move, patience_s=_OLD_WRITERS_S, pause_s_max=pause_s_max) as renew_hold:
        if pids := move.writer.wait_for_writers(time.monotonic() + _OLD_WRITERS_S):
            raise Refused(f"{_open_writers(move.writer, pids)}. Nothing was switched, and no write was stopped")
        move.stream.catch_up(move.report)
        renew_hold()
        return _switch(move, stamps, known, pause_s_max)


def _switch(
    move: Move, stamps: tuple[str, str], known: Mapping[Relation, derived.SequenceValue], pause_s_max: float
) -> float:
    writer, target, turn = move.writer, move.follower, move.writer.record.turn
    began_s = time.monotonic()
    deadline = began_s + pause_s_max
    try:
        with writer.limited(deadline + _REOPEN_S), target.limited(deadline):
            writer.enter(Step(Phase.PAUSED, turn))
            _finish_follower(move, stamps, known, deadline)
            writer.enter(Step(Phase.FOLLOWS, turn + 1))
    except BaseException as cause:
        outcome = _reopen(writer)
        if not isinstance(cause, QuorateError):
            raise
        if outcome is not Phase.WRITES:
            raise _interrupted(cause) from cause
        raise Refused(f"{cause}. Nothing was switched, and {writer.title} accepts writes again") from cause
    try:
        move.open(target, Step(Phase.WRITES, turn + 1))
    except QuorateError as cause:
        raise _interrupted(cause) from cause
    pause_s = time.monotonic() - began_s
    move.hand_over_clients()
    derived.note_followed(writer, time.time() - pause_s)
    return pause_s


def _prepare(move: Move, *, skips_comparison: bool) -> tuple[str, str]:
    """Return stamps of schemas that are equal, fenced and streamed."""
    if not move.plan.is_copied:
        raise Refused("the copy is not complete; repeat `quorate postgresql import --live`")
    move.require_stream()
    compare_sessions(move)
    move.extend()
    try:
        move.prepare_idle_stream()
        if move.is_wanted(move.idle_stream):  # it will get the same writes
            move.idle_stream.set_synchronous(is_synchronous=move.stream.state().is_synchronous)
    except QuorateError as cause:
        if move.writer is move.source:
            raise Refused(f"the way back does not work, so nothing was switched: {cause}") from cause
        move.report(f"note: the cluster may not be able to follow afterwards: {cause}")
    if not (skips_comparison or move.is_compared):
        move.compare()
    if view_count := derived.refresh_views(move.follower, like=move.writer):
        move.report(f"refreshed {view_count:,} materialized views in {move.follower.title}")
    stamps = move.stamps()
    move.require_same_schema()
    if not (skips_comparison or move.is_compared) or move.new_tables():
        raise Refused("a migration is running, so nothing was switched; repeat the command when it has ended")
    return stamps


def _finish_follower(
    move: Move, stamps: tuple[str, str], known: Mapping[Relation, derived.SequenceValue], deadline: float
) -> None:
    writer, follower = move.writer, move.follower
    if pids := writer.wait_for_writers(deadline):
        raise Refused(_open_writers(writer, pids))
    mark = move.stream.mark()
    derived.write_sequences(follower, derived.read_sequences(writer, list(known)), known)
    if move.stamps() != stamps:
        raise Refused("a definition has changed during the switch, as in a migration")
    if writer.link.value(HAS_LARGE_OBJECTS):
        raise Refused(f"{writer.title} now has large objects, which no stream carries")
    if not move.stream.has_passed(mark, deadline - time.monotonic()):
        raise Refused(f"{follower.title} has not caught up within the pause; --pause-limit allows a longer one")
    move.stream.make_durable()


def _open_writers(writer: Side, pids: list[int]) -> str:
    names = [f"that of the process {pid}" if pid else "a prepared one" for pid in pids]
    return f"transactions that have written to {writer.title} are still open: {listed(names)}"


def _reopen(writer: Side) -> Phase | None:
    """Undo a pause, which needs only the writer. Return its phase; None if it does not answer."""
    with contextlib.suppress(QuorateError), contextlib.ExitStack() as stack:
        if writer.link.is_open:
            writer.read_record()
        else:
            writer = stack.enter_context(contextlib.closing(Side(Link(writer.link.clients, writer.link.place))))
            writer.lock(_REOPEN_S)
        if writer.record.phase is Phase.PAUSED:
            writer.enter(Step(Phase.WRITES, writer.record.turn))
        return writer.record.phase
    return None


def _interrupted(cause: QuorateError) -> IndefiniteError:
    return IndefiniteError(
        f"{cause}. The switch was interrupted, and perhaps neither side accepts writes. The cluster opens one of them "
        "within seconds when it reaches both; repeat the command to be sure which"
    )
