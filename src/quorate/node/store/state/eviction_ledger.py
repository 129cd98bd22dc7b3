"""The size of a database that has a limit, and the order in which its keys are evicted.

Both are rows of the system database, so they are on disk and travel with checkpoints and snapshots:

    cache: generation "k" key        size, last use, frequency and rank of a key
    cache: generation "o" rank key   no value; only for keys that the policy may evict

The key with the lowest rank is evicted first. The keys of services have no rows. A sample of the keys would need no
rows, but an ordered store has no cheap uniform sample, and no sample proves that nothing is left to evict.
"""

import struct
from bisect import bisect_left, insort
from itertools import islice
from typing import Final, NamedTuple

from xxhash import xxh3_64_intdigest

from quorate.base.common.keys import CACHE_PREFIX, SESSION_MARK, prefix_end
from quorate.base.datatypes.pages.head import Head
from quorate.base.datatypes.values import Entry, Value, value_bytes
from quorate.node.store.runs import RUN_COUNT
from quorate.node.store.state.eviction_settings import KEY_BYTES, Usage
from quorate.node.store.state.ordered_keys import keys_in_order
from quorate.node.store.state.space import SERVICE_END, SERVICE_PREFIX, Space

ELEMENT_BYTES: Final = 8
"""Counted for each element of a collection in addition to its strings."""
STEP_KEY_COUNT: Final = 500
"""Keys that are counted or evicted in one step, which takes about 10 ms."""
WINDOW_COUNT: Final = 256

# In a step, a large value counts as one more key for each of these.
_STEP_BYTES_PER_KEY: Final = 16_384
# Cost of writing a row, in the unit of `KeyValueStore.spend`.
_ROW_ELEMENT_COUNT: Final = 8
# The defaults of Redis: the frequency of a new key, `lfu-log-factor` and `lfu-decay-time`.
_NEW_FREQUENCY: Final = 5
_LOG_FACTOR: Final = 10
_DECAY_MS: Final = 60_000
_RANDOM_SPAN: Final = 1 << 24
_RECORD: Final = struct.Struct(">QQBQQ")
_RANK: Final = struct.Struct(">QQ")


