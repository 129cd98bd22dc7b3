"""Log holds: the entries that a node keeps for peers that receive a snapshot, or catch up after one.

A snapshot is useful only if the entries after it still exist when it has arrived. Otherwise the peer needs the next
snapshot at once, and never catches up if a transfer takes longer than the time between two checkpoints.

A hold ends when its peer has caught up, when the peer has been silent for `PATIENCE`, or when the held entries exceed
a limit. So neither a dead nor a slow peer makes the log grow without bound.
"""

import logging
from dataclasses import dataclass
from typing import Final

from quorate.base.env import Clock
from quorate.kernel import Instant, LogIndex, NodeId, marks, seconds
from quorate.protocols.ordering import Replicator

log = logging.getLogger("quorate.snapshots")

PATIENCE: Final = seconds(30)
"""How long an interrupted transfer can be resumed, and how long the log is kept for a peer without progress."""
_ENTRY_OVERHEAD_BYTES: Final = 200


@dataclass(slots=True)
class Hold:
    """The promise to keep the entries after an index. The transfer moves `until` whenever its peer answers."""

    peer: NodeId
    index: LogIndex
    until: Instant
    # Whether the peer has installed the snapshot, so that it needs only entries.
    is_reached: bool = False

    def release(self) -> None:
        """End the hold, and with it the transfer."""
        self.until = Instant(0)


class LogHolds:
    """The holds on the log of one machine. `name` identifies it in messages."""

    def __init__(self, clock: Clock, machine: Replicator, name: str) -> None:
        self.name = name
        self._clock = clock
        self._machine = machine
        self._holds: list[Hold] = []
        # The commit index at the last look. Under constant writes, a peer may never have the present one.
        self._recent_index = 0

    def __bool__(self) -> bool:
        return bool(self._holds)

    def add(self, peer: NodeId, index: LogIndex) -> Hold:
        """Keep the entries after the index of a snapshot."""
        self._holds.append(Hold(peer, index, Instant(self._clock.now() + PATIENCE)))
        return self._holds[-1]

    def look(self) -> None:
        """Follow the progress of the peers, and end the holds that are no longer needed. Call it regularly."""
        now, kept = self._clock.now(), []
        for hold in self._holds:
            match_index = self._machine.match_index_of(hold.peer)
            hold.is_reached = hold.is_reached or hold.index <= match_index
            if now < hold.until and hold.index < match_index:
                hold.index, hold.until = match_index, Instant(now + PATIENCE)
            if now < hold.until and match_index < max(hold.index, self._recent_index):
                kept.append(hold)
        self._holds, self._recent_index = kept, self._machine.commit_index

    def lowest(self, index: LogIndex) -> LogIndex:
        """Return the lowest of an index and the indexes of all holds."""
        return min([index, *(hold.index for hold in self._holds)])

    def reached_by(self, peer: NodeId) -> Hold | None:
        """Return the newest hold of a peer that needs only entries."""
        now = self._clock.now()
        return next((one for one in self._holds[::-1] if one.peer == peer and one.is_reached and now < one.until), None)

    def compactable(self, index: LogIndex, bytes_max: int) -> LogIndex:
        """Return up to where the log may be compacted, at most `index`; end holds on more than `bytes_max` before it.

        Complexity: O(entries) if there is a hold.
        """
        while (lowest := self.lowest(index)) < index:
            held = (entry for entry in self._machine.held_entries() if lowest < entry.index <= index)
            if sum(len(entry.payload) + _ENTRY_OVERHEAD_BYTES for entry in held) <= bytes_max:
                break
            self.give_up_before(lowest + 1, bytes_max)
        return lowest

    def give_up_before(self, index: int, bytes_max: int) -> None:
        """End the holds before an index, because their entries exceed a size."""
        marks.hit("snapshots: the log outgrew a hold")
        peers = [int(hold.peer) for hold in self._holds if hold.index < index]
        text = "%s: nodes %s get a new snapshot, because the entries after the last one exceed %d bytes"
        log.warning(text, self.name, peers, bytes_max)
        self.release_before(index)

    def release_before(self, index: int) -> None:
        """End the holds before an index."""
        for hold in self._holds:
            if hold.index < index:
                hold.release()
        self._holds = [hold for hold in self._holds if hold.index >= index]
