"""Decides whether a clone fits on its disk, so that one that does not is not fetched again and again."""

from typing import Final

from quorate.kernel.errors import Refused
from quorate.postgresql.health import limits
from quorate.postgresql.health.room import margin_bytes

# The WAL of an attempt depends on the load, so a later one may fit. It waits this many times as long as the last took.
_PAUSE_FACTOR: Final = 5


def floor_bytes(disk_bytes: int, reserve_bytes: int) -> int:
    """Return the free space below which a disk counts as full, given the reserve of the level ENOUGH."""
    return reserve_bytes - 2 * margin_bytes(disk_bytes)


class CloneRoom:
    """Remembers the last clone that has filled the disk. A room is what a clone could get above the floor."""

    def __init__(self) -> None:
        self._filled_bytes, self._retry_s = 0, 0.0

    def require(self, *, size_bytes: int, room_bytes: int, now_s: float) -> None:
        """Raise Refused unless a clone of databases with this size may fit."""
        room = f"this disk has room for {max(0, room_bytes) >> 20:,} MiB"
        if room_bytes < size_bytes:
            raise Refused(f"a clone needs {size_bytes >> 20:,} MiB, but {room}")
        # Other files change the room a little all the time.
        if now_s < self._retry_s and room_bytes < self._filled_bytes * 1.05:
            raise Refused(
                f"a clone of {size_bytes >> 20:,} MiB and the WAL that was written meanwhile did not fit: {room}. "
                "The next attempt begins after a pause, or as soon as there is more room"
            )

    def note_full_disk(self, *, filled_bytes: int, took_s: float, now_s: float) -> None:
        """Handle an attempt that has failed on a full disk, after it had written this much."""
        self._filled_bytes, self._retry_s = filled_bytes, now_s + max(limits.CLONE_PAUSE_S_MIN, _PAUSE_FACTOR * took_s)
