"""What an archiver needs to decide when it works: the time of the cluster, and whether the cluster is idle."""

from contextlib import suppress
from typing import Final

from msgspec.msgpack import decode

from quorate.base.env import Clock
from quorate.kernel import Instant, Malformed, seconds
from quorate.node.backups.range_backup import Row
from quorate.node.replication import STAMP
from quorate.node.server import SYSTEM_DB, exports
from quorate.node.store import BATCHES
from quorate.protocols.ordering import Entry

CLOCK_ERROR_US_MAX: Final = 60_000_000
# The alert on the age of the archived log waits for 15 minutes.
QUIET_S_MAX: Final = 600


class Stopwatch:
    """Measures the time since an event, whatever the wall clock does."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._started_at: Instant | None = None

    def start(self) -> None:
        """Note that the event has happened."""
        self._started_at = self._clock.now()

    def forget(self) -> None:
        """Act as if it never had."""
        self._started_at = None

    def is_within(self, span_s: float) -> bool:
        """Return whether the event is that recent."""
        return self._started_at is not None and self._clock.now() - self._started_at < seconds(span_s)


class ClusterTime:
    """The clock that dates the backups, which may be on another machine."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._last_us = 0
        self._read_at = clock.now()
        # A restore to a time stops at the first later date in the log. So the times after a jump back need a backup.
        self.has_gone_back = False

    def note(self, time_us: int) -> None:
        """Take the next reading."""
        if time_us < self._last_us - CLOCK_ERROR_US_MAX:
            self.has_gone_back = True
        self._last_us = time_us
        self._read_at = self._clock.now()

    def now_s(self) -> float:
        """Return the seconds since 1970."""
        return self._last_us / 1e6 + (self._clock.now() - self._read_at) / 1e9


def quiet_s(cluster: exports.Description) -> float:
    """Return how long the archive of an idle cluster may rest. Its end must stay within the history of the ranges."""
    halves = [one.history_s / 2 for one in cluster.layout.keyspaces.values() if one.kind == "ranges"]
    return min([QUIET_S_MAX, *halves])


def is_own_report(row: bytes) -> bool:
    """Return whether an entry of a group has nothing but an archiver's report to the nodes."""
    entry = decode(decode(row, type=Row)[2] or b"", type=Entry)
    with suppress(Malformed):
        return all(
            command.db == SYSTEM_DB and command.args[:2] == [b"MSET", b"backup:backup_log"]
            for command in BATCHES.decode(entry.payload[STAMP.size :]).commands
        )
    return False
