"""The content of a state, in the form in which replicas compare it."""

from collections.abc import Iterator

from quorate.base.datatypes.values import decode_entry, encode_entry
from quorate.node.store.state.machine import KeyValueStore
from quorate.node.store.state.ordered_keys import DELETED, walk_all


def all_rows(store: KeyValueStore, start: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys and pages from a stored key on, encoded in the same way on all replicas. Nothing is cached."""
    for space in store.all_spaces:
        if space.prefix >= start[:1]:
            for key, expires_ms in walk_all(space, start[1:] if start.startswith(space.prefix) else b"", None):
                if expires_ms != DELETED:
                    entry = space.table.get(key) or decode_entry(store.base.get(space.prefix + key) or b"")
                    yield space.prefix + key, encode_entry(entry)
