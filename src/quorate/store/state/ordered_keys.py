"""The keys of a database in order, merged from the table and the last checkpoint."""

from collections import OrderedDict
from collections.abc import Iterator
from typing import Final

from xxhash import xxh3_64_intdigest

from quorate.store.limits import LOOKED_UP
from quorate.store.state.space import SERVICE_END, SERVICE_PREFIX, Flushed, NeedsLogError, Space
from quorate.store.state.values import Entry, Value, due_of

# Number of keys up to which a node searches for a cursor issued by another node. Above it, the scan starts again.
SEARCH_COUNT_MAX: Final = 100_000
# Up to this number of keys, a random key is selected from a list of all.
_DRAW_WHOLE_COUNT: Final = 64
CURSOR_COUNT_MAX: Final = 4096


def prefix_end(prefix: bytes) -> bytes | None:
    """Return the smallest key greater than all keys with a prefix; None if there is no such key."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes((kept[-1] + 1,)) if kept else None


def _fresh_keys(space: Space, start: bytes, end: bytes | None) -> Iterator[bytes]:
    """Yield the keys that may not be stored yet, in order, with duplicates."""
    if space.fresh:
        space.sort_fresh()
    return space.runs.between(start, end)


def _stored_keys(space: Space, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
    """Yield stored keys and values in order."""
    flushed = max(space.flushed, space.flushing)
    if flushed is Flushed.EXCEPT_SERVICES:
        start, end = max(start, SERVICE_PREFIX), min(end or SERVICE_END, SERVICE_END)
    if flushed is Flushed.ALL or (end is not None and start >= end):
        return
    stop = bytes((space.db + 1,)) if end is None else space.prefix + end
    for key, data in space.store.base.scan(space.prefix + start, stop):
        yield key[1:], data


def _merged(space: Space, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes | None]]:
    """Yield every key once, in order, with its stored value, or None if it is not stored."""
    stored = _stored_keys(space, start, end)
    waiting = next(stored, None)
    last: bytes | None = None
    for key in _fresh_keys(space, start, end):
        if key == last:
            continue
        last = key
        while waiting is not None and waiting[0] < key:
            yield waiting
            waiting = next(stored, None)
        if waiting is not None and waiting[0] == key:
            # A checkpoint that is finishing has stored it, and the cache may already have dropped it from the table.
            yield waiting
            waiting = next(stored, None)
        else:
            yield key, None
    while waiting is not None:
        yield waiting
        waiting = next(stored, None)


def keys_in_order(space: Space, start: bytes = b"", end: bytes | None = None) -> Iterator[bytes]:
    """Yield the visible keys with start <= key < end in order; the database must not change during the iteration.

    Args:
        space: the database.
        start: inclusive lower bound.
        end: exclusive upper bound; None: no upper bound.

    Raises:
        NeedsLogError: in a query, if a key has expired only by the wall clock.

    Complexity: O(log n) for the first key and then O(1) each.
    """
    store = space.store
    for key, data in _merged(space, start, end):
        entry: Entry[Value] | None
        if key in space.table:
            entry = space.table[key]
            if entry is None:
                # Not `spend`: replicas drop deleted keys at different times. This only ends the slice of `apply` and
                # brings the checkpoint that drops them forward.
                store.element_count += LOOKED_UP
                continue
            expires_ms = entry.expires_ms
        elif data is not None:
            expires_ms = due_of(data)
        else:
            continue
        if expires_ms and expires_ms <= store.horizon_ms:
            if expires_ms > store.time_ms:
                raise NeedsLogError
            continue
        yield key


def live_keys(space: Space, start: bytes, end: bytes | None) -> Iterator[bytes]:
    """Like `keys_in_order`, but including the expired keys that are not yet removed."""
    table = space.table
    return (key for key, data in _merged(space, start, end) if table.get(key, data) is not None)


def random_key(space: Space) -> bytes | None:
    """Return a random key, the same on every replica.

    With few keys, the distribution is uniform. With many, a walk down the byte trie of the keys selects uniformly at
    every fork. So the result is uniform for keys that fill their ranges evenly, such as numbered keys, but not in
    general.

    Complexity: O(length of the key × width of a fork) seeks.
    """
    stream = space.store.stream()
    if space.count <= _DRAW_WHOLE_COUNT:
        keys = list(keys_in_order(space))
        return keys[stream.below(len(keys))] if keys else None
    prefix = b""
    while True:
        forks = _forks(space, prefix)
        if not forks:
            return None
        chosen = forks[stream.below(len(forks))]
        if len(chosen) == len(prefix):
            return chosen
        prefix = chosen


def _forks(space: Space, prefix: bytes) -> list[bytes]:
    """Return the next-longer prefixes of existing keys, preceded by `prefix` itself if it is a key."""
    forks: list[bytes] = []
    start, end = prefix, prefix_end(prefix)
    while True:
        key = next(keys_in_order(space, start, end), None)
        if key is None:
            return forks
        forks.append(key[: len(prefix) + 1])
        following = prefix + b"\0" if key == prefix else prefix_end(forks[-1])
        if following is None or (end is not None and following >= end):
            return forks
        start = following


class Cursors:
    """Maps SCAN cursors to the key after which the scan continues.

    A cursor is a checksum of that key, so it is valid on every node. The table only avoids the search for the key with
    that checksum. If the key no longer exists, the scan starts again. The guarantees of SCAN allow this: it returns
    every key that exists from start to end, and may return some twice.
    """

    def __init__(self) -> None:
        self._keys: OrderedDict[tuple[int, int], bytes] = OrderedDict()

    def give(self, db: int, key: bytes) -> int:
        """Return the cursor to continue after a key; never 0."""
        cursor = fingerprint(key)
        self._keys.pop((db, cursor), None)
        self._keys[db, cursor] = key
        if len(self._keys) > CURSOR_COUNT_MAX:
            self._keys.popitem(last=False)
        return cursor

    def key_of(self, db: int, cursor: int) -> bytes | None:
        """Return the key of a recent cursor of this node."""
        return self._keys.get((db, cursor))

    def start(self, space: Space, cursor: int) -> bytes:
        """Return the lower bound of the keys after a cursor.

        Complexity: O(1) for a cursor issued by this node, else O(keys), bounded in a query.
        """
        if cursor == 0:
            return b""
        # Applied commands must not depend on the state of a single node.
        is_local = space.store.is_querying
        known = self.key_of(space.db, cursor) if is_local else None
        if known is not None:
            return known + b"\0"
        if is_local and space.count > SEARCH_COUNT_MAX:
            return b""
        for key in keys_in_order(space):
            if fingerprint(key) == cursor:
                return key + b"\0"
        return b""


def fingerprint(key: bytes) -> int:
    """Return a 48-bit checksum, never 0, that fits the integers of every client."""
    return (xxh3_64_intdigest(key) >> 16) | 1
