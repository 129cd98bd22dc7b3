"""Checkpoints: write changed keys to the base while reads and writes continue.

Freeze: set the changed keys aside in O(1). From now on, a frozen value is encoded before it changes.
Encode: encode the remaining frozen values in slices, yielding to the event loop in between.
Commit: the base makes values, expiry index and metadata durable atomically.
Thaw:   values that have not changed since are clean and can be evicted from memory.

Format of stored keys: database (1 byte) + key. Expiry index: 0xFF + expiry time (8 bytes, big endian) + database (1
byte) + key, with an empty value. A failed checkpoint leaves the base unchanged, and the next one writes all changes.
"""

import asyncio
from copy import deepcopy
from typing import TYPE_CHECKING, Final

from quorate.kernel import LogIndex, errors
from quorate.store.runs import Runs
from quorate.store.state.checkpoint_format import Meta, decode_meta, encode_meta, pack_reply, unpack_reply
from quorate.store.state.space import SERVICE_END, SERVICE_PREFIX, Flushed
from quorate.store.state.values import due_of, is_lasting

if TYPE_CHECKING:
    from quorate.store.state.machine import KeyValueStore
    from quorate.store.state.space import Space

# Maximum keys or encoded bytes of a slice, about a millisecond of work. A collection is never split.
SLICE_KEY_COUNT: Final = 500
SLICE_BYTES: Final = 512 * 1024

_EXPIRY_PREFIX: Final = b"\xff"


def _expiry_key(due_ms: int, db: int, key: bytes) -> bytes:
    return _EXPIRY_PREFIX + due_ms.to_bytes(8, "big") + bytes((db,)) + key


def _freeze(store: "KeyValueStore") -> Meta:
    """Set the changed keys aside; return the current metadata, with replies not packed yet."""
    for space in store.all_spaces:
        assert space.frozen is None, "one checkpoint at a time"
        space.frozen, space.dirty = space.dirty, {}
        space.frozen_table = space.table
        space.flushing, space.flushed = space.flushed, Flushed.NOTHING
    return Meta(
        store.format,
        store.applied_index,
        store.applied_term,
        store.revision,
        store.time_ms,
        store.key_counts(),
        store.sessions.dump(),
        store.host_bytes,
        dict(store.removals),
        deepcopy(store.log_time),
        eviction=deepcopy(store.eviction.state),
    )


async def _encode(space: "Space", changes: dict[bytes, bytes | None]) -> None:
    """Encode all frozen keys of a database and add them to `changes`.

    Awaits once per slice, not once per key, because there may be a million keys.
    """
    assert space.frozen is not None, "only frozen keys are encoded"
    if space.flushing:
        await _clear(space, changes)
    keys = list(space.frozen)  # not `next(iter(…))`: deleting from the front of a dict makes that quadratic
    for start in range(0, len(keys), SLICE_KEY_COUNT):
        slice_bytes = 0
        for key in keys[start : start + SLICE_KEY_COUNT]:
            if key in space.frozen:
                slice_bytes += space.encode_frozen(key)
                if slice_bytes >= SLICE_BYTES:
                    slice_bytes = 0
                    await asyncio.sleep(0)
        await asyncio.sleep(0)
    rested_due = space.flushing.spared(space.rested_due)
    prefix, encoded = space.prefix, space.encoded
    keys = list(encoded)  # includes keys that were encoded early because they changed
    for start in range(0, len(keys), SLICE_KEY_COUNT):
        for key in keys[start : start + SLICE_KEY_COUNT]:
            data = changes[prefix + key] = encoded[key]
            if key in rested_due or not is_lasting(data):
                _index_expiry(space, changes, key, rested_due.get(key, 0), due_of(data))
        await asyncio.sleep(0)


def _index_expiry(space: "Space", changes: dict[bytes, bytes | None], key: bytes, rested_ms: int, due_ms: int) -> None:
    if rested_ms != due_ms:
        if rested_ms:
            changes[_expiry_key(rested_ms, space.db, key)] = None
        if due_ms:
            changes[_expiry_key(due_ms, space.db, key)] = b""


