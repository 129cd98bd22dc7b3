"""What a primary knows about its standbys: which keep up, and which could take over at once."""

from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

from quorate.postgresql.health import limits


class Sender(NamedTuple):
    """The process that streams to a standby, and how far that standby has come."""

    node: int
    pid: int
    flushed_lsn: int
    replayed_lsn: int


class Lags:
    """The result of the last looks."""

    def __init__(self) -> None:
        # For each standby that streams: the WAL that it has not flushed.
        self.lag_bytes: dict[int, int] = {}
        self.flushed_lsns: dict[int, int] = {}
        # The standbys that would be promoted at once, the one with the least to replay first.
        self.current: tuple[int, ...] = ()
        # The standbys that have flushed all but the newest WAL.
        self.acknowledging: tuple[int, ...] = ()
        # The standbys for which no commit waits behind a backlog.
        self.prompt: tuple[int, ...] = ()
        # A primary that stops waits until each sender has sent all WAL. These would take long, or never finish.
        self.slow_senders: tuple[int, ...] = ()
        self._seen_s: dict[int, float] = {}
        # The times of the looks with the end of the WAL, back to the first that is older than the allowed delay.
        self._ends: deque[tuple[float, int]] = deque()

    def note(self, now_s: float, end_lsn: int, senders: Iterable[Sender]) -> None:
        """Handle a look."""
        ends, senders = self._ends, sorted(senders, key=lambda sender: -sender.replayed_lsn)
        ends.append((now_s, end_lsn))
        while len(ends) > 1 and now_s - ends[1][0] >= limits.LAG_S_MAX:
            ends.popleft()
        due_lsn = end_lsn - limits.LAG_BYTES_MAX
        if now_s - ends[0][0] >= limits.LAG_S_MAX:
            due_lsn = max(due_lsn, ends[0][1])
        self.lag_bytes = {sender.node: max(0, end_lsn - sender.flushed_lsn) for sender in senders}
        self.flushed_lsns = {sender.node: sender.flushed_lsn for sender in senders}
        self._seen_s |= {node: now_s for node, lag_bytes in self.lag_bytes.items() if lag_bytes <= limits.LAG_BYTES_MAX}
        self.current = tuple(sender.node for sender in senders if sender.replayed_lsn >= due_lsn)
        self.acknowledging = tuple(sender.node for sender in senders if sender.flushed_lsn >= due_lsn)
        prompt_lsn = max((lsn for at_s, lsn in ends if now_s - at_s >= limits.BACKLOG_S), default=0)
        self.prompt = tuple(sender.node for sender in senders if sender.flushed_lsn >= prompt_lsn)
        self.slow_senders = tuple(sender.pid for sender in senders if sender.flushed_lsn < due_lsn)

    def streaming(self, now_s: float) -> tuple[int, ...]:
        """Return the standbys that keep up with receiving."""
        return tuple(node for node, seen_s in sorted(self._seen_s.items()) if now_s - seen_s < limits.LAG_S_MAX)
