"""A page of a tree, and the pages of one collection."""

from bisect import bisect_left
from collections.abc import Callable, Iterable
from typing import Final, Protocol, Self

import msgspec

from quorate.base.common.limits import PageLimits
from quorate.base.datatypes.untracked import untrack

NUMBER_BYTES: Final = 6
# What MessagePack adds to a key and its value, at most for all but very long ones.
CELL_BYTES: Final = 6
_PACKED_BYTES_MAX: Final = 16 << 10
# A patch is an array in MessagePack. The last byte of this header is its length.
_EMPTY_PATCH: Final = b"\xdc\0\0"
_LENGTH_AT: Final = NUMBER_BYTES + 2
_encode: Final = msgspec.msgpack.Encoder().encode
changes_in: Final = msgspec.msgpack.Decoder(list[tuple[bytes, bytes | None]]).decode
"""Return the changes of a patch, oldest first."""


def with_change(reference: bytes, key: bytes, value: bytes | None) -> bytes:
    """Return the number and patch of a leaf with one more change."""
    old = reference if len(reference) > NUMBER_BYTES else reference + _EMPTY_PATCH
    return b"%b%c%b%b" % (old[:_LENGTH_AT], old[_LENGTH_AT] + 1, old[_LENGTH_AT + 1 :], _encode((key, value)))


class Page(msgspec.Struct, array_like=True, gc=False):
    """A node of a counted B+tree. `keys` and `values` have the same length; so have the other lists of an inner page.

    The values of an inner page are the numbers of its children, and a key is the lower bound of its child. The first
    key of an inner page has no meaning. The number of a leaf may be followed by a patch; see `patches.py`.
    """

    # 0 for a leaf.
    height: int
    keys: list[bytes]
    values: list[bytes]
    # Elements below this page, and the bytes of their keys and values.
    count: int = 0
    size_bytes: int = 0
    # The same for each child.
    counts: list[int] = []
    sizes: list[int] = []

    def __post_init__(self) -> None:
        untrack(self.keys)
        untrack(self.values)

    def __len__(self) -> int:
        return len(self.keys)

    def part(self, start: int = 0, stop: int | None = None) -> Self:
        """Return a new page with some consecutive cells of this one."""
        page = type(self)(self.height, self.keys[start:stop], self.values[start:stop])
        page.counts, page.sizes = self.counts[start:stop], self.sizes[start:stop]
        page.recount()
        return page

    def copy(self) -> Self:
        """Return an equal page that shares no list with this one."""
        keys, values, counts, sizes = self.keys[:], self.values[:], self.counts[:], self.sizes[:]
        return type(self)(self.height, keys, values, self.count, self.size_bytes, counts, sizes)

    def recount(self) -> None:
        """Compute `count` and `size_bytes` from the cells."""
        if self.height:
            self.count, self.size_bytes = sum(self.counts), sum(self.sizes)
        else:
            self.count, self.size_bytes = len(self.keys), sum(map(len, self.keys)) + sum(map(len, self.values))

    def write(self, changes: Iterable[tuple[bytes, bytes | None]]) -> None:
        """Set keys of a leaf, or remove those whose value is None."""
        keys, values = self.keys, self.values
        for key, value in changes:
            index = bisect_left(keys, key)
            if index < len(keys) and keys[index] == key:
                self.size_bytes -= len(key) + len(values[index])
                del keys[index], values[index]
            if value is not None:
                self.size_bytes += len(key) + len(value)
                keys.insert(index, key)
                values.insert(index, value)
        self.count = len(keys)

    def remove(self, start: int, stop: int | None) -> None:
        """Remove cells; the caller corrects `count` and `size_bytes`."""
        del self.keys[start:stop], self.values[start:stop], self.counts[start:stop], self.sizes[start:stop]

    @property
    def own_bytes(self) -> int:
        """About how long the page is when it is stored."""
        if self.height:
            return sum(map(len, self.keys)) + (NUMBER_BYTES + 2 * CELL_BYTES) * len(self.keys)
        return self.size_bytes + CELL_BYTES * len(self.keys)

    @property
    def is_packable(self) -> bool:
        """Whether it may become a `PackedLeaf`. Inner pages are used too often, and long values gain nothing."""
        return not self.height and self.size_bytes <= _PACKED_BYTES_MAX


class PackedLeaf(msgspec.Struct, gc=False):
    """A leaf that is not in use, as the entry that a checkpoint stores. It needs a quarter of the memory."""

    data: bytes

    def __len__(self) -> int:
        """A packed leaf has no elements that take memory of their own."""
        return 0


class PageStore(Protocol):
    """Where pages are kept. A page's name is the id of its collection followed by its number."""

    limits: PageLimits
    # Called with the name of each row whose content is about to change, if set.
    on_write: Callable[[bytes], None] | None

    @property
    def has_patches(self) -> bool:
        """Whether leaves may get patches. `read` then accepts a name that is followed by one."""

    def may_contain(self, name: bytes, key: bytes) -> bool:
        """Return False only if a leaf, without its patch, does not have a key."""

    def read(self, name: bytes) -> Page:
        """Return a page that the caller does not change. Raise Corrupt if it is missing."""

    def change(self, name: bytes) -> Page:
        """Return a page that the caller changes in place, before the current command ends."""

    def create(self, name: bytes, page: Page) -> None:
        """Add a page; the caller may change it until the current command ends."""

    def drop(self, name: bytes) -> None:
        """Remove one page."""

    def drop_later(self, name: bytes) -> None:
        """Remove an inner page and all pages below it, in the background."""


class PageFile(msgspec.Struct, array_like=True, dict=True):
    """The pages of one collection."""

    id: bytes
    # The database whose owner row names the collection.
    db: int = 0
    next_number: int = 0

    def bind(self, store: PageStore) -> None:
        """Set where the pages are; this is not stored."""
        self.store = store

    def change_child(self, parent: Page, index: int) -> Page:
        """Return a child of a page that is being changed, for a change in place."""
        if len(reference := parent.values[index]) == NUMBER_BYTES:
            return self.store.change(self.id + reference)
        page = self.store.change(self.id + reference[:NUMBER_BYTES])
        page.write(changes_in(reference[NUMBER_BYTES:]))
        parent.values[index] = reference[:NUMBER_BYTES]
        return page

    def create(self, page: Page) -> bytes:
        """Add a page and return its number. Numbers are never used again."""
        number = self.next_number.to_bytes(NUMBER_BYTES)
        self.next_number += 1
        self.store.create(self.id + number, page)
        return number
