"""Moves entries between the state and a draft. None of this is reported to observers, or can be undone."""

from quorate.base.datatypes.pages.head import Head
from quorate.base.datatypes.values import Entry, Value, encode_entry
from quorate.node.store.runs import RUN_COUNT
from quorate.node.store.state.space import SERVICE_PREFIX, Space


def encoded_entry(space: Space, key: bytes) -> bytes | None:
    """Return what a checkpoint would store for a key now, even if it has expired."""
    if key in space.table:
        entry = space.table[key]
        return None if entry is None else encode_entry(entry)
    if (space.flushed or space.flushing) and space.hidden.covers(key):
        return None
    return space.store.base.get(space.prefix + key)


def adopt(space: Space, key: bytes, entry: Entry[Value] | None, old_expiry_ms: int | None) -> None:
    """Give a key an entry, or remove it. The pages of both values are left to `PageSpace.adopt_all`.

    `old_expiry_ms` is None if the key does not exist. The caller knows it, so the old value is not read again.
    """
    store = space.store
    if space.frozen is not None and key in space.frozen:
        space.encode_frozen(key)
    space.table[key] = entry
    if entry is None:
        added_count = 0 if old_expiry_ms is None else -1
        space.move_expiry(key, old_expiry_ms or 0, 0)
        store.has_removals = True
    else:
        added_count = 1 if old_expiry_ms is None else 0
        space.move_expiry(key, old_expiry_ms or 0, entry.expires_ms)
        if isinstance(entry.value, Head):
            entry.value.bind(store.pages.for_heads)
        # Also if it exists: listings may have noted that it had expired.
        space.fresh.append(key)
        if len(space.fresh) >= RUN_COUNT:
            space.sort_fresh()
    space.count += added_count
    if key.startswith(SERVICE_PREFIX):
        space.service_count += added_count
    space.mark_dirty(key)
