"""The keys of a database in order, merged from the table and the last checkpoint."""

from collections import OrderedDict
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import Final, TypeAlias

from xxhash import xxh3_64_intdigest

from quorate.base.common.commands import Command
from quorate.base.common.keys import prefix_end
from quorate.base.common.limits import LOOKED_UP
from quorate.base.common.reply import NeedsLogError
from quorate.base.datatypes.values import due_of
from quorate.node.store.random_stream import Stream
from quorate.node.store.state.scan_cursors import PAGE_COUNT_MAX, Plan
from quorate.node.store.state.space import SERVICE_END, SERVICE_PREFIX, Flushed, Space, Store

DELETED: Final = -1
"""Takes the place of an expiry time in the results of `walk`."""
# After this many deleted or expired keys in a row, a search records a gap. Steps over deleted keys grow up to a limit.
_GAP_KEY_COUNT, _STEP_KEY_COUNT_MAX = 32, 4_096
_ABOVE_ALL_KEYS: Final = b"\xff" * 4_096
_DRAW_COUNT_MAX: Final = 4
# Number of keys up to which a node searches for a cursor issued by another node. Above it, the scan starts again.
SEARCH_COUNT_MAX: Final = 100_000
# Up to this number of keys, a random key is selected from a list of all.
_DRAW_WHOLE_COUNT: Final = 64
CURSOR_COUNT_MAX: Final = 4096

_Keys: TypeAlias = Callable[[bytes, bytes | None], Iterator[bytes]]


def _fresh_keys(space: Space, start: bytes, end: bytes | None) -> Iterator[bytes]:
    """Yield the keys that may not be stored yet, in order, with duplicates."""
    if space.fresh:
        space.sort_fresh()
    return space.runs.between(start, end)


def _stored_span(space: Space, start: bytes, end: bytes | None) -> tuple[bytes, bytes] | None:
    """Return the bounds in the base of the keys that no flush has removed; None if there can be none."""
    flushed = max(space.flushed, space.flushing)
    if flushed is Flushed.EXCEPT_SERVICES:
        start, end = max(start, SERVICE_PREFIX), min(end or SERVICE_END, SERVICE_END)
    if flushed is Flushed.ALL or (end is not None and start >= end):
        return None
    return space.prefix + start, bytes((space.db + 1,)) if end is None else space.prefix + end


def _stored_keys(space: Space, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
    """Yield stored keys and values in order."""
    if span := _stored_span(space, start, end):
        for key, data in space.store.base.scan(*span):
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


def _skip_deleted(space: Space, start: bytes, end: bytes | None, count: int) -> bytes | None:
    """Return a position before which no key from `start` on exists, after about `count` deleted keys; None: the end."""
    table, end = space.table, _ABOVE_ALL_KEYS if end is None else end
    # A fresh key that is not in the table is stored, so the second loop finds it.
    position = space.runs.first(start, end, table.get, 8 * count)
    passed_count = 0
    span = _stored_span(space, start, position)
    for passed_count, stored in enumerate(space.store.base.scan_keys(*span) if span else ()):
        key = stored[1:]
        if passed_count == count or table.get(key, stored) is not None:
            position = key
            break
    # Not `spend`: replicas drop deleted keys at different times. This only ends the slice of `apply` and brings the
    # checkpoint that drops them forward.
    space.store.element_count += LOOKED_UP * (passed_count + 2 * count)
    if start < position:
        space.runs.deleted.add(start, position)
    return position if position < end else None


def walk(space: Space, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, int]]:
    """Like `walk_all`, but without the keys that have moved to ranges and are not deleted yet."""
    prefixes = space.store.moves.hidden.get(space.db)
    return _walk_around(space, start, end, prefixes) if prefixes else walk_all(space, start, end)


def _walk_around(space: Space, start: bytes, end: bytes | None, prefixes: list[bytes]) -> Iterator[tuple[bytes, int]]:
    for prefix in prefixes:
        if start < (stop := prefix if end is None else min(prefix, end)):
            yield from walk_all(space, start, stop)
        if (following := prefix_end(prefix)) is None:
            return
        start = max(start, following)
    if end is None or start < end:
        yield from walk_all(space, start, end)


def walk_all(space: Space, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, int]]:
    """Yield the keys with start <= key < end and their expiry times, in order; also those that have expired.

    After each step over many deleted keys it also yields the position that it has reached, with `DELETED`. These
    results differ between replicas. The database must not change during the iteration.

    Complexity: O(log n) for the first key and then O(1) each. A long run of deleted keys is passed only once.
    """
    table = space.table
    while True:
        deleted_count = 0
        for key, data in _merged(space, start, end):
            entry = table.get(key, data)
            if entry is not None:
                deleted_count = 0
                yield key, due_of(entry) if isinstance(entry, bytes) else entry.expires_ms
                continue
            space.store.element_count += LOOKED_UP
            deleted_count += 1
            if deleted_count == _GAP_KEY_COUNT:
                break
        else:
            return
        start, count = key, _GAP_KEY_COUNT
        while (position := _skip_deleted(space, space.runs.deleted.skip(start), end, count)) != start:
            if position is None:
                return
            if count == _STEP_KEY_COUNT_MAX:
                yield position, DELETED
                space.store.on_slow()  # the caller goes on, perhaps for seconds, and no budget counts these keys
            start, count = position, min(2 * count, _STEP_KEY_COUNT_MAX)


