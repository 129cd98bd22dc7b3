"""Log time, and how it follows the stamps of the leaders when their clocks are set.

Log time never decreases, so an expired key never returns. Stamps are calendar time, which may be set back. The two
differ by `offset_ms`: a correction changes only this offset, so every key keeps its remaining time to live. Commands
convert the absolute times that they take and return. A sweep then gives their old date back to the keys that were
written before the clock went wrong.

All of this depends only on the log, and applies from format 3.

A flag in the stamp causes a correction, so the first write after a start is already right. The sweep identifies keys by
their versions, so values keep their format. An idle leader writes a `TICK` at least every hour, so that a gap is not
mistaken for a step.

A downtime at least as long as an earlier step back is taken for the return of that clock, so keys expire late by up to
twice that step. While the calendar may be behind, 10,000 dates are remembered; further keys keep their remaining time.
The time of ranges is never set back, because clients and backups hold commit times.
"""

from typing import Final

import msgspec

PROVISIONAL: Final = 1 << 62
"""A flag in a stamp: the leader's clock has jumped ahead, and the stamp continues the time before that jump."""
SET_BACK: Final = 1 << 61
"""A flag in a stamp: the leader knows that the log is ahead of its clock. Without it, an old stamp is a late batch."""
STAMP_MS_MASK: Final = SET_BACK - 1
STEP_MS_MIN: Final = 2_000
"""Trusted clocks may differ by this much. After a smaller step back, log time waits."""

# An idle leader still writes entries, so that a gap between two stamps can be told from a step of the clock.
_IDLE_MS_MAX: Final = 3_600_000
_PROVISIONAL_IDLE_MS_MAX: Final = 250
# A step back can be undone for this many times its size.
_RETURN_FACTOR: Final = 1_000
_STEP_COUNT_MAX: Final = 16
_DATE_COUNT_MAX: Final = 10_000
TIME_MS_MAX: Final = (1 << 63) - 1


class Leap(msgspec.Struct, array_like=True):
    """A gap between two stamps: a pause, or a clock that was set ahead."""

    size_ms: int
    # The revision before it.
    revision: int


class Rewind(msgspec.Struct, array_like=True):
    """A step back. If the clock was wrong after it and not before, a step forward of the same size follows."""

    size_ms: int
    revision: int
    # The keys up to this revision have kept their date.
    swept_revision: int
    # The log time at which it is forgotten.
    until_ms: int


class Sweep(msgspec.Struct, array_like=True):
    """Moves the expiry of the keys that were last written up to a revision, or that expire at one of some dates."""

    shift_ms: int
    revision: int
    dates: dict[int, None] = {}
    # The next key to visit.
    db: int = 0
    key: bytes = b""


