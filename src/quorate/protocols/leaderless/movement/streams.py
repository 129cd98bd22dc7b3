"""Streaming: a node fetches the ranges that it gains from their old owners, in the order of hashes.

The receiver requests one part at a time and persists its progress together with the cells; the source keeps no state.
So both may crash at any time, and the stream resumes. A source answers only while it is joint: it then refuses old
writes, and new ones go to the receiver directly.

Source      Cassandra (bootstrap, `stream_throughput`, resumable bootstrap).
"""

from dataclasses import dataclass, field
from typing import Final

import msgspec

from quorate.kernel import HASH_COUNT, Instant, NodeId, later, marks, milliseconds, seconds
from quorate.protocols.leaderless.cells import Cells
from quorate.protocols.leaderless.config import LeaderlessConfig
from quorate.protocols.leaderless.messages import Fetch, Fetched
from quorate.protocols.leaderless.movement.key_index import KeyIndex
from quorate.protocols.leaderless.movement.plan import Gain, gains_of
from quorate.protocols.leaderless.owners import Owners
from quorate.protocols.leaderless.records import Streamed
from quorate.protocols.leaderless.replica import MESSAGE_BYTES
from quorate.protocols.leaderless.step import Step

PERIOD: Final = milliseconds(100)
_AGAIN: Final = seconds(1)
# Keys that a source indexes per period, before it can answer: about 10 ms.
_PREPARE_COUNT: Final = 20_000


class Incoming(msgspec.Struct):
    """One range from one source."""

    gain: Gain
    source: NodeId
    # All cells with lower hashes have arrived.
    position: int
    # Number of the latest `Fetch`; 0: none.
    number: int = 0

    @property
    def is_done(self) -> bool:
        """Return whether the stream is complete."""
        return self.position >= self.gain.end