async def _clear(space: "Space", changes: dict[bytes, bytes | None]) -> None:
    """Add the deletion of the stored keys that a flush has removed to `changes`."""
    bounds = [space.prefix, bytes((space.db + 1,))]
    if space.flushing is Flushed.EXCEPT_SERVICES:
        bounds[1:1] = space.prefix + SERVICE_PREFIX, space.prefix + SERVICE_END
    for start, end in zip(bounds[::2], bounds[1::2], strict=True):
        await _clear_range(space, start, end, changes)
    for key, due_ms in space.rested_due.items():
        if space.flushing.covers(key):
            changes[_expiry_key(due_ms, space.db, key)] = None


async def _clear_range(space: "Space", start: bytes, end: bytes, changes: dict[bytes, bytes | None]) -> None:
    while True:
        count = 0
        # Do not keep a scan open while yielding to the event loop.
        for key, _ in space.store.base.scan(start, end):
            changes[key] = None
            start = key + b"\0"
            count += 1
            if count == SLICE_KEY_COUNT:
                break
        if count < SLICE_KEY_COUNT:
            break
        await asyncio.sleep(0)


async def _thaw(space: "Space") -> None:
    """Release the frozen state after a successful checkpoint."""
    while space.encoded:
        _thaw_slice(space)
        await asyncio.sleep(0)
    space.frozen = None
    _drop_frozen_table(space)
    # All other keys are stored now.
    space.fresh, space.runs = list(space.dirty), Runs()


def _thaw_slice(space: "Space") -> None:
    cache, encoded, dirty, rested_due = space.store.cache, space.encoded, space.dirty, space.rested_due
    is_same_table = space.table is space.frozen_table
    for _ in range(min(SLICE_KEY_COUNT, len(encoded))):
        key, data = encoded.popitem()
        if not is_lasting(data):
            rested_due[key] = due_of(data)
        elif rested_due:
            rested_due.pop(key, None)
        if is_same_table and key not in dirty:
            if data is None:
                del space.table[key]
            else:
                cache.note_clean(space.db, key, len(data))
    cache.trim()


def _drop_frozen_table(space: "Space") -> None:
    if space.frozen_table is not space.table:
        space.store.waste.append(space.frozen_table)
    space.frozen_table = {}


def _unfreeze(space: "Space") -> None:
    """Mark the frozen keys as changed again after a failed checkpoint."""
    if space.table is space.frozen_table:
        space.dirty = {**dict.fromkeys(space.encoded), **(space.frozen or {}), **space.dirty}
    space.flushed = max(space.flushed, space.flushing)
    space.flushing = Flushed.NOTHING
    space.encoded = {}
    space.frozen = None
    _drop_frozen_table(space)


async def write_checkpoint(store: "KeyValueStore") -> LogIndex:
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
        await store.base.checkpoint(changes, encode_meta(meta))
    except BaseException:
        for space in store.all_spaces:
            _unfreeze(space)
        raise
    for space in store.all_spaces:
        # Before the next await: flushed keys are deleted from the base, so the base can be read again.
        space.rested_due = space.flushing.spared(space.rested_due)
        space.flushing = Flushed.NOTHING
    for space in store.all_spaces:
        await _thaw(space)
    return LogIndex(meta.applied_index)


def read_checkpoint(store: "KeyValueStore") -> None:
    """Load the last checkpoint into a new store.

    Complexity: O(sessions + keys with an expiry); other keys are read on demand.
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
    for space, count in zip(store.spaces, meta.key_counts, strict=False):
        space.count = count
    store.eviction.load(meta.eviction)
    for cell, _ in store.base.scan(_EXPIRY_PREFIX, None):
        due_ms, db, key = int.from_bytes(cell[1:9], "big"), cell[9], cell[10:]
        store.spaces[db].due[key] = due_ms
        store.spaces[db].rested_due[key] = due_ms
        store.expiries.add(due_ms, db, key)
