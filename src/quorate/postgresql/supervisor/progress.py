"""Tells slow work of the server from a hang, so that no deadline has to guess the size of the data or the disk's speed.

A checkpoint and a recovery show no progress through SQL, and a server that starts or stops accepts no session. So this
asks the kernel. A process works if it uses the processor, or if it waits for the disk and has been woken since the last
look. A process on a disk that hangs is never woken.
"""

from collections.abc import Callable
from typing import Final

from quorate.base.system.operating_system import disk_wait_count, processor_s
from quorate.postgresql.health import limits
from quorate.postgresql.supervisor.clock import AwakeClock

# A process that only retries uses less than this share of a processor, within each such time.
_POLLING_SHARE: Final = 0.02


class Progress:
    """Watches some processes from its creation on.

    Args:
        find: returns their ids.
        on_advance: is called whenever they have worked.
        polls: whether they use some processor time also while they are idle, as a recovery does.
    """

    def __init__(
        self, find: Callable[[], list[int]], clock: AwakeClock, on_advance: Callable[[], None], *, polls: bool
    ) -> None:
        self._find, self._clock, self._on_advance = find, clock, on_advance
        self._work_s_min = _POLLING_SHARE * limits.WORK_WINDOW_S if polls else 0.0
        self._looked_s = self._advanced_s = clock.now_s
        # For each process: the beginning of its window, and its processor time then.
        self._windows: dict[int, tuple[float, float]] = {}
        self._wait_counts: dict[int, int] = {}

    def idle_s(self) -> float:
        """Return the time since they last worked. It may be called often."""
        if self._clock.since(self._looked_s) > limits.ASK_S:
            self.has_advanced()
        return self._clock.since(self._advanced_s)

    def has_advanced(self) -> bool:
        """Look now, and return whether they have worked since the last look."""
        self._looked_s = self._clock.now_s
        working = [pid for pid in self._find() if self._has_worked(pid)]
        if working:
            self._advanced_s = self._clock.now_s
            self._on_advance()
        return bool(working)

    def _has_worked(self, pid: int) -> bool:
        used_s = processor_s(pid)
        began_s, former_s = self._windows.setdefault(pid, (self._clock.now_s, 0.0))
        has_computed = used_s - former_s > self._work_s_min
        if has_computed or self._clock.since(began_s) > limits.WORK_WINDOW_S:
            self._windows[pid] = (self._clock.now_s, used_s)
        if has_computed:
            return True
        if (count := disk_wait_count(pid)) is None or count == self._wait_counts.get(pid):
            return False
        self._wait_counts[pid] = count
        return True
