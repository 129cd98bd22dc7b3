"""What is wrong with a move, for `move status` and for the primary's watch. Each problem has its remedy."""

from collections.abc import Iterator

from quorate.postgresql.imports.copy import listed
from quorate.postgresql.moves import derived
from quorate.postgresql.moves.move import Move
from quorate.postgresql.moves.obstacles import HAS_LARGE_OBJECTS
from quorate.postgresql.moves.pacing import StreamState
from quorate.postgresql.moves.stream import FAILOVER_VERSION


def way_back_text(move: Move, slot_risk: str) -> str:
    """Return whether the source follows after a switch, given why a failover could now lose the cluster's slot."""
    state, version = move.outward.state(), move.cluster.link.version
    if not move.plan.way_back:
        return "none"
    if not (state.is_enabled and state.has_slot):
        return "lost" if move.stream is move.outward else "not ready"
    if not state.is_connected:
        return "not ready, because the source is not connected to the cluster now"
    if version < FAILOVER_VERSION:
        return f"ready, but a failover or switchover of the cluster ends it, because that runs PostgreSQL {version}"
    return f"ready, but a failover now could end it: {slot_risk}" if slot_risk else "ready"


def of_schema(move: Move) -> Iterator[str]:
    """Yield what a migration has left to do. The result changes only with `Move.stamps`."""
    if not move.is_wanted(move.stream):
        return
    if differences := move.schema_differences():
        yield move.migration_text(differences)
    elif move.plan.is_copied and (tables := move.new_tables()):
        names = listed([str(table) for table in tables])
        yield f"the tables {names} are not part of the move yet; run `quorate postgresql move refresh {move.name}`"


def of_streams(move: Move, state: StreamState, idle: StreamState) -> Iterator[str]:
    """Yield what does not pass by itself, given the states of the writer's stream and of the follower's."""
    if move.is_wanted(move.stream) and state.is_lost:
        yield f"{move.stream.loss(state)}. {move.remedy_for_loss()}"
    if move.plan.way_back and move.plan.is_copied and not (idle.is_enabled and idle.has_slot):
        yield (
            f"{move.writer.title} could not follow after a switch, because that stream has ended; "
            f"`quorate postgresql move refresh {move.name}` begins it again"
        )
    if warning := move.inward.wal_warning(state if move.stream is move.inward else idle):
        yield warning
    if move.is_wanted(move.stream) and move.writer.link.value(HAS_LARGE_OBJECTS):
        yield f"{move.writer.title} has large objects, which no stream carries, so a switch is refused"


def of_lag(move: Move, lag_s: float) -> str:
    """Return the problem of a stream that runs, but is too slow."""
    return (
        f"{move.follower.title} is more than {lag_s:,.0f} s behind; it has all commits until "
        f"{derived.followed_until(move.follower)}. The usual causes are a large transaction, a lock there, a table "
        "with REPLICA IDENTITY FULL, or more writes than one stream can apply"
    )


def of_stop(move: Move, state: StreamState) -> str:
    """Return the problem of a writer's stream that is not running, but not lost either."""
    if not (state.has_begun or move.plan.is_copied):
        return "its copy has not begun; repeat `quorate postgresql import --live`, or abandon the move"
    text = f"{move.follower.title} is not following. {move.stream.trouble()}"
    if not state.is_enabled:
        command = f"move refresh {move.name}" if move.plan.is_copied else "import --live"
        text += f". It is disabled, as after errors or on a full disk; `quorate postgresql {command}` continues it"
    return text
