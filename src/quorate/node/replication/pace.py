"""Pace: how many writes of one connection may be in flight, so that a deep pipeline does not make other clients wait.

Measured on one node with a third of a core, under `redis-benchmark -c 8 -P 1000` with ZADD of random members: the SET
of another client takes 27 ms in the median with pacing, and 2 s without. The pipelines lose half of their rate there,
and a quarter in the load of docs/reference/benchmarks.md.

The log is a queue: a new write waits until all writes before it are applied. So while applying is slow, the rest of a
pipeline waits in its own connection instead. Time on the network and in syncs does not count, because more writes in
flight cost nothing there.
"""

from collections import Counter
from collections.abc import Hashable, Sequence
from typing import Final

from quorate.kernel import milliseconds

WORK_TIME: Final = milliseconds(8)
"""How long a committed batch should take until it is applied; or half of a fast replication, if that is more."""
DEPTH_MIN: Final = 4
UNLIMITED: Final = 1 << 30
_WINDOW_TIME: Final = milliseconds(50)
# A checkpoint can make writes several times as expensive. So the depth grows slowly, unless it would fit even then.
_GROWTH, _SURGE = 1.02, 4
_QUIET_LOOK_COUNT, _WARY_LOOK_COUNT = 5, 15


class Pace:
    """The depth for all connections of a node. It follows the batches with pipelines, in windows of time."""

    def __init__(self) -> None:
        self.depth = UNLIMITED
        self._depth: float = UNLIMITED
        self._quiet_count = self._wary_count = 0
        self._begin_window()

    def _begin_window(self) -> None:
        # The sum of the waits has one term for each command.
        self._span_ns = self._count = self._waited_ns = self._used_depth = 0
        self._replication_ns = UNLIMITED

    def note(self, callers: Sequence[Hashable], replication_ns: int, work_ns: int) -> None:
        """Count a batch that was applied, given the caller of each command."""
        if len(callers) < DEPTH_MIN or len(set(callers)) > len(callers) + 1 - DEPTH_MIN:
            return
        self._quiet_count = 0
        self._span_ns += replication_ns + work_ns
        self._count += len(callers)
        self._waited_ns += len(callers) * work_ns
        self._used_depth = max(self._used_depth, *Counter(callers).values())
        self._replication_ns = min(self._replication_ns, replication_ns)
        if self._span_ns >= _WINDOW_TIME:
            allowed_ns = self._count * max(WORK_TIME, self._replication_ns // 2)
            fitting = self._used_depth * allowed_ns / (self._waited_ns or 1)
            grown = max(_GROWTH * self._depth, 0 if self._wary_count else fitting / _SURGE)
            self._depth = max(DEPTH_MIN, min(fitting, grown, UNLIMITED))
            self.depth = int(self._depth)
            self._begin_window()

    def note_held(self) -> None:
        """Handle that writes have waited for a checkpoint. They will wait for the next one too, however cheap now."""
        self._wary_count = _WARY_LOOK_COUNT

    def look(self) -> None:
        """Lift the limit after a second without pipelines; called every 200 ms."""
        self._quiet_count += 1
        self._wary_count = max(0, self._wary_count - 1)
        if self._quiet_count == _QUIET_LOOK_COUNT:
            self._depth = self.depth = UNLIMITED
            self._begin_window()
