"""What a restore may take from its machine: room, memory, cores and bandwidth."""

import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from quorate.base.system.operating_system import available_memory_bytes, core_count
from quorate.kernel.errors import UsageError
from quorate.postgresql.health.room import margin_bytes, reserve_bytes

# A gentle restore runs freely for a moment, to learn what the link, disk and cores allow. Then it takes a third.
_PROBE_S: Final = 3.0
_CYCLE_S: Final = 90.0
_SLOWDOWN: Final = 3
_GENTLE_SHARE: Final = 4


class NoRoom(UsageError):
    """A temporary copy does not fit on its disk."""

    def __init__(self, directory: Path, needed_bytes: int, room_bytes: int) -> None:
        super().__init__(
            f"a copy needs about {size_text(needed_bytes)}, but the disk of {directory} can spare only "
            f"{size_text(max(0, room_bytes))}"
        )
        self.needed_bytes, self.room_bytes = needed_bytes, room_bytes


def size_text(size_bytes: int) -> str:
    """Return a size for a message."""
    return f"{size_bytes / 1e9:,.1f} GB" if size_bytes >= 10**9 else f"{size_bytes / 1e6:,.0f} MB"


def room_bytes(directory: Path, free_bytes_min: int, *, margin_count: float = 1) -> int:
    """Return what may be written to a disk while a node there stays some margins away from its first measure."""
    disk = shutil.disk_usage(directory)
    return disk.free - reserve_bytes(disk.total, free_bytes_min) - round(margin_count * margin_bytes(disk.total))


class Allowance:
    """The limits of one restore, which also measures its duration. Only one thread may use it.

    Args:
        is_gentle: Whether production runs on this machine.
        clock: Returns seconds.
        sleep: Waits for some.
    """

    def __init__(
        self,
        *,
        is_gentle: bool = False,
        clock: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        share = _GENTLE_SHARE if is_gentle else 1
        self.memory_bytes = available_memory_bytes() // 2 // share
        self.core_count = max(1, core_count() // share)
        self._is_gentle, self._clock, self._sleep = is_gentle, clock, sleep
        self._check_room: Callable[[], None] = lambda: None
        self._began_s, self._uncounted_s = clock(), 0.0
        # The present cycle: when it began, the bytes of its probe, the rate of the probe, and when more may be taken.
        self._cycle_s: float | None = None
        self._probe_bytes, self._bytes_per_s, self._due_s = 0, 0.0, 0.0

    @contextmanager
    def within_room(self, directory: Path, needed_bytes: int, free_bytes_min: int | None) -> Iterator[None]:
        """Raise NoRoom unless a copy seems to fit. During the block, `take` raises it if that was wrong.

        `free_bytes_min` is that of a node on this disk. If no node is known to be there, half of the free space may
        always be used, so that a small copy also works on a disk that is nearly full.
        """
        free_bytes, first_bytes = shutil.disk_usage(directory).free, room_bytes(directory, free_bytes_min or 0)
        if free_bytes_min is None:
            first_bytes = max(first_bytes, free_bytes // 2)
        if first_bytes < needed_bytes:
            raise NoRoom(directory, needed_bytes, first_bytes)

        def check() -> None:
            if shutil.disk_usage(directory).free < free_bytes - first_bytes:
                raise NoRoom(directory, max(needed_bytes, first_bytes * 5 // 4), first_bytes)

        self._check_room = check
        try:
            yield
        finally:
            self._check_room = lambda: None

    def take(self, size_bytes: int) -> None:
        """Note that some data has arrived. A gentle restore then waits for its share."""
        self._check_room()
        if not self._is_gentle:
            return
        now_s = self._clock()
        if self._cycle_s is None or now_s - self._cycle_s > _CYCLE_S:
            self._cycle_s, self._probe_bytes, self._bytes_per_s = now_s, 0, 0.0
        elif not self._bytes_per_s:
            self._probe_bytes += size_bytes
            if now_s - self._cycle_s >= _PROBE_S:
                self._bytes_per_s, self._due_s = self._probe_bytes / (now_s - self._cycle_s), now_s
        else:
            free_s = size_bytes / self._bytes_per_s
            rest_s = max(0, self._due_s + _SLOWDOWN * free_s - now_s)
            self._sleep(rest_s)
            self._due_s = self._clock()
            self._uncounted_s += min(rest_s, (_SLOWDOWN - 1) * free_s)

    def begin_step(self) -> None:
        """Forget the rate, because the next data needs other work."""
        self._cycle_s = None

    @contextmanager
    def uncounted(self) -> Iterator[None]:
        """Leave a block out of the duration."""
        began_s = self._clock()
        yield
        self._uncounted_s += self._clock() - began_s

    def duration_s(self) -> float:
        """Return how long the restore would have taken until now without waiting for its share."""
        return self._clock() - self._began_s - self._uncounted_s