class KeyRecord(NamedTuple):
    """What is known about one key."""

    size_bytes: int
    # Log time.
    used_ms: int
    # Redis's logarithmic counter, as of `used_ms`.
    frequency: int
    # 0: the key is not evicted.
    rank: int
    # The revision at which it got that rank, which orders keys of equal rank.
    revision: int

    def frequency_at(self, time_ms: int) -> int:
        """Return the frequency, which falls by one each minute."""
        return max(0, self.frequency - (time_ms // _DECAY_MS - self.used_ms // _DECAY_MS))


def counted_bytes(key: bytes, entry: Entry[Value]) -> int:
    """Return how much a key counts towards the limit."""
    value = entry.value
    if isinstance(value, bytes):
        return KEY_BYTES + len(key) + len(value)
    size_bytes = value_bytes(value) if entry.size_bytes is None or isinstance(value, Head) else entry.size_bytes
    return KEY_BYTES + len(key) + size_bytes + ELEMENT_BYTES * len(value)


def rows_of(generation: int) -> bytes:
    """Return the prefix of the rows of a generation."""
    return b"cache:%b" % generation.to_bytes(6, "big")


def write_row(system: Space, name: bytes, data: bytes | None, *, existed: bool) -> None:
    """Set or delete a row. It has no version, and neither watchers nor WATCH see the change."""
    if system.frozen is not None and name in system.frozen:
        system.encode_frozen(name)
    system.table[name] = None if data is None else Entry(data, 0, 0)
    system.mark_dirty(name)
    system.count += (data is not None) - existed
    system.store.element_count += _ROW_ELEMENT_COUNT
    if not existed:
        system.fresh.append(name)
        if len(system.fresh) >= RUN_COUNT:
            system.sort_fresh()


def _raised(frequency: int, use_count: int, draw: int) -> int:
    """Return a frequency after some uses. The higher it is, the more uses a step takes on average."""
    while use_count > 0 and frequency < 255:
        needed_count = max(0, frequency - _NEW_FREQUENCY) * _LOG_FACTOR + 1
        frequency += draw % needed_count < use_count
        use_count -= needed_count
    return frequency


class Ledger:
    """The rows of one database.

    Invariants between commands: each key before `usage.next_key`, and each key written since the count began, has a
    record with its size; `usage.used_bytes` is `KEY_BYTES` plus the sum of these sizes.
    """

    def __init__(self, space: Space, usage: Usage) -> None:
        self.space = space
        self.usage = usage
        self._system = space.store.system_space
        scope, _, self.order = usage.policy.partition("-")
        self._is_volatile = scope == "volatile"
        self.counts_reads = self.order in ("lru", "lfu")
        # What the current command has done: keys that it may have changed, keys that it has read, and a flush.
        self.changed: dict[bytes, None] = {}
        self.read_counts: dict[bytes, int] = {}
        self.is_flushed = False
        # Bytes that writes have added on this node.
        self.added_bytes = 0
        prefix = rows_of(usage.generation)
        self._records, self._ranks, self._ranks_end = prefix + b"k", prefix + b"o", prefix + b"p"
        # All rank rows below a bound, in order. It saves a search per eviction, and no result depends on its size.
        self._window: list[bytes] = []
        self._window_end = self._ranks

    def counts(self, key: bytes) -> bool:
        """Return whether the limit applies to a key."""
        return not key.startswith(SERVICE_PREFIX)

    def _span_from(self, key: bytes) -> tuple[bytes, bytes | None, bytes | None]:
        """Return the bounds of the next keys to count, and where the count continues after them."""
        return (key, SERVICE_PREFIX, SERVICE_END) if key < SERVICE_PREFIX else (max(key, SERVICE_END), None, None)

    def note_flush(self) -> None:
        """Record that the current command removes all keys."""
        self.space.on_undo(self._restore, self.changed, self.is_flushed)
        self.changed, self.is_flushed = {}, True

    def _restore(self, changed: dict[bytes, None], is_flushed: bool) -> None:  # noqa: FBT001  (an undo step)
        self.changed, self.is_flushed = changed, is_flushed

    def record_of(self, key: bytes) -> KeyRecord | None:
        """Return the record of a key; None if it is not counted."""
        entry = self._system.find_as(self._records + key, bytes)
        return None if entry is None else KeyRecord._make(_RECORD.unpack(entry.value))

    def settle(self, revision: int) -> None:
        """Update the rows after a command that began at a revision.

        `changed` may also contain keys whose change was undone, and these may differ between replicas. So only the
        state of a key decides what happens, and the order of the keys does not matter.
        """
        table, changed = self.space.table, self.changed
        for key in self.space.slices.paced(changed):
            if key in table and self.counts(key):
                entry = table[key]
                if entry is None:
                    self._write(key, self.record_of(key), None)
                elif entry.version > revision:
                    self._note_write(key, entry)
        changed.clear()
        if self.read_counts:
            for key, count in self.space.slices.paced(self.read_counts.items()):
                self.note_reads(key, count)
            self.read_counts.clear()

    def _note_write(self, key: bytes, entry: Entry[Value]) -> None:
        old, size_bytes = self.record_of(key), counted_bytes(key, entry)
        self.added_bytes += size_bytes if old is None else max(0, size_bytes - old.size_bytes)
        self._write(key, old, self._used(key, old, size_bytes, entry.expires_ms, use_count=1))

    def note_reads(self, key: bytes, count: int) -> None:
        """Record that a key was read, without loading its value."""
        old = self.record_of(key) if self.counts_reads else None
        if old is not None:
            self._write(key, old, self._used(key, old, old.size_bytes, old.rank, use_count=count))

    def _used(self, key: bytes, old: KeyRecord | None, size_bytes: int, expires_ms: int, use_count: int) -> KeyRecord:
        """Return the record of a key that is used now. Except for volatile-ttl, only `bool(expires_ms)` matters."""
        now_ms, revision = self.space.store.time_ms, self.space.store.revision
        frequency = _NEW_FREQUENCY
        if old is not None and self.order == "lfu":
            frequency = _raised(old.frequency_at(now_ms), use_count, self._draw(key))
        rank = self._rank(key, now_ms, frequency, expires_ms)
        if old is not None and rank and old.rank and (rank == old.rank or self.order == "random"):
            rank, revision = old.rank, old.revision
        return KeyRecord(size_bytes, now_ms, frequency, rank, revision)

    def _rank(self, key: bytes, used_ms: int, frequency: int, expires_ms: int) -> int:
        if not self.order or (self._is_volatile and not expires_ms):
            return 0
        match self.order:
            case "lru" | "oldest":
                return 1 + used_ms
            case "lfu":  # all frequencies decay alike, so this sum keeps their order as time passes
                return 1 + used_ms // _DECAY_MS + frequency
            case "ttl":
                return expires_ms
        return 1 + self.usage.floor + self._draw(key) % _RANDOM_SPAN

    def _draw(self, key: bytes) -> int:
        store = self.space.store
        return xxh3_64_intdigest(b"%d %d %b" % (store.applied_index, store.revision, key))

    def _write(self, key: bytes, old: KeyRecord | None, new: KeyRecord | None) -> None:
        if old == new:
            return
        system, window = self._system, self._window
        write_row(system, self._records + key, None if new is None else _RECORD.pack(*new), existed=old is not None)
        self.usage.used_bytes += (new.size_bytes if new else 0) - (old.size_bytes if old else 0)
        old_row, new_row = self._rank_row(key, old), self._rank_row(key, new)
        if old_row == new_row:
            return
        if old_row:
            write_row(system, old_row, None, existed=True)
            if old_row < self._window_end:
                del window[bisect_left(window, old_row)]
        if new_row:
            write_row(system, new_row, b"", existed=False)
            if new_row < self._window_end:
                insort(window, new_row)
                if len(window) > 2 * WINDOW_COUNT:
                    self._window_end = window[WINDOW_COUNT]
                    del window[WINDOW_COUNT:]

    def _rank_row(self, key: bytes, record: KeyRecord | None) -> bytes:
        return self._ranks + _RANK.pack(record.rank, record.revision) + key if record and record.rank else b""

    def has_victim(self) -> bool:
        """Return whether a key can be evicted. Complexity: O(1), amortised."""
        if not self._window and self._window_end < self._ranks_end:
            self._window = list(islice(keys_in_order(self._system, self._window_end, self._ranks_end), WINDOW_COUNT))
            self._window_end = self._window[-1] + b"\0" if len(self._window) == WINDOW_COUNT else self._ranks_end
        return bool(self._window)

    def can_evict(self) -> bool:
        """Like `has_victim`, but False while the parked command has reserved the next victim."""
        return self.has_victim() and not self.space.is_reserved(self._window[0][len(self._ranks) + _RANK.size :])

    @property
    def is_full(self) -> bool:
        """Whether the database is above its limit and nothing can be evicted."""
        usage = self.usage
        if usage.used_bytes <= usage.limit_bytes:
            return False
        return not self.order or (usage.next_key is None and not self.has_victim())

    def evict(self, target_bytes: int) -> int:
        """Evict keys down to a size, for at most one step; return their number. The ledger must be settled."""
        usage, space = self.usage, self.space
        evicted_count = work_count = 0
        while usage.used_bytes > target_bytes and work_count < STEP_KEY_COUNT and self.can_evict():
            key = self._window[0][len(self._ranks) + _RANK.size :]
            record = self.record_of(key)
            assert record is not None, "a rank belongs to a record"
            if space.delete(key):  # otherwise it has expired
                evicted_count += 1
            self._write(key, record, None)
            usage.floor = record.rank
            work_count += 1 + record.size_bytes // _STEP_BYTES_PER_KEY
        self.changed.clear()
        return evicted_count

    def count_more(self) -> None:
        """Count the next keys from before the limit was set. They rank as unused since then, oldest write first."""
        usage, space = self.usage, self.space
        start = usage.next_key
        assert start is not None, "some keys are not counted"
        start, end, next_start = self._span_from(start)
        used_ms, work_count = max(0, usage.since_ms - 1), 0
        for key in list(islice(keys_in_order(space, start, end), STEP_KEY_COUNT)):
            work_count += 1
            if self.counts(key) and self.record_of(key) is None and (entry := space.find(key)) is not None:
                size_bytes, rank = counted_bytes(key, entry), self._rank(key, used_ms, _NEW_FREQUENCY, entry.expires_ms)
                self._write(key, None, KeyRecord(size_bytes, used_ms, _NEW_FREQUENCY, rank, entry.version))
                work_count += size_bytes // _STEP_BYTES_PER_KEY
            if work_count >= STEP_KEY_COUNT:
                usage.next_key = key + b"\0"
                break
        else:
            usage.next_key = next_start
            if next_start is not None:
                self.count_more()
        usage.ceiling_bytes = max(usage.ceiling_bytes, usage.used_bytes)


class CacheLedger(Ledger):
    """The rows of the entries of Django's caches, which share database 0 with sessions and other keys.

    The entry with the oldest write is evicted first. An order by use would put every read of a cache into the log.
    """

    def counts(self, key: bytes) -> bool:
        """Return whether a key is an entry of a cache, and not a session."""
        return key.startswith(CACHE_PREFIX) and SESSION_MARK not in key

    def _span_from(self, key: bytes) -> tuple[bytes, bytes | None, bytes | None]:
        return max(key, CACHE_PREFIX), prefix_end(CACHE_PREFIX), None

    @property
    def is_full(self) -> bool:
        """Never, because every key that counts can be evicted."""
        return False
