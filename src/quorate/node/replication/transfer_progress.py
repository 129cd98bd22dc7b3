"""The progress of snapshot transfers, for metrics and the program's log."""

import logging
from dataclasses import dataclass
from typing import Final

from quorate.base.env import Clock
from quorate.kernel import SECOND, seconds

log = logging.getLogger("quorate.snapshots")

_REPORT_INTERVAL: Final = seconds(5)


@dataclass(slots=True)
class TransferCounts:
    """The transfers of one group, or of all ranges of a keyspace, since the start of the node."""

    sent_count: int = 0
    received_count: int = 0
    resumed_count: int = 0
    sent_bytes: int = 0
    received_bytes: int = 0

    def counters(self, *, sending_count: int, receiving_count: int) -> dict[str, int]:
        """Return metrics by name, given the numbers of transfers in progress."""
        return {
            "snapshots_sent": self.sent_count,
            "snapshots_received": self.received_count,
            "snapshots_resumed": self.resumed_count,
            "snapshots_sending": sending_count,
            "snapshots_receiving": receiving_count,
            "snapshot_sent_bytes": self.sent_bytes,
            "snapshot_received_bytes": self.received_bytes,
        }


class TransferProgress:
    """Logs the progress of one transfer every few seconds; a short transfer logs nothing."""

    def __init__(self, clock: Clock, what: str) -> None:
        self._clock = clock
        self._what = what
        self._began_at = self._reported_at = clock.now()
        self._size_bytes = 0

    def add(self, size_bytes: int) -> None:
        """Count transferred bytes."""
        self._size_bytes += size_bytes
        if (now := self._clock.now()) - self._reported_at >= _REPORT_INTERVAL:
            self._reported_at = now
            log.info("%s: %.1f MB after %d s", self._what, self._size_bytes / 1e6, (now - self._began_at) // SECOND)
