"""MemoryBudget: divides `storage.memory_bytes_max` among the parts of a node.

An eighth is for the log entries that stay after a checkpoint. The changes that no checkpoint has stored yet may take
three quarters: checkpoints begin well below that, and writes slow down as it comes near. Cached values get what the
changes leave, but at most half, because the allocator cannot always use their memory for anything else. The
filters of the state files take up to a sixteenth from the cached values.
"""

import math
from collections.abc import Hashable, Sequence
from typing import Final

from quorate.kernel import Instant, milliseconds
from quorate.node.server.config import Config
from quorate.node.storage import Base, LMDBBase
from quorate.node.store import KeyValueStore

PAGE_BYTES: Final = 4_608
"""What a checkpoint holds of the state file for a changed key: its page, and a share of the pages above it."""
CHECKPOINT_SHARE: Final = 0.4
"""The share of the memory for changes at which checkpoints begin."""
STEP_INTERVAL: Final = milliseconds(10)
# The share that is allowed at full speed. Above it, writes continue in short steps, so that no client waits long: each
# step allows a part of the rest, but at least the minimum.
_FULL_SPEED_SHARE, _STEP_PART, _STEP_SHARE_MIN = 0.7, 0.02, 0.002
# A cache shrinks by at most this much at a time, which takes about 2 ms.
_CACHE_STEP_BYTES: Final = 1 << 20
_TRAILING_BYTES_MAX: Final = 64 << 20
# Up to this many changed keys, a rough estimate of their pages is enough.
_FEW_KEY_COUNT: Final = 500
# With this many new keys, and this many for each page of keys, a later checkpoint would save little per key.
_RIPE_KEY_COUNT_MIN, _RIPE_PER_PAGE = 20_000, 4
# Changed pages of collections may take little memory. But a commit of more would delay the syncs of the log.
_RIPE_PAGE_COUNT: Final = 5_000


def trailing_bytes_max(config: Config) -> int:
    """Return how much of its log a group keeps in memory after a checkpoint."""
    return min(config.storage.memory_bytes_max // (8 * config.group_count), _TRAILING_BYTES_MAX)


def cache_bytes_max(config: Config) -> int:
    """Return the size of a group's cache before `divide_cache` adapts it."""
    return config.limits.cache_bytes_max or config.storage.memory_bytes_max // (2 * config.group_count)


class StoredSizes:
    """The sizes of a state file after a checkpoint, which limit the pages that the next one writes."""

    def __init__(self, base: Base) -> None:
        self._value_bytes = base.value_bytes if isinstance(base, LMDBBase) else 0
        self._key_bytes = base.usage.used_bytes - self._value_bytes

    def changed_bytes(self, store: KeyValueStore) -> int:
        """Return the memory of the changed values of a store, and of the pages that their checkpoint writes."""
        key_count, size_bytes = store.unstored()
        if key_count <= _FEW_KEY_COUNT or not self._value_bytes:
            return size_bytes + min(key_count * PAGE_BYTES, self._key_bytes + self._value_bytes + size_bytes // 2)
        # The value of a new key is appended. A removal changes a page of both tables.
        added_count = _added_count(store)
        old_count, removed_count = max(0, key_count - max(0, added_count)), min(key_count, max(0, -added_count))
        hit_bytes = _hit_bytes(key_count, self._key_bytes) + _hit_bytes(old_count, self._value_bytes)
        return size_bytes + min((key_count + removed_count) * PAGE_BYTES, hit_bytes + size_bytes // 4)

    def is_ripe(self, store: KeyValueStore) -> bool:
        """Return whether waiting for more changes would only cost memory, and time in a commit or a restart."""
        if len(store.pages.dirty) >= _RIPE_PAGE_COUNT:
            return True
        return _added_count(store) >= max(_RIPE_KEY_COUNT_MIN, _RIPE_PER_PAGE * self._key_bytes // PAGE_BYTES)


def _added_count(store: KeyValueStore) -> int:
    return sum(space.count - space.stored_count for space in store.spaces)


def _hit_bytes(count: int, table_bytes: int) -> int:
    """Return the expected size of the pages that some random rows of a table are in."""
    return int(-table_bytes * math.expm1(-count * PAGE_BYTES / table_bytes))


class MemoryBudget:
    """The memory that the changes of each part take, as last reported."""

    def __init__(self) -> None:
        self.changed_bytes = 0
        # Parts apply no entries while the result of `report` is above it.
        self.allowed_share = _FULL_SPEED_SHARE
        self._step_at = Instant(0)
        self._by_part: dict[Hashable, int] = {}

    def report(self, part: Hashable, changed_bytes: int, config: Config) -> float:
        """Record the memory of a part's changes; return the share of the memory for changes that all parts use.

        The result is 0 for a part with few changes, which neither a checkpoint nor slower writes would help.
        """
        grown_bytes = changed_bytes - self._by_part.get(part, 0)
        self.changed_bytes += grown_bytes
        self._by_part[part] = changed_bytes
        bytes_max = 0.75 * config.storage.memory_bytes_max
        share = self.changed_bytes / bytes_max
        is_small = 2 * changed_bytes * len(self._by_part) < self.changed_bytes
        if grown_bytes < 0:
            self.allowed_share = max(_FULL_SPEED_SHARE, min(share, self.allowed_share))
        elif is_small and share > self.allowed_share:  # the clients of other parts must not wait for its growth
            self.allowed_share += grown_bytes / bytes_max
        return 0 if is_small else share

    def allow_more(self, now: Instant) -> None:
        """Raise `allowed_share` by one step, unless another part has just done so."""
        if now >= self._step_at:
            self._step_at = Instant(now + STEP_INTERVAL)
            self.allowed_share += max(_STEP_SHARE_MIN, _STEP_PART * (1 - self.allowed_share))

    def divide_cache(self, stores: Sequence[KeyValueStore], config: Config) -> bool:
        """Give each group an equal share of the cache, or more while the others do not use theirs.

        Return whether the caches must shrink further.
        """
        limit = config.storage.memory_bytes_max
        total_bytes = min(limit // 2, max(limit // 8, 7 * limit // 8 - self.changed_bytes))
        total_bytes -= sum(store.base.filter_bytes for store in stores if isinstance(store.base, LMDBBase))
        free_bytes = total_bytes - sum(store.cache.clean_bytes for store in stores)
        for store in stores:
            cache, count = store.cache, len(stores)
            cache.bytes_max = config.limits.cache_bytes_max or max(
                total_bytes // count, cache.clean_bytes + max(free_bytes, -_CACHE_STEP_BYTES) // count
            )
            cache.trim()
        return free_bytes < -_CACHE_STEP_BYTES and not config.limits.cache_bytes_max
