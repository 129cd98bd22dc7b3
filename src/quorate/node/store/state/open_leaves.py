"""The leaves of paged collections that are decoded. All other leaves in memory are packed, changed or not.

A decoded leaf is hundreds of objects, which take four times its stored size. Once there are too many such leaves, those
that were opened last are packed first, because their objects are still in the processor's cache. Now and then it is the
oldest one, so that leaves in frequent use take the place of others.
"""

from collections import OrderedDict
from typing import TYPE_CHECKING, Final

from quorate.base.common.limits import LOADED_BYTES_PER_ELEMENT
from quorate.base.datatypes.pages.page import PackedLeaf, Page
from quorate.base.datatypes.values import Entry, Value, decode_entry, encode_entry
from quorate.node.store.state.footprint import CHANGED_KEY_BYTES, decoded_bytes

if TYPE_CHECKING:
    from quorate.node.store.state.space import Space

CACHE_BYTES_PER_LEAF: Final = 24 << 10
"""One leaf may be open for this much of the cache. It takes about half of that."""
_OLDEST_INTERVAL: Final = 16


class OpenLeaves:
    """Invariant: every packable `Page` in the table is in `names`."""

    def __init__(self, space: "Space") -> None:
        self._space = space
        # With the packed form, as long as the leaf cannot change without another call of `add`.
        self.names: OrderedDict[bytes, PackedLeaf | None] = OrderedDict()
        self._packed_count = 0

    def add(self, name: bytes) -> None:
        """Record that the table has a leaf that is new, or about to change."""
        self.names[name] = None

    def open(self, name: bytes, entry: Entry[Value], packed: PackedLeaf) -> None:
        """Decode the value of an entry."""
        space = self._space
        entry.value = decode_entry(packed.data).value
        space.store.element_count += len(packed.data) // LOADED_BYTES_PER_ELEMENT
        # A frozen leaf is dirty again if its checkpoint fails.
        self.names[name] = None if name in space.dirty or space.is_frozen(name) else packed
        self._recount(name, entry.value, len(packed.data))

    def trim(self, count_max: int) -> None:
        """Pack leaves until at most this many are open. No command may be running."""
        space = self._space
        while len(self.names) > count_max:
            self._packed_count += 1
            name, packed = self.names.popitem(last=self._packed_count % _OLDEST_INTERVAL != 0)
            entry = space.table.get(name)
            if entry is not None and type(entry.value) is Page and entry.value.is_packable:
                entry.value = packed = PackedLeaf(encode_entry(entry)) if packed is None else packed
                self._recount(name, packed, len(packed.data))

    def _recount(self, name: bytes, value: Value, stored_bytes: int) -> None:
        # An open leaf keeps its packed form, or a checkpoint will encode one.
        space, size_bytes = self._space, decoded_bytes(value, stored_bytes) + stored_bytes * (type(value) is Page)
        if name in space.dirty:
            size_bytes += CHANGED_KEY_BYTES
            space.dirty_bytes += size_bytes - space.dirty[name]
            space.dirty[name] = size_bytes
        elif not space.is_frozen(name):
            space.store.cache.note_clean(space.db, name, size_bytes)
