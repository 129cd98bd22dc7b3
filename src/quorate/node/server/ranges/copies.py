"""Copies: the durable state of all ranges of one keyspace on one node, and its recovery.

A checkpoint stores the keys, the state and the remaining Raft log of all changed ranges in one transaction. Everything
after it is in the write-ahead log, as one numbered sequence. Each record says how far its range had applied its
entries, so recovery repeats splits and merges in their original order, without a leader.

A removed copy leaves a tombstone with its vote. Only a snapshot from after the removal can replace it, so a node never
returns to a configuration in which it has forgotten entries.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import Final

import msgspec

from quorate.kernel import Codec, GroupId, LogIndex, NodeId
from quorate.kernel.errors import Corrupt
from quorate.node.server.ranges.local_indexes import DATA, IndexedTable
from quorate.node.storage import REMEDY, Base, WriteAheadLog
from quorate.protocols.ordering import CONFIGURATION, CONFIGURATIONS, EMPTY, Configuration, Entry, SnapshotMarker
from quorate.protocols.raft import Append, HardState
from quorate.protocols.transactions import (
    BATCHES,
    RESERVED,
    Absorb,
    Change,
    RangeMachine,
    RangeState,
    Span,
    Split,
    Versions,
    Vote,
    split_expiry,
)

FIRST_RANGE: Final = 1
FIRST_INDEX: Final = LogIndex(1)
"""The log of a range starts after this index."""
MERGED: Final = 1 << 62
"""The index in the tombstone of a range that no longer exists."""
_NO_VOTE: Final = HardState(1, None)
_ERASE_ROW_COUNT: Final = 500
# The first byte of a key in the table; `IndexedTable` and `Versions` use others.
_COPY, _TOMBSTONE = b"r", b"t"


class Copy(msgspec.Struct, array_like=True):
    """What a node stores about one range, besides its keys."""

    state: RangeState
    # See `Versions`.
    prefix: bytes
    # The last applied entry, and the entries after it.
    applied: SnapshotMarker
    entries: dict[int, Entry] = {}
    hard: HardState = _NO_VOTE


class _Founded(msgspec.Struct, array_like=True, tag=True):
    voters: tuple[NodeId, ...]


class _Removed(msgspec.Struct, array_like=True, tag=True):
    index: int


_Event = HardState | Append | _Founded | _Removed
# Number, range, applied index, events.
_RECORDS: Final[Codec[tuple[int, int, int, list[_Event]]]] = Codec(tuple[int, int, int, list[_Event]])
# The number of the last record, and the garbage.
_METAS: Final[Codec[tuple[int, list[Span]]]] = Codec(tuple[int, list[Span]])
_COPIES: Final[Codec[Copy]] = Codec(Copy)
_TOMBSTONES: Final[Codec[tuple[int, HardState]]] = Codec(tuple[int, HardState])


class Copies:
    """The copies of the ranges of one keyspace on this node, by id; recovered when the object is created.

    Args:
        logged: The records to recover from; None: take them from the log.
    """

    def __init__(
        self,
        base: Base,
        wal: WriteAheadLog,
        group: GroupId,
        indexed_fields: Sequence[str] = (),
        *,
        logged: Sequence[tuple[int, bytes]] | None = None,
    ) -> None:
        self.table = IndexedTable(base, indexed_fields)
        self.held: dict[int, Copy] = {}
        self.machines: dict[int, RangeMachine] = {}
        # Called with the ids of a range and its new right half; and with the id of a removed copy.
        self.on_split: Callable[[int, int], None] = lambda _parent, _child: None
        self.on_removed: Callable[[int], None] = lambda _range_id: None
        # Growth since the last checkpoint.
        self.record_count = self.log_bytes = 0
        self._wal = wal
        self._group = group
        self._changed: dict[int, None] = {}
        # Prefixes of snapshots that are arriving.
        self._reserved: dict[bytes, Span] = {}
        # Garbage: spans of the table that no copy uses.
        self._number, self._garbage = _METAS.decode(base.meta) if base.meta else (0, [])
        self._is_recovering = True
        self._recover(wal.recovered(group) if logged is None else logged)
        self._is_recovering = False

    def _recover(self, logged: Sequence[tuple[int, bytes]]) -> None:
        for _name, data in self.table.scan(*_all(_COPY)):
            self._hold(_COPIES.decode(data))
        for _ordinal, data in logged:
            number, range_id, applied_index, events = _RECORDS.decode(data)
            if number <= self._number:
                continue
            if number != self._number + 1:
                raise Corrupt(
                    f"group {self._group}: record {number} follows {self._number}: files are missing. {REMEDY}"
                )
            self._number = number
            self.log_bytes += len(data)
            copy = self.held.get(range_id)
            while copy is not None and copy.applied.index < applied_index:
                self.apply(copy)
            self._note(range_id, events)

    def _hold(self, copy: Copy) -> None:
        self.held[copy.state.id] = copy
        self.machines[copy.state.id] = RangeMachine(
            copy.state, Versions(self.table, copy.prefix, self.table.entry_prefix)
        )
        self._changed[copy.state.id] = None

    def apply_all(self) -> None:
        """Apply all entries in memory, also those that may not be committed. The node must not run on this object."""
        self._is_recovering = True
        while copy := next((one for one in self.held.values() if one.applied.index + 1 in one.entries), None):
            while copy.applied.index + 1 in copy.entries:
                self.apply(copy)

    def newest(self, range_id: int) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys that exist in a copy, in order, with their stored values."""
        state = self.held[range_id].state
        start, end = self.machines[range_id].versions.extents(state.start, state.end)[1]
        skip = len(start) - len(state.start)
        return ((name[skip:], data[8:]) for name, data in self.table.scan(start, end) if len(data) > 8)

    def possible_keys(self, now_ms: int) -> Iterator[bytes]:
        """Yield the keys that exist if all entries and all prepared parts are committed; see `apply_all`."""
        self.apply_all()
        for range_id, copy in self.held.items():
            parts = copy.state.prepared.values()
            prepared = {key: value for one in parts for key, value in one.part.writes.items() if value}
            rows = (pair for pair in self.newest(range_id) if pair[0] not in prepared)
            for key, value in chain(rows, prepared.items()):
                if key < RESERVED and not 0 < split_expiry(value)[0] <= now_ms:
                    yield key

    # -- the log --------

    def log(self, range_id: int, events: list[_Event]) -> int:
        """Change a copy, and append the change to the write-ahead log; return its ordinal there."""
        copy = self.held.get(range_id)
        self._number += 1
        data = _RECORDS.encode((self._number, range_id, copy.applied.index if copy else 0, events))
        self.log_bytes += len(data)
        self._note(range_id, events)
        return self._wal.append(self._group, [data])

    def _note(self, range_id: int, events: list[_Event]) -> None:
        self.record_count += len(events)
        self._changed[range_id] = None
        for event in events:
            match event:
                case Append(appended):
                    entries = self.held[range_id].entries
                    while appended[0].index in entries:
                        entries.popitem()
                    entries.update({entry.index: entry for entry in appended})
                case HardState():
                    self.held[range_id].hard = event
                case _Founded(voters):
                    marker = SnapshotMarker(FIRST_INDEX, 1, Configuration(voters))
                    self._hold(Copy(RangeState(range_id), DATA + bytes(8), marker))
                case _Removed(index):
                    self._remove(range_id, index)

    def apply(self, copy: Copy) -> list[Vote | None]:
        """Apply the next entry of a copy, which is committed; return the responses to its changes."""
        range_id, entry = copy.state.id, copy.entries.pop(copy.applied.index + 1)
        machine = self.machines[range_id]
        self._changed[range_id] = None
        if entry.kind == CONFIGURATION:
            copy.applied = SnapshotMarker(entry.index, entry.epoch, CONFIGURATIONS.decode(entry.payload))
            return []
        copy.applied = SnapshotMarker(entry.index, entry.epoch, copy.applied.configuration)
        if entry.kind == EMPTY:
            machine.begin_term()
            return []
        batch = BATCHES.decode(entry.payload)
        machine.advance(batch)
        return [self._change(copy, machine, epoch, change) for epoch, change in batch.changes]

    def _change(self, copy: Copy, machine: RangeMachine, epoch: int, change: Change) -> Vote | None:
        if not isinstance(change, (Split, Absorb)):
            return machine.apply(epoch, change)
        if machine.serves(epoch):
            if not self._is_recovering:
                self.log(copy.state.id, [])  # before any record of the new range
            if isinstance(change, Split):
                self._split(copy, machine, change)
            else:
                self._absorb(copy, machine, change)
        return None

    def _split(self, copy: Copy, machine: RangeMachine, split: Split) -> None:
        configuration = copy.applied.configuration
        if configuration.is_joint or configuration.learners:
            return
        child = machine.split(split)
        if self.has_seen(child.id):  # a snapshot of it arrived first
            self._garbage += machine.versions.extents(child.start, child.end)
        else:
            self._hold(Copy(child, copy.prefix, SnapshotMarker(FIRST_INDEX, 1, configuration)))
            self.on_split(copy.state.id, child.id)

    def _absorb(self, copy: Copy, machine: RangeMachine, absorb: Absorb) -> None:
        right = machine.absorb(absorb)
        if right is None:
            return
        # Copies that use the same rows belong to the absorbed range, or to ranges that it had absorbed.
        for other in list(self.held.values()):
            if other.prefix == copy.prefix and right.start <= other.state.start < right.end:
                self._remove(other.state.id, MERGED)
        for start, end in machine.versions.extents(right.start, right.end):
            self.table.erase(start, end)
            rests = [rest for a, b in self._garbage for rest in ((a, min(b, start)), (max(a, end), b))]
            self._garbage = [(a, b) for a, b in rests if a < b]
        machine.versions.load(absorb.rows or ())

    # -- adding and removing copies --------

    def has_seen(self, range_id: int) -> bool:
        """Return whether this node has, or ever had, a copy of a range."""
        return self.reached(range_id)[0] > 0

    def reached(self, range_id: int) -> tuple[int, HardState]:
        """Return the index that a snapshot of a range must exceed, and this node's vote in the range."""
        if range_id in self.held:
            return self.held[range_id].applied.index, self.held[range_id].hard
        data = self.table.get(_TOMBSTONE + range_id.to_bytes(8))
        return (0, _NO_VOTE) if data is None else _TOMBSTONES.decode(data)

    def found(self, voters: tuple[NodeId, ...]) -> None:
        """Create the first range of the keyspace."""
        self.log(FIRST_RANGE, [_Founded(voters)])

    def remove(self, range_id: int, index: int) -> None:
        """Remove the copy of a range that did not have this node as a member at an index."""
        self.log(range_id, [_Removed(index)])

    def _remove(self, range_id: int, index: int) -> None:
        copy, machine = self.held.pop(range_id), self.machines.pop(range_id)
        self._garbage += machine.versions.extents(copy.state.start, copy.state.end)
        self.table.put(_TOMBSTONE + range_id.to_bytes(8), _TOMBSTONES.encode((index, copy.hard)))
        self._changed[range_id] = None
        self.on_removed(range_id)

    def reserve(self, name: bytes) -> Versions:
        """Return a place for the rows of a snapshot. They are garbage after `abandon` or a restart."""
        self._reserved[DATA + name] = _all(DATA + name)
        return Versions(self.table, DATA + name)

    def abandon(self, versions: Versions) -> None:
        """Discard an incomplete snapshot."""
        self._garbage.append(self._reserved.pop(versions.prefix))

    def install(self, state: RangeState, marker: SnapshotMarker, versions: Versions) -> None:
        """Replace or create a copy from a snapshot. It must not be used before the next checkpoint has ended."""
        index, hard = self.reached(state.id)
        copy = Copy(
            state, versions.prefix, marker, hard=hard if hard.term >= marker.epoch else HardState(marker.epoch, None)
        )
        if state.id in self.held:
            entries = self.held[state.id].entries
            if marker.index in entries and entries[marker.index].epoch == marker.epoch:  # they may be acknowledged
                copy.entries = {later: entry for later, entry in entries.items() if later > marker.index}
            self._remove(state.id, index)
        del self._reserved[versions.prefix]
        self._hold(copy)

    def maybe_erase(self) -> bool:
        """Remove some rows of removed copies; return whether there were any."""
        if not self._garbage:
            return False
        start, end = self._garbage.pop()
        rest = self.table.erase(start, end, _ERASE_ROW_COUNT)
        if rest is not None:
            self._garbage.append((rest, end))
        return True

    async def checkpoint(self) -> None:
        """Make all copies durable as they are now, and release the write-ahead log. One at a time."""
        for range_id in self._changed:
            copy = self.held.get(range_id)
            self.table.put(_COPY + range_id.to_bytes(8), None if copy is None else _COPIES.encode(copy))
        self._changed = {}
        ordinal, record_count, log_bytes = self._wal.last_ordinal, self.record_count, self.log_bytes
        await self.table.checkpoint(_METAS.encode((self._number, [*self._garbage, *self._reserved.values()])))
        self.record_count -= record_count
        self.log_bytes -= log_bytes
        self._wal.release(self._group, ordinal + 1)


def _all(prefix: bytes) -> Span:
    return prefix, prefix + b"\xff"