class LogTime(msgspec.Struct, array_like=True):
    """The relation between log time and the calendar. It is part of the checkpoint.

    Invariants: log time minus `offset_ms` is the highest stamp since the last step back; `leaps` get smaller towards
    the end.
    """

    offset_ms: int = 0
    # Time that has passed but is not part of log time, because a sweep took it from the keys.
    skipped_ms: int = 0
    # How far log time was ahead of the stamps when format 3 began; None until then.
    inherited_ms: int | None = None
    step_count: int = 0
    # The revision at which the stamps became provisional; None while they are not.
    provisional_since: int | None = None
    # The last step that ended provisional stamps: their revision, and `elapsed_ms` before and after it.
    confirmed: tuple[int, int, int] = (0, 0, 0)
    leaps: list[Leap] = []
    rewinds: list[Rewind] = []
    sweeps: list[Sweep] = []
    # Expiry times that clients gave as dates while the calendar may have been behind.
    dates: dict[int, None] = {}

    def to_date(self, time_ms: int) -> int:
        """Convert log time to ms since 1970."""
        return min(max(0, time_ms - self.offset_ms), TIME_MS_MAX)

    def to_elapsed(self, time_ms: int) -> int:
        """Convert log time to the time of queues, which have followed the stamps until format 3."""
        return time_ms + self.skipped_ms - (self.inherited_ms or 0)

    def to_expiry(self, date_ms: int, now_ms: int) -> int:
        """Convert an expiry in ms since 1970 to log time, above 0. For writes only."""
        time_ms = max(1, date_ms + self.offset_ms)
        is_unsure = self.provisional_since is not None or (
            self.rewinds and time_ms - now_ms > self.rewinds[-1].size_ms // 2
        )
        if is_unsure and len(self.dates) < _DATE_COUNT_MAX:
            self.dates[time_ms] = None
        return time_ms

    def advance(self, stamp: int, time_ms: int, revision: int) -> int:
        """Return log time after an entry with a stamp, given log time and revision before it."""
        gap_ms = (stamp & STAMP_MS_MASK) + self.offset_ms - time_ms
        if self.inherited_ms is None:
            self.inherited_ms = max(0, -gap_ms)
        if gap_ms < -STEP_MS_MIN and stamp & SET_BACK:
            self._rewind(-gap_ms, time_ms, revision)
        elif gap_ms > STEP_MS_MIN:
            gap_ms = self._leap(gap_ms, time_ms, revision, is_provisional=stamp >= PROVISIONAL)
        if stamp < PROVISIONAL:
            self.provisional_since = None
        elif self.provisional_since is None:
            self.provisional_since = revision
        if self.rewinds and self.rewinds[-1].until_ms < time_ms:
            self.rewinds.pop()
        if self.dates and not self.rewinds and self.provisional_since is None:
            self.dates = {}
        return time_ms + gap_ms if gap_ms > 0 else time_ms

    def _rewind(self, size_ms: int, time_ms: int, revision: int) -> None:
        """Set the calendar back. The keys from before the leap that this step corrects keep their date."""
        causes = [leap for leap in self.leaps if _covers(leap.size_ms, size_ms)]
        swept_revision = causes[-1].revision if causes else 0
        self._step(-size_ms, swept_revision, {})
        self.rewinds.append(Rewind(size_ms, revision, swept_revision, time_ms + _RETURN_FACTOR * size_ms))
        del self.rewinds[:-_STEP_COUNT_MAX]

    def _leap(self, gap_ms: int, time_ms: int, revision: int, *, is_provisional: bool) -> int:
        """Handle a gap between two stamps; return the part of it by which log time advances."""
        # The keys up to this revision have lived through the gap; None: all keys.
        older = None if is_provisional else self.provisional_since
        while self.rewinds and _covers(gap_ms, self.rewinds[-1].size_ms):
            rewind = self.rewinds.pop()
            size_ms = min(gap_ms, rewind.size_ms)
            self._step(size_ms, rewind.swept_revision, self.dates)
            gap_ms -= size_ms
            if gap_ms < size_ms:  # the rest is the pause before the step back, which made that step look smaller
                older = rewind.revision
        if gap_ms <= STEP_MS_MIN:
            return gap_ms
        self.leaps = [leap for leap in self.leaps if leap.size_ms > gap_ms][: _STEP_COUNT_MAX - 1]
        self.leaps.append(Leap(gap_ms, revision if older is None else older))
        if older is None:
            return gap_ms
        self._step(gap_ms, older, self.dates)
        if self.provisional_since is not None:
            before_ms = self.to_elapsed(time_ms)
            self.confirmed = (self.provisional_since, before_ms, before_ms + gap_ms)
        self.skipped_ms += gap_ms
        return 0

    def _step(self, size_ms: int, revision: int, dates: dict[int, None]) -> None:
        """Move the calendar against log time. The keys up to a revision, and those with some dates, move with it."""
        self.offset_ms -= size_ms
        self.step_count += 1
        if revision or dates:
            self.sweeps.append(Sweep(-size_ms, revision, dict(dates)))

    def needs_entry(self, stamp: int, time_ms: int) -> bool:
        """Return whether a leader should write an entry with a stamp although it has no commands."""
        gap_ms = (stamp & STAMP_MS_MASK) + self.offset_ms - time_ms
        if stamp & SET_BACK or (stamp >= PROVISIONAL) != (self.provisional_since is not None):
            return True
        if stamp >= PROVISIONAL:
            return gap_ms > _PROVISIONAL_IDLE_MS_MAX
        return time_ms > 0 and (gap_ms > _IDLE_MS_MAX or any(2 * gap_ms > one.size_ms for one in self.rewinds[-1:]))


def _covers(gap_ms: int, step_ms: int) -> bool:
    """Return whether a gap is large enough to be the reverse of a step; a wrong clock also drifts."""
    return 10 * gap_ms >= 9 * step_ms
