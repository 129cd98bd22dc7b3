"""The rule by which `quorate worker` chooses its number of processes. It depends only on its arguments.

A process is started as soon as the backlog needs it, and stopped only when it has not been needed for the whole idle
time. So a load that comes and goes within that time changes nothing.

The backlog is read every second, and the processes at most double at once. Jobs that a limit holds back need only one
free place. Delays, retries, timers and schedules start a process 5 s early.
"""

import math
from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.services import backlog

LEAD_S: Final = 5.0
"""A process is started this long before delayed work is due, so that it is ready in time."""


class Scaling(NamedTuple):
    """The bounds on the number of processes, and the idle time."""

    count_min: int
    count_max: int
    idle_s: float

    def next(
        self,
        needed_at: tuple[float, ...],
        backlogs: Sequence[backlog.Backlog] | None,
        *,
        ready_count: int,
        now_s: float,
    ) -> tuple[float, ...]:
        """Return, for each process that should run, when it was last needed.

        Args:
            needed_at: The last result.
            backlogs: None if they could not be read. Then no process stops, and one runs, so that no work is missed.
            ready_count: The processes that have finished their start.
            now_s: The time of a monotonic clock.
        """
        count = len(needed_at)
        if backlogs is None:
            wanted = max(count, 1)
        else:
            # Every process runs all sources, so the largest need counts, not the sum.
            wanted = max((math.ceil(one.work_count / one.count_per_process) for one in backlogs), default=0)
            # The last process does not stop for a pause that is shorter than the idle time.
            horizon_s = LEAD_S + (self.idle_s if count and now_s - needed_at[0] >= self.idle_s else 0)
            wanted = max(wanted, any(one.due_in_s <= horizon_s for one in backlogs))
        # At most doubling, and only after the last ones have started: they may finish the backlog.
        wanted = max(self.count_min, min(wanted, self.count_max, max(1, count, 2 * ready_count)))
        return (now_s,) * wanted + tuple(at_s for at_s in needed_at[wanted:] if now_s - at_s < self.idle_s)
