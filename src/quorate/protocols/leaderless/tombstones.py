"""Tombstones: their age, when they may be purged, and which were purged.

A tombstone must be kept as long as any node may still deliver an older value. Then it is purged, depending on `purge`:
`grace`: once it is older than `tombstone_grace`; `repair`: once all owners have agreed on it in a comparison that began
after it arrived here, and all hints of older writes have expired (Scylla's issue 23712 ignored the hints); `never`.

A tombstone that was purged here and arrives again from another replica is ignored. But it still deletes an older live
value, whatever its age.

Danger: with `grace`, a replica that misses a delete for longer than the grace period brings the value back, as in every
such design, unless the host sets `is_owner_behind`. With `repair` a purge waits until all owners agree.

Source      Cassandra (gc_grace_seconds), Scylla (tombstone_gc), Riak (reap needs all primaries).
"""

import heapq
from dataclasses import dataclass, field
from typing import Final

import msgspec

from quorate.clocks import HybridStamp
from quorate.kernel import Duration, hash_key, marks
from quorate.protocols.leaderless.config import LeaderlessConfig
from quorate.protocols.leaderless.rules import Rule
from quorate.protocols.leaderless.step import Step

# Maximum numbers of tombstones that are purged per tick, and that are remembered.
_PURGE_COUNT_MAX: Final = 10_000
_PURGED_COUNT_MAX: Final = 100_000
_NS_PER_MS: Final = 1_000_000
# Tombstones without agreement are grouped by the first bits of their keys' hashes: a range covers some buckets.
_BUCKET_SHIFT: Final = 56
_BUCKET_COUNT: Final = 1 << 8


class Tombstone(msgspec.Struct):
    """The tombstone of a key."""

    deleted_ms: int
    # Hash of the cell.
    digest: int
    # This node's wall clock when the tombstone arrived; 0: unknown (no clock yet, or recovered from disk).
    since_ns: int
    # All owners agreed on it in a later comparison.
    is_agreed: bool = False