def is_expired(store: Store, expires_ms: int) -> bool:
    """Return whether a key with this expiry time is invisible; raise NeedsLogError if only the wall clock says so."""
    if not 0 < expires_ms <= store.horizon_ms:
        return False
    if expires_ms > store.time_ms:
        raise NeedsLogError
    return True


def keys_in_order(space: Space, start: bytes = b"", end: bytes | None = None) -> Iterator[bytes]:
    """Yield the visible keys with start <= key < end in order; the database must not change during the iteration.

    Args:
        space: the database.
        start: inclusive lower bound.
        end: exclusive upper bound; None: no upper bound.

    Raises:
        NeedsLogError: in a query, if a key has expired only by the wall clock.

    Complexity: O(log n) for the first key and then O(1) each. A long run of invisible keys is passed only once.
    """
    store = space.store
    while True:
        first, expired_count = start, 0
        for key, expires_ms in walk(space, start, end):
            if not expires_ms or (expires_ms != DELETED and not is_expired(store, expires_ms)):
                expired_count = 0
                yield key
            elif expires_ms != DELETED:
                first = first if expired_count else key
                expired_count += 1
                if expired_count % _GAP_KEY_COUNT == 0:
                    if (start := space.runs.invisible.skip(key)) != key:
                        break
                    if store.undo is None:  # undoing a change of an expiry would not remove the gap
                        space.runs.invisible.add(first, key)
        else:
            return


def live_keys(space: Space, start: bytes, end: bytes | None) -> Iterator[bytes]:
    """Like `keys_in_order`, but including the expired keys that are not yet removed."""
    return (key for key, expires_ms in walk(space, start, end) if expires_ms != DELETED)


def random_key(space: Space) -> bytes | None:
    """Return a random key, the same on every replica.

    With few keys, the distribution is uniform. With many, a walk down the byte trie of the keys selects uniformly at
    every fork. So the result is uniform for keys that fill their ranges evenly, such as numbered keys, but not in
    general.

    Complexity: O(length of the key × width of a fork) seeks. If nearly all keys have expired, see `keys_in_order`.
    """
    stream = space.store.stream()
    if space.count <= _DRAW_WHOLE_COUNT:
        keys = list(keys_in_order(space))
        return keys[stream.below(len(keys))] if keys else None
    if space.store.format < 3:
        return _descend(partial(keys_in_order, space), stream)
    for _ in range(_DRAW_COUNT_MAX):
        # The trie includes expired keys, so that no seek has to pass them.
        for key, expires_ms in _first_rows(space, _descend(partial(live_keys, space), stream) or b""):
            if not is_expired(space.store, expires_ms):
                return key
    return next(keys_in_order(space), None)


def _first_rows(space: Space, start: bytes) -> Iterator[tuple[bytes, int]]:
    return islice((row for row in walk(space, start, None) if row[1] != DELETED), _DRAW_WHOLE_COUNT)


def _descend(keys: _Keys, stream: Stream) -> bytes | None:
    prefix = b""
    while True:
        forks = _forks(keys, prefix)
        if not forks:
            return None
        chosen = forks[stream.below(len(forks))]
        if len(chosen) == len(prefix):
            return chosen
        prefix = chosen


def _forks(keys: _Keys, prefix: bytes) -> list[bytes]:
    """Return the next-longer prefixes of existing keys, preceded by `prefix` itself if it is a key."""
    forks: list[bytes] = []
    start, end = prefix, prefix_end(prefix)
    while True:
        key = next(keys(start, end), None)
        if key is None:
            return forks
        forks.append(key[: len(prefix) + 1])
        following = prefix + b"\0" if key == prefix else prefix_end(forks[-1])
        if following is None or (end is not None and following >= end):
            return forks
        start = following


class Cursors:
    """Maps SCAN cursors of formats 1 and 2 to the key after which the scan continues.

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


def cursor_of(store: Store, plan: Plan, page: int) -> int:
    """Return the cursor for a page of a plan, and see that the plan is stored."""
    plan_id, args = store.plans.name(plan, is_local=store.is_querying)
    if args and store.is_querying:
        store.on_query_write(Command(store.system_space.db, args))
    elif args:
        keep_plan(store, args)
    return plan_id * PAGE_COUNT_MAX + page


def keep_plan(store: Store, args: list[bytes]) -> None:
    """Apply `KEEP_PLAN`. The revision stays the same, because no data of a client changes."""
    was_changed = store.is_changed
    store.system_space.put(*store.plans.changed_row(args))
    store.is_changed = was_changed
