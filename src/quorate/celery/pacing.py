"""When a feed makes its next step. Each step is a log entry, so the reasons for one wait briefly for each other.

A task that runs at most once waits for the step with its start record. While short tasks follow each other, these steps
come every few milliseconds. The feed is then *busy*, and its endings and free places wait for the next of them.
All times are those of the event loop.
"""

import math
from typing import Final, NamedTuple

# An ending waits this long for a step that also takes jobs.
_REPORT_WAIT_S: Final = 0.005
# A call of the queue waits this long for a place, and is then declined.
_DECLINE_WAIT_S: Final = 0.05
# A feed is busy for this time after a step with a start, if it has more tasks to start.
_BUSY_S: Final = 0.03
# After a step with several starts, endings wait this long. A producer offers its next tasks within that time.
_BURST_S: Final = 0.1
# A start waits this long for that of another process of the pool.
_PAIR_WAIT_S: Final = 0.008
# After several waits in vain, the following starts do not wait. Their number doubles each time, up to this one.
_SKIP_COUNT_MAX: Final = 64


class Demand(NamedTuple):
    """What a feed has for its next step."""

    granted_count: int
    start_count: int
    # Of its prefetched tasks that have not asked for their start.
    unstarted_count: int
    pool_size: int


class StepPace:
    """The times of the reasons that have come since the last step began. It does no I/O."""

    def __init__(self) -> None:
        self._ended_at = math.inf
        self._called_at = math.inf
        self._start_due_at = math.inf
        self._is_pairing = False
        self._busy_until = -math.inf
        self._burst_until = -math.inf
        self._skip_count = 0
        self._next_skip_count = 1

    def on_ending(self, now: float) -> None:
        """Handle an ending that the queue has to learn."""
        self._ended_at = min(self._ended_at, now)

    def on_call(self, now: float) -> None:
        """Handle a call that the queue wants answered."""
        self._called_at = min(self._called_at, now)

    def on_start(self, now: float, demand: Demand) -> None:
        """Handle a task that asks for its start. The demand counts it."""
        if demand.start_count > 1:
            self._start_due_at = now
            self._next_skip_count = 1
        elif self._skip_count or demand.pool_size < 2 or not demand.unstarted_count:
            self._start_due_at = now
            self._skip_count = max(0, self._skip_count - 1)
        else:
            self._start_due_at = now + _PAIR_WAIT_S
            self._is_pairing = True

    def due_at(self, demand: Demand) -> float:
        """Return when to make the next step; infinite without a reason."""
        if demand.start_count:
            return self._start_due_at
        due_at = min(max(self._ended_at + _REPORT_WAIT_S, self._burst_until), self._called_at + _DECLINE_WAIT_S)
        if demand.granted_count:
            due_at = -math.inf
        return max(due_at, self._busy_until) if demand.unstarted_count else due_at

    def begin_step(self, demand: Demand) -> int:
        """Handle the beginning of a step, and return how many jobs it asks for.

        A step for starts takes jobs only when the window is half empty, so that their tickets are read together.
        """
        if self._is_pairing and demand.start_count == 1:
            self._skip_count = self._next_skip_count - 1
            self._next_skip_count = min(2 * self._next_skip_count, _SKIP_COUNT_MAX)
        self._is_pairing = False
        self._ended_at = self._called_at = self._start_due_at = math.inf
        if demand.start_count and demand.granted_count <= demand.unstarted_count:
            return 0
        return demand.granted_count

    def on_started(self, now: float, start_count: int) -> None:
        """Handle the reply to a step with starts."""
        self._busy_until = now + _BUSY_S
        if start_count > 1:
            self._burst_until = now + _BURST_S

    @property
    def is_called(self) -> bool:
        """Whether the queue has called since the last step began."""
        return self._called_at < math.inf

    def forget_call(self) -> None:
        """Handle a reply after which the queue expects no answer."""
        self._called_at = math.inf