@dataclass
class Streams:
    """Fetches gained ranges, and serves ranges to their new owners.

    Invariant: the progress of a stream is persisted with the cells that it covers.
    """

    _config: LeaderlessConfig
    _step: Step
    _owners: Owners
    _cells: Cells
    # Progress on disk: (start of a range, source) → the latest record.
    _streamed: dict[tuple[int, NodeId], Streamed]
    # Ranges that this node gains in the next topology, and their streams.
    gains: list[Gain] = field(default_factory=list)
    incoming: dict[tuple[int, NodeId], Incoming] = field(default_factory=dict)
    # Source → the stream requested, when, and how many cells; one request at a time.
    _asked: dict[NodeId, tuple[Incoming, Instant, int]] = field(default_factory=dict)
    # Cells that may still be requested in this period.
    _budget: int = 0
    # Keys that other nodes may fetch.
    _index: KeyIndex = field(default_factory=lambda: KeyIndex(()))

    def begin(self) -> None:
        """Determine the ranges that this node must fetch, and begin to index the keys that it serves."""
        old, new = self._owners.preferences
        self.gains = gains_of(old, new, self._owners.node)
        self.incoming = {}
        self._asked = {}
        self.index_keys()
        plan = self._owners.plans[1]
        for gain in self.gains:
            for source in gain.owners:
                known = self._streamed.get((gain.start, source))
                is_same = known is not None and (known.plan, known.last) == (plan, gain.end - 1)
                position = known.through + 1 if known is not None and is_same else gain.start
                self.incoming[gain.start, source] = Incoming(gain, source, position)

    def index_keys(self) -> None:
        """Begin to index the keys that this node serves.

        A joint node accepts no more old writes, so the index has them all. The exception is a node that has lost its
        disk: it serves nothing until it has its cells back, and must then index them again.
        """
        self._index = KeyIndex(self._cells.by_key)
        self._index.prepare(_PREPARE_COUNT)

    # -- receiver --------

    @property
    def is_complete(self) -> bool:
        """Whether all needed streams are complete."""
        for gain in self.gains:
            wanted = self._wanted(gain)
            if wanted is None or not all(stream.is_done for stream in wanted):
                return False
        return True

    def _wanted(self, gain: Gain) -> list[Incoming] | None:
        """Return the streams that are needed for a complete range; None if too few sources are reachable."""
        streams = [self.incoming[gain.start, source] for source in gain.owners]
        others = [stream for stream in streams if stream.source != gain.leaver]
        of_leaver = [stream for stream in streams if stream.source == gain.leaver]
        if any(stream.is_done or stream.source not in self._owners.down for stream in of_leaver):
            return of_leaver
        useful = [stream for stream in others if stream.is_done or stream.source not in self._owners.down]
        majority_count = min(len(streams) // 2 + 1, len(others))
        return useful if len(useful) >= majority_count else None

    def begin_period(self) -> None:
        """Renew the rate limit, and continue to index the keys for receivers."""
        self._index.prepare(_PREPARE_COUNT)
        self._budget = max(1, self._config.stream_rate * PERIOD // seconds(1))

    def fetch(self) -> None:
        """Request the next part from every source, within the rate limit."""
        for source in self._owners.peers:
            asked = self._asked.get(source)
            if asked is None or self._step.now >= later(asked[1], _AGAIN):
                self.fetch_from(source)

    def fetch_from(self, source: NodeId) -> None:
        """Request the next part of the first incomplete range from a source. Complexity: O(ranges)."""
        self._asked.pop(source, None)
        if self._budget <= 0:
            return
        for gain in self.gains:
            stream = self.incoming.get((gain.start, source))
            if stream is None or stream.is_done or stream not in (self._wanted(gain) or ()):
                continue
            count = min(self._budget, self._config.stream_part_count)
            self._budget -= count
            stream.number = self._step.next_number()
            self._asked[source] = (stream, self._step.now, count)
            # Does not depend on this node's disk.
            self._step.send(source, Fetch(stream.number, stream.position, gain.end - 1, count), eager=True)
            return

    def on_fetched(self, sender: NodeId, part: Fetched) -> bool:
        """Merge a part of a stream; return False if it is not the requested one."""
        asked = self._asked.get(sender)
        if asked is None or asked[0].number != part.number:
            return False
        stream, _, count = asked
        gain = stream.gain
        if not stream.position <= part.through < gain.end:
            self._step.refuse("a part of a stream that makes no sense is refused")
            return False
        for key, cell in part.cells:
            if not self._owners.holds(key):
                self._step.refuse("a cell of another owner is refused")
            elif self._cells.accepts(key, cell):
                self._cells.merge(key, cell)
        del self._asked[sender]
        # Only received cells count towards the rate limit; an empty part counts as one.
        self._budget += max(0, count - max(1, len(part.cells)))
        stream.position = part.through + 1
        streamed = Streamed(self._owners.plans[1], gain.start, gain.end - 1, sender, part.through)
        self._streamed[gain.start, sender] = streamed
        self._step.persist(streamed)
        return True

    # -- source --------

    def on_fetch(self, sender: NodeId, part: Fetch) -> None:
        """Send a part of a range."""
        if not self._owners.is_joint:
            marks.hit("leaderless: a source that is not joint does not stream")
            return
        if not 0 <= part.start <= part.last < HASH_COUNT or part.cell_count < 1:
            self._step.refuse("a part of a stream that makes no sense is refused")
            return
        if self._index.is_ready:
            cells, through = self._part_of(part)
            # Not eager: a crash could still lose cells that are not durable here.
            self._step.send(sender, Fetched(part.number, through, tuple(cells)))

    def _part_of(self, part: Fetch) -> tuple[list[tuple[bytes, bytes]], int]:
        """Return the next cells of a range, and the last hash that they cover completely."""
        cells: list[tuple[bytes, bytes]] = []
        count_max = min(part.cell_count, self._config.stream_part_count)
        total_bytes = last_hash = 0
        for key_hash, key in self._index.between(part.start, part.last):
            # Keys with the same hash stay in one part.
            if (len(cells) >= count_max or total_bytes > MESSAGE_BYTES) and key_hash != last_hash:
                return cells, key_hash - 1
            cell = self._cells.get(key)
            if cell:
                cells.append((key, cell))
                total_bytes += len(key) + len(cell)
                last_hash = key_hash
        return cells, part.last
