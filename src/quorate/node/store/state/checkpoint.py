"""Checkpoints: write changed keys to the base while reads and writes continue.

Freeze: set the changed keys aside in O(1). From now on, a frozen value is encoded before it changes.
Encode: encode the remaining frozen values in slices, yielding to the event loop in between.
Commit: the base makes values, expiry index and metadata durable atomically.
Thaw:   values that have not changed since are clean and can be evicted from memory.

Format of stored keys: database (1 byte) + key; for the rows that begin with 0xFF, see `expiry_index.py`. A failed
checkpoint leaves the base unchanged, and the next one writes all changes.
"""

import asyncio
from collections import Counter
from copy import deepcopy
from functools import partial
from typing import Final

from quorate.base.datatypes.values import due_of
from quorate.kernel import LogIndex, errors
from quorate.node.storage import Erasure, checkpoint_any
from quorate.node.store.runs import Runs
from quorate.node.store.state.checkpoint_format import Meta, decode_meta, encode_meta, pack_reply, unpack_reply
from quorate.node.store.state.expiry_index import EXPIRY_PREFIX, cell_of, row_of
from quorate.node.store.state.footprint import decoded_bytes
from quorate.node.store.state.space import SERVICE_END, SERVICE_PREFIX, Flushed, Space, Store

# Maximum keys or encoded bytes of a slice, about a millisecond of work. A collection is never split.
SLICE_KEY_COUNT: Final = 500
SLICE_BYTES: Final = 128 * 1024

# Looking up the row of one flushed key in the expiry index costs as much as passing this many rows.
_LOOKUP_ROW_COUNT: Final = 20


def _freeze(store: Store) -> Meta:
    """Set the changed keys aside; return the current metadata, with replies not packed yet."""
    assert not store.slices.is_active, "no command is half done"
    for space in store.all_spaces:
        assert space.frozen is None, "one checkpoint at a time"
        space.frozen, space.dirty = space.dirty, {}
        space.frozen_table = space.table
        space.frozen_expiries, space.old_expiries = space.old_expiries, {}
        space.frozen_bytes, space.dirty_bytes = space.dirty_bytes, 0
        space.flushing, space.flushed = space.flushed, Flushed.NOTHING
    store.expiries.freeze()
    return Meta(
        store.format,
        store.applied_index,
        store.applied_term,
        store.revision,
        store.time_ms,
        [space.count for space in store.spaces],
        store.sessions.dump(),
        store.host_bytes,
        dict(store.removals),
        deepcopy(store.log_time),
        eviction=deepcopy(store.eviction.state),
        key_classes=[
            (space.expiring_count, space.service_count, space.service_expiring_count) for space in store.spaces
        ],
    )


async def _encode(space: Space, changes: dict[bytes, bytes | None]) -> None:
    """Encode all frozen keys of a database and add them to `changes`.

    Awaits once per slice, not once per key, because there may be a million keys.
    """
    assert space.frozen is not None, "only frozen keys are encoded"
    # Some were encoded early, because they changed. Deleting from the front of a dict would be quadratic.
    keys, prefix, db = [*space.encoded, *space.frozen], space.prefix, space.db
    for start in range(0, len(keys), SLICE_KEY_COUNT):
        slice_bytes = 0
        for key in keys[start : start + SLICE_KEY_COUNT]:
            if key in space.frozen:
                slice_bytes += space.encode_frozen(key)
            data = changes[prefix + key] = space.encoded[key]
            if (old_ms := space.frozen_expiries.get(key)) is not None and (due_ms := due_of(data)) != old_ms:
                if old_ms:
                    changes[row_of(old_ms, db, key)] = None
                if due_ms:
                    changes[row_of(due_ms, db, key)] = b""
            if slice_bytes >= SLICE_BYTES:
                slice_bytes = 0
                await asyncio.sleep(0)
        await asyncio.sleep(0)


def _erasures(store: Store) -> list[Erasure]:
    """Return the stored rows that flushes have removed: keys, and their rows in the expiry index."""
    erasures: list[Erasure] = []
    row_count = sum(space.stored_expiring_count for space in store.spaces)
    filtered: dict[int, Flushed] = {}
    for space in store.spaces:
        if not space.flushing:
            continue
        is_looked_up = space.stored_expiring_count and _LOOKUP_ROW_COUNT * space.stored_count < row_count
        if space.stored_expiring_count and not is_looked_up:
            filtered[space.db] = space.flushing
        bounds = [space.prefix, bytes((space.db + 1,))]
        if space.flushing is Flushed.EXCEPT_SERVICES:
            bounds[1:1] = space.prefix + SERVICE_PREFIX, space.prefix + SERVICE_END
        for start, end in zip(bounds[::2], bounds[1::2], strict=True):
            erasures.append(Erasure(start, end, dependent=_expiry_row if is_looked_up else None))
    if filtered:
        erasures.append(Erasure(EXPIRY_PREFIX, None, covers=partial(_is_flushed_row, filtered)))
    return erasures


def _expiry_row(stored_key: bytes, data: bytes) -> bytes | None:
    due_ms = due_of(data)
    return row_of(due_ms, stored_key[0], stored_key[1:]) if due_ms else None


