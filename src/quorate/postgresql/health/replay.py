"""Judges the standby of this node by its progress and not by time, so that a long recovery is never interrupted."""

import math
from enum import Enum, auto

from quorate.postgresql.health import limits
from quorate.postgresql.health.facts import Replayed, Segment, StandbyFailed


class Condition(Enum):
    """The states of a standby. In the last two, the election restarts it."""

    WAITING = auto()
    STREAMING = auto()
    # It has not moved for a while, although its primary works. The primary may have removed the WAL that it needs.
    STALLED = auto()
    # It is frozen, or needs the larger limits of a new primary, or has not streamed for no known reason. Or its WAL was
    # deleted, which the fence after the stop will find.
    STUCK = auto()
    # It runs, but refuses every login or statement.
    BROKEN = auto()


class Replay:
    """One epoch of a standby."""

    def __init__(self, now_s: float) -> None:
        self.condition = Condition.WAITING
        # The last answer; None if the last look has failed.
        self.last: Replayed | None = None
        self._answered_s = self._moved_s = now_s
        # The first of the errors in a row. Slow chores may have delayed the looks before it.
        self._refused_s = math.inf
        self._lsn = 0

    @property
    def has_failed(self) -> bool:
        """Whether only a restart helps."""
        return self.condition in (Condition.STUCK, Condition.BROKEN)

    def note(self, now_s: float, look: Replayed | StandbyFailed, *, is_primary_up: bool) -> None:
        """Handle the result of a look."""
        if isinstance(look, StandbyFailed):
            self.last, self.condition = None, self._after_failure(now_s, look.error, is_primary_up=is_primary_up)
            return
        has_moved = look.lsn != self._lsn
        if has_moved or not is_primary_up:
            self._moved_s = now_s
        self.last, self._lsn, self._answered_s, self._refused_s = look, look.lsn, now_s, math.inf
        self.condition = _condition(look, has_moved=has_moved, still_s=now_s - self._moved_s)

    def _after_failure(self, now_s: float, error: str, *, is_primary_up: bool) -> Condition:
        if not error:
            return Condition.STUCK if now_s - self._answered_s > limits.STANDBY_STUCK_S else Condition.WAITING
        # A single error may be a cancel, or a lock table that a report has filled for a moment.
        self._refused_s = min(self._refused_s, now_s)
        is_lasting = now_s - self._refused_s > limits.STANDBY_IDLE_S
        return Condition.BROKEN if is_lasting and is_primary_up else Condition.WAITING


def _condition(look: Replayed, *, has_moved: bool, still_s: float) -> Condition:
    is_stalled = still_s > limits.STANDBY_IDLE_S
    # Without its file, the server would go on acknowledging commits that this copy cannot vote with.
    if look.is_paused or look.segment is Segment.MISSING or (look.segment is Segment.BLANK and is_stalled):
        return Condition.STUCK
    if has_moved and look.is_streaming:
        return Condition.STREAMING
    # The sync of all files after a crash, and some single records, take long without moving the position.
    if look.lsn and not look.is_streaming and min(still_s, look.idle_s) > limits.STANDBY_STUCK_S:
        return Condition.STUCK
    return Condition.STALLED if is_stalled else Condition.WAITING
