"""The leader's view of the log of a peer, and its flow control."""

from collections import deque

import msgspec

from quorate.kernel import Instant, LogIndex


class Probe(msgspec.Struct):
    """It is unknown where the logs agree: the leader sends one probe at a time, without entries."""

    # A probe is in flight; the next heartbeat repeats it.
    is_waiting: bool = False


class Replicate(msgspec.Struct):
    """The logs agree: the leader sends entries without waiting for results, up to the window."""

    # (last index, payload bytes) of each message with entries in flight, oldest first.
    inflight: deque[tuple[LogIndex, int]] = msgspec.field(default_factory=deque)
    inflight_bytes: int = 0


class Snapshotting(msgspec.Struct):
    """The next entries are compacted: the host streams a snapshot, and the leader sends no entries."""

    # Index of the marker in `SendSnapshot`.
    index: LogIndex


Phase = Probe | Replicate | Snapshotting


class Progress(msgspec.Struct):
    """A leader's view of a peer. Invariant: `match_index < next_index`."""

    # The next entry to send; a guess while probing, optimistic while replicating.
    next_index: LogIndex
    # Last index known to be on the peer's disk and equal to the leader's; 0 if unknown. Decreases only if the peer lost
    # its data.
    match_index: LogIndex = LogIndex(0)
    phase: Phase = msgspec.field(default_factory=Probe)
    # The newest round of heartbeats that the peer answered.
    acknowledged_round: int = 0
    # The leader's round when `match_index` last advanced. If the peer refuses a later message at or below
    # `match_index`, it has lost entries.
    matched_round: int = 0
    # Refusals from earlier rounds refer to an earlier `next_index` and are ignored.
    since_round: int = 0
    # Whether the peer has answered since the last quorum check.
    is_active: bool = True
    # Last entry that the peer forwarded and that it does not know to be committed; 0 if there is no such entry.
    awaited_index: LogIndex = LogIndex(0)
    # Whether a message was sent to the peer since the last heartbeat.
    is_fresh: bool = False
    # Until then the peer counts as active; see `PeerBusy`.
    busy_until: Instant = Instant(0)

    def become_probe(self, next_index: LogIndex) -> None:
        """Discard the messages in flight and probe again where the logs agree."""
        self.next_index = LogIndex(max(next_index, self.match_index + 1))
        self.phase = Probe()

    def has_room(self, phase: Replicate, *, count_max: int, bytes_max: int) -> bool:
        """Return whether the window allows another message with entries."""
        return len(phase.inflight) < count_max and phase.inflight_bytes < bytes_max

    def sent(self, phase: Replicate, last_index: LogIndex, payload_bytes: int) -> None:
        """Record a sent message with entries, and advance `next_index` without waiting for its result."""
        assert self.next_index <= last_index, "entries are sent in order"
        phase.inflight.append((last_index, payload_bytes))
        phase.inflight_bytes += payload_bytes
        self.next_index = LogIndex(last_index + 1)

    def matched(self, index: LogIndex, round_number: int) -> bool:
        """Record, in a round, that the peer has all entries up to an index; return whether `match_index` has advanced.

        Complexity: O(messages acknowledged).
        """
        phase = self.phase
        if isinstance(phase, Replicate):
            while phase.inflight and phase.inflight[0][0] <= index:
                phase.inflight_bytes -= phase.inflight.popleft()[1]
        if index <= self.match_index:
            return False
        self.match_index = index
        self.matched_round = round_number
        if self.next_index <= index:
            self.next_index = LogIndex(index + 1)
        return True
