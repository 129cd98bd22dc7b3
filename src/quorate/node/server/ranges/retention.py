"""Retention: how far back the ranges of a keyspace keep old versions.

That is `history_s`, and further while a backup reads an earlier time. The leader of a range writes the limit into each
entry, so every node must know of the backup. They keep that in memory, and tell a peer when it connects. If it is lost
all the same, the backup fails with HistoryCollected; it never reads a wrong value.
"""

from typing import Final

from quorate.kernel import NodeId, seconds
from quorate.node.server.part import PartContext
from quorate.node.server.ranges.exchange import Exchange, Keep

_KEEP_FOR: Final = seconds(150)
_RENEW_AFTER: Final = seconds(10)
_COUNT_MAX: Final = 64


class Retention:
    """The times that backups are reading, as far as this node knows."""

    def __init__(self, context: PartContext, exchange: Exchange, history_s: int) -> None:
        self._context, self._exchange, self._history_us = context, exchange, history_s * 1_000_000
        self._clock = context.env.clock
        # For each such time, until when it is kept, by the monotonic clock.
        self._ends: dict[int, int] = {}

    def floor(self, time: int) -> int:
        """Return the oldest time that must still be readable at a time. A backup must not fill the disks."""
        if not self._ends or self._context.space.is_any_short:
            return time - self._history_us
        self._ends = {kept: end for kept, end in self._ends.items() if end > self._clock.now()}
        return min([time - self._history_us, *self._ends])

    def keep(self, time: int) -> None:
        """Keep a time readable on all nodes, for at least two more minutes."""
        if self._ends.get(time, 0) < self._clock.now() + _KEEP_FOR - _RENEW_AFTER:
            self.receive(Keep(time, _KEEP_FOR))
            for peer in self._context.links.peer_directories():
                self.inform(peer)

    def inform(self, peer: NodeId) -> None:
        """Send the kept times to a peer."""
        for time, end in self._ends.items():
            self._exchange.send(peer, 0, Keep(time, end - self._clock.now()))

    def receive(self, note: Keep) -> None:
        """Note a time that a backup reads."""
        self._ends[note.time] = max(self._ends.get(note.time, 0), self._clock.now() + min(note.span_ns, _KEEP_FOR))
        if len(self._ends) > _COUNT_MAX:
            del self._ends[min(self._ends, key=self._ends.__getitem__)]