def _is_flushed_row(flushed: dict[int, Flushed], row: bytes) -> bool:
    _, db, key = cell_of(row)
    return db in flushed and flushed[db].covers(key)


def _note_stored(store: Store, meta: Meta) -> None:
    for space, count, classes in zip(store.spaces, meta.key_counts, meta.key_classes or (), strict=False):
        space.stored_count, space.stored_expiring_count = count, classes[0]


async def _thaw(space: Space) -> None:
    """Release the frozen state after a successful checkpoint."""
    while space.encoded:
        _thaw_slice(space)
        await asyncio.sleep(0)
    _drop_frozen(space)
    # All other keys are stored now.
    space.fresh, space.runs = list(space.dirty), Runs()


def _thaw_slice(space: Space) -> None:
    cache, encoded, dirty, table = space.store.cache, space.encoded, space.dirty, space.table
    is_same_table, admits = table is space.frozen_table, cache.admits
    for _ in range(min(SLICE_KEY_COUNT, len(encoded))):
        key, data = encoded.popitem()
        if is_same_table and key not in dirty:
            entry = table[key]
            if entry is None or data is None or (type(entry.value) is bytes and not admits(space.db, key, len(data))):
                del table[key]
            else:
                cache.note_clean(space.db, key, decoded_bytes(entry.value, len(data)))
    cache.trim()


def _drop_frozen(space: Space) -> None:
    if space.frozen_table is not space.table:
        space.store.waste.append(space.frozen_table)
    space.frozen, space.frozen_table, space.frozen_expiries, space.frozen_bytes = None, {}, {}, 0


def _unfreeze(space: Space) -> None:
    """Mark the frozen keys as changed again after a failed checkpoint."""
    if space.table is space.frozen_table:
        for key in [*space.encoded, *(space.frozen or ())]:
            space.mark_dirty(key)
    space.old_expiries |= space.flushed.spared(space.frozen_expiries)
    space.flushed = space.hidden
    space.flushing = Flushed.NOTHING
    space.encoded = {}
    _drop_frozen(space)


async def write_checkpoint(store: Store) -> LogIndex:
    """Make the current state durable; see `KeyValueStore.checkpoint`."""
    meta = _freeze(store)
    changes: dict[bytes, bytes | None] = {}
    try:
        for space in store.all_spaces:
            await _encode(space, changes)
        packed = []
        for client, sequence, reply in meta.sessions:
            packed.append((client, sequence, pack_reply(reply)))
            if len(packed) % SLICE_KEY_COUNT == 0:
                await asyncio.sleep(0)
        meta.sessions = packed
        await checkpoint_any(store.base, changes, encode_meta(meta), _erasures(store))
    except BaseException:
        for space in store.all_spaces:
            _unfreeze(space)
        store.expiries.unfreeze()
        raise
    store.expiries.thaw()
    for space in store.all_spaces:
        # Before the next await: flushed keys are deleted from the base, so the base can be read again.
        space.flushing = Flushed.NOTHING
    try:
        for space in store.all_spaces:
            await _thaw(space)
    finally:  # only now, because the keys that are being thawed still count as unstored
        _note_stored(store, meta)
    return LogIndex(meta.applied_index)


def read_checkpoint(store: Store) -> None:
    """Load the last checkpoint into a new store.

    Complexity: O(sessions); keys are read on demand. Before format 3 also O(keys with an expiry or of services).
    """
    data = store.base.meta
    if data is None:
        return
    meta = decode_meta(data)
    store.format = meta.format
    store.applied_index = LogIndex(meta.applied_index)
    store.applied_term = meta.applied_term
    store.revision = meta.revision
    store.time_ms = store.horizon_ms = meta.time_ms
    store.log_time = meta.log_time
    store.host_bytes = meta.host_bytes
    store.removals.update(meta.removals)
    try:
        store.sessions.load([(client, sequence, unpack_reply(reply)) for client, sequence, reply in meta.sessions])
    except (TypeError, ValueError, RecursionError) as cause:
        raise errors.Corrupt(f"cannot decode the sessions of the checkpoint: {cause}") from cause
    if len(meta.key_counts) > len(store.spaces):
        raise errors.ForeignData(
            f"the checkpoint has {len(meta.key_counts)} databases, but this store is configured for {len(store.spaces)}"
        )
    if meta.key_classes is None:
        meta.key_classes = _count_classes(store)
    for space, count, classes in zip(store.spaces, meta.key_counts, meta.key_classes, strict=False):
        space.count = count
        space.expiring_count, space.service_count, space.service_expiring_count = classes
    _note_stored(store, meta)
    store.eviction.load(meta.eviction)


def _count_classes(store: Store) -> list[tuple[int, int, int]]:
    """Return `Meta.key_classes` of the stored keys."""
    expiring_counts = Counter(row[9] for row, _ in store.base.scan(EXPIRY_PREFIX, None))
    classes = []
    for space in store.spaces:
        services = store.base.scan(space.prefix + SERVICE_PREFIX, space.prefix + SERVICE_END)
        by_expiring = Counter(due_of(data) > 0 for _, data in services)
        classes.append((expiring_counts[space.db], by_expiring.total(), by_expiring[True]))
    return classes
