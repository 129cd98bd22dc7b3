"""The replicated log in memory: the entries after the last checkpoint, and some before it."""

from bisect import bisect_right

import msgspec

from quorate.kernel import LogIndex, Malformed
from quorate.protocols.ordering import CONFIGURATION, CONFIGURATIONS, Configuration, Entry, SnapshotMarker
from quorate.protocols.raft.records import Append


class RaftLog(msgspec.Struct):
    """The entries after a base index, the newest checkpoint, and the configurations of both.

    Invariants: `base_index <= snapshot.index <= last_index == base_index + len(entries)`; entries are contiguous and
    their terms never fall; `configurations` has the one of the snapshot, then one per CONFIGURATION entry after it.
    """

    # The newest checkpoint of the state machine.
    snapshot: SnapshotMarker
    # The entry right before the first one in `entries`.
    base_index: LogIndex
    base_term: int
    entries: list[Entry]
    # (index, configuration), ascending. The last one is in force: a configuration takes effect as soon as it is in the
    # log (§6), and is reverted if its entry is truncated.
    configurations: list[tuple[LogIndex, Configuration]]
    # Index of the last entry, including compacted ones. A field, because a write reads it some thirty times.
    last_index: LogIndex = LogIndex(0)

    def __post_init__(self) -> None:
        self.last_index = LogIndex(self.base_index + len(self.entries))

    @classmethod
    def empty(cls, configuration: Configuration) -> "RaftLog":
        """Return the log of a new node."""
        marker = SnapshotMarker(LogIndex(0), 0, configuration)
        return cls(marker, LogIndex(0), 0, [], [(LogIndex(0), configuration)])

    @property
    def last_term(self) -> int:
        """Term of the last entry."""
        return self.entries[-1].epoch if self.entries else self.base_term

    @property
    def configuration(self) -> Configuration:
        """The configuration in force: the newest, committed or not."""
        return self.configurations[-1][1]

    @property
    def configuration_index(self) -> LogIndex:
        """Index of the configuration in force."""
        return self.configurations[-1][0]

    def configuration_at(self, index: LogIndex) -> Configuration:
        """Return the configuration that was in force at an index not before the snapshot. Complexity: O(changes)."""
        assert self.snapshot.index <= index, "configurations before the snapshot are not kept"
        return next(configuration for at, configuration in reversed(self.configurations) if at <= index)

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at an index; None if it is compacted or beyond the end."""
        offset = index - self.base_index
        if 0 < offset <= len(self.entries):
            return self.entries[offset - 1].epoch
        return self.base_term if offset == 0 else None

    def has(self, index: int, term: int) -> bool:
        """Return whether the log contains, or begins right after, the entry with this index and term."""
        return self.term_at(index) == term

    def slice(self, first_index: int, last_index: int) -> tuple[Entry, ...]:
        """Return the entries from first to last, inclusive. Complexity: O(entries returned)."""
        assert self.base_index < first_index, "the first entry is compacted"
        assert last_index <= self.last_index, "the last entry is beyond the end of the log"
        return tuple(self.entries[first_index - self.base_index - 1 : last_index - self.base_index])

    def slice_bytes(self, first_index: LogIndex, bytes_max: int) -> tuple[tuple[Entry, ...], int]:
        """Return entries from an index on, at least one and at most `bytes_max` payload bytes, and their payload bytes.

        Complexity: O(entries returned).
        """
        assert self.base_index < first_index <= self.last_index, "the first entry must be in the log"
        start = first_index - self.base_index - 1
        total = len(self.entries[start].payload)
        stop = start + 1
        end = len(self.entries)
        while stop < end:
            larger = total + len(self.entries[stop].payload)
            if larger > bytes_max:
                break
            total = larger
            stop += 1
        return tuple(self.entries[start:stop]), total

    def append(self, entries: tuple[Entry, ...]) -> None:
        """Add entries at the end. Complexity: O(entries added)."""
        assert entries[0].index == self.last_index + 1, "a log has no gaps"
        assert self.last_term <= entries[0].epoch, "terms never fall along a log"
        self.entries.extend(entries)
        self.last_index = entries[-1].index
        for entry in entries:
            if entry.kind == CONFIGURATION:
                self.configurations.append((entry.index, CONFIGURATIONS.decode(entry.payload)))

    def truncate(self, first_index: LogIndex) -> None:
        """Remove all entries from an index on. Complexity: O(entries removed)."""
        assert self.snapshot.index < first_index, "entries covered by a checkpoint are committed"
        del self.entries[first_index - self.base_index - 1 :]
        self.last_index = LogIndex(self.base_index + len(self.entries))
        while self.configurations[-1][0] >= first_index:
            self.configurations.pop()

    def first_conflict(self, entries: tuple[Entry, ...]) -> int:
        """Return how many of the first entries are already in the log; the previous entry must match.

        Complexity: O(overlap).
        """
        if entries[0].index == self.last_index + 1:
            return 0
        overlap = min(self.last_index - entries[0].index + 1, len(entries))
        for offset in range(overlap):
            if not self.has(entries[offset].index, entries[offset].epoch):
                return offset
        return overlap

    def agreement_hint(self, index: LogIndex, term: int) -> tuple[LogIndex, int]:
        """Return index and term of the last entry at or before `index` whose term is at most `term`.

        The entries after it have a greater term than the other log has there, so they cannot match, and one exchange
        skips all of them.

        Complexity: O(log n). Source: §5.3, last paragraphs.
        """
        high = min(index, self.last_index)
        if high <= self.base_index:
            return self.base_index, self.base_term
        offset = bisect_right(self.entries, term, hi=high - self.base_index, key=lambda entry: entry.epoch)
        found = LogIndex(self.base_index + offset)
        return found, self.entries[offset - 1].epoch if offset else self.base_term

    def compact(self, marker: SnapshotMarker, *, trailing_entry_count: int, trailing_bytes_max: int) -> None:
        """Compact the log up to a newer checkpoint, but keep some entries before it. Complexity: O(entries)."""
        assert self.snapshot.index < marker.index <= self.last_index, (
            "a checkpoint must be newer than the last one and cover entries in the log"
        )
        assert self.has(marker.index, marker.epoch), "a checkpoint must match an entry of this log"
        covered = marker.index - self.base_index
        keep_from = max(0, covered - trailing_entry_count)
        offset, kept_bytes = covered, 0
        while offset > keep_from and kept_bytes + len(self.entries[offset - 1].payload) <= trailing_bytes_max:
            offset -= 1
            kept_bytes += len(self.entries[offset].payload)
        if offset:
            self.base_index, self.base_term = self.entries[offset - 1].index, self.entries[offset - 1].epoch
            del self.entries[:offset]
        later = [pair for pair in self.configurations if pair[0] > marker.index]
        self.configurations = [(marker.index, marker.configuration), *later]
        self.snapshot = marker

    def reset(self, marker: SnapshotMarker) -> None:
        """Replace the whole log by a snapshot."""
        self.snapshot = marker
        self.base_index, self.base_term = marker.index, marker.epoch
        self.entries, self.last_index = [], marker.index
        self.configurations = [(marker.index, marker.configuration)]

    def replay_marker(self, marker: SnapshotMarker, *, trailing_entry_count: int, trailing_bytes_max: int) -> None:
        """Replay a marker during recovery."""
        if marker.index > self.snapshot.index and self.has(marker.index, marker.epoch):
            self.compact(marker, trailing_entry_count=trailing_entry_count, trailing_bytes_max=trailing_bytes_max)
        else:
            self.reset(marker)

    def replay_append(self, record: Append) -> None:
        """Replay entries during recovery; they replace all entries from the first of them on."""
        entries = record.entries
        if not entries:
            return
        if entries[0].index <= self.base_index:
            # The log was written again after compaction: these are the entries kept before the marker. The first
            # becomes the base.
            self.base_index, self.base_term = entries[0].index, entries[0].epoch
            self.entries, self.last_index = list(entries[1:]), entries[-1].index
            self._find_configurations()
            return
        if entries[0].index <= self.last_index:
            self.truncate(entries[0].index)
        self.append(entries)

    def _find_configurations(self) -> None:
        first = self.configurations[0]
        self.configurations = [first]
        for entry in self.entries:
            if entry.kind == CONFIGURATION and entry.index > first[0]:
                self.configurations.append((entry.index, CONFIGURATIONS.decode(entry.payload)))


def is_sound(entries: tuple[Entry, ...], *, prev_index: int, prev_term: int, term: int) -> bool:
    """Return whether entries from a peer are contiguous after the previous entry, with valid terms and configurations.

    Data from peers is untrusted, so this check comes before any assertion. Complexity: O(n).
    """
    index, last_term = prev_index, prev_term
    for entry in entries:
        index += 1
        if entry.index != index or not last_term <= entry.epoch <= term:
            return False
        last_term = entry.epoch
        if entry.kind == CONFIGURATION and not _is_configuration(entry.payload):
            return False
    return prev_term <= term and (prev_index > 0 or prev_term == 0)


def _is_configuration(payload: bytes) -> bool:
    try:
        return CONFIGURATIONS.decode(payload).is_well_formed
    except Malformed:
        return False