@dataclass
class Tombstones:
    """The tombstones among a node's cells.

    Invariant: a tombstone without agreement is open exactly if tombstones are purged by repair.
    """

    _config: LeaderlessConfig
    _rule: Rule
    _step: Step
    # Since the start of this node.
    purged_count: int = 0
    # Set by the host while an owner may have missed deletes. Age alone then ends no tombstone.
    is_owner_behind: bool = False
    _by_key: dict[bytes, Tombstone] = field(default_factory=dict)
    # Heap of (deletion time, key): tombstones that only need to reach an age. May contain outdated entries.
    _purgeable: list[tuple[int, bytes]] = field(default_factory=list)
    # Purge by repair: keys of tombstones without agreement, with their hashes.
    _open: list[dict[bytes, int]] = field(default_factory=lambda: [{} for _ in range(_BUCKET_COUNT)])
    # Key → digest of the tombstone that was purged; the oldest are forgotten.
    _purged: dict[bytes, int] = field(default_factory=dict)

    def __len__(self) -> int:
        """Return the number of tombstones."""
        return len(self._by_key)

    def track(self, key: bytes, cell: bytes) -> None:
        """Handle the new cell of a key; it is empty if the key was removed."""
        deleted_ms = self._rule.deleted_at_ms(cell)
        if deleted_ms is None:
            if self._by_key.pop(key, None) is not None:
                self._close(key)
            return
        self._by_key[key] = Tombstone(deleted_ms, hash_key(cell), self._step.wall_ns or 0)
        if self._config.purge == "grace":
            heapq.heappush(self._purgeable, (deleted_ms, key))
        elif self._config.purge == "repair":
            key_hash = hash_key(key)
            self._open[key_hash >> _BUCKET_SHIFT][key] = key_hash

    def _close(self, key: bytes) -> None:
        self._open[hash_key(key) >> _BUCKET_SHIFT].pop(key, None)

    def on_first_wall_clock(self, wall_ns: int) -> None:
        """Handle the first wall clock: tombstones recovered from disk count as having arrived now."""
        for tombstone in self._by_key.values():
            tombstone.since_ns = tombstone.since_ns or wall_ns

    # -- agreement --------

    def on_synchronized(self, start: int, end: int, wall_ns: int) -> None:
        """Handle that all owners agreed on a range of hashes in a comparison that began at a wall time.

        Complexity: O(tombstones without agreement in the buckets of the range); a bucket has 2⁻⁸ of all hashes.
        """
        for bucket in self._open[start >> _BUCKET_SHIFT : (end - 1 >> _BUCKET_SHIFT) + 1]:
            for key, key_hash in list(bucket.items()):
                if start <= key_hash < end and 0 < self._by_key[key].since_ns < wall_ns:
                    self._agree(key)

    def on_purged(self, tombstones: tuple[tuple[bytes, int], ...]) -> None:
        """Handle tombstones that another owner has purged: it did so because all owners had them, including this one.

        Otherwise the last owner could never reach agreement with those that purged earlier.
        """
        for key, digest in tombstones:
            tombstone = self._by_key.get(key)
            if tombstone is not None and not tombstone.is_agreed and tombstone.digest == digest:
                marks.hit("leaderless: a tombstone goes because another owner purged it")
                self._agree(key)

    def _agree(self, key: bytes) -> None:
        tombstone = self._by_key[key]
        tombstone.is_agreed = True
        self._close(key)
        if self._config.purge == "repair":
            heapq.heappush(self._purgeable, (tombstone.deleted_ms, key))

    # -- purge --------

    @property
    def purge_age(self) -> Duration:
        """The minimum age of a tombstone before its purge."""
        config = self._config
        if config.purge == "grace":
            return config.tombstone_grace
        # After this, all hints and repairs of older writes have ended.
        return Duration(config.hint_window + config.request_timeout)

    def take_due(self) -> list[bytes]:
        """Forget the tombstones that are due, and return their keys. Complexity: O(due · log tombstones)."""
        due: list[bytes] = []
        if self.is_owner_behind and self._config.purge == "grace":
            return due
        limit_ms = ((self._step.wall_ns or 0) - self.purge_age) // _NS_PER_MS
        for _ in range(_PURGE_COUNT_MAX):
            if not self._purgeable or self._purgeable[0][0] >= limit_ms:
                break
            deleted_ms, key = heapq.heappop(self._purgeable)
            tombstone = self._by_key.get(key)
            if tombstone is None or tombstone.deleted_ms != deleted_ms:
                continue  # written again since
            if self._config.purge == "repair" and not tombstone.is_agreed:
                continue
            marks.hit("leaderless: a tombstone is purged")
            due.append(key)
            del self._by_key[key]
            self._close(key)
            self._purged.pop(key, None)
            self._purged[key] = tombstone.digest
            if len(self._purged) > _PURGED_COUNT_MAX:
                del self._purged[next(iter(self._purged))]
        self.purged_count += len(due)
        return due

    def was_purged(self, key: bytes, digest: int) -> bool:
        """Return whether a tombstone with this digest was purged here."""
        return self._purged.get(key) == digest

    def is_outdated(self, key: bytes, cell: bytes) -> bool:
        """Return whether a cell is a tombstone that was purged here, or would be purged at once."""
        deleted_ms = self._rule.deleted_at_ms(cell)
        if deleted_ms is None:
            return False
        wall_ns = self._step.wall_ns
        is_old = wall_ns is not None and deleted_ms < (wall_ns - self.purge_age) // _NS_PER_MS
        is_due = is_old and self._config.purge == "grace" and not self.is_owner_behind
        return self.was_purged(key, hash_key(cell)) or is_due

    def may_have_purged(self, stamp: HybridStamp) -> bool:
        """Return whether a tombstone with this stamp may have been purged."""
        return self._config.purge != "never" and (self._step.wall_ns or 0) - stamp.wall_ns > self.purge_age
