"""A stream in pages: one tree of entries by ID, and three trees for each consumer group."""

import struct
from collections.abc import Iterable, Iterator
from typing import ClassVar, Final, NamedTuple, Self

import msgspec

from quorate.base.datatypes.pages.head import Head
from quorate.base.datatypes.pages.page import PageFile
from quorate.base.datatypes.pages.tree import Tree
from quorate.base.datatypes.streams import (
    BLOCK_BYTES,
    BLOCK_ENTRY_COUNT,
    ID_MAX,
    ID_MIN,
    Counters,
    Delivery,
    EntryId,
    Group,
    Stream,
)

_ID: Final = struct.Struct(">QQ")
_DELIVERY: Final = struct.Struct(">qQ")
_TIME: Final = struct.Struct(">q")
# Each entry begins with the number of the block that it would have in Redis, because `~` trims whole blocks.
_BLOCK: Final = struct.Struct(">I")
_BLOCK_NUMBER_COUNT: Final = 1 << 32


def _positions(tree: Tree, prefix: bytes, first: EntryId, last: EntryId) -> tuple[int, int]:
    """Return the positions of the IDs after a prefix from `first` to `last`; `first` may be above `ID_MAX`."""
    if first > last:
        return 0, 0
    return tree.rank(prefix + _ID.pack(*first)), tree.rank(prefix + _ID.pack(*last) + b"\0")


def _prefix(name: bytes) -> bytes:
    return len(name).to_bytes(4) + name


class Owners:
    """Stands in for `Group.owners`."""

    def __init__(self, tree: Tree) -> None:
        self._tree = tree

    def __len__(self) -> int:
        return self._tree.count

    def __contains__(self, entry_id: EntryId) -> bool:
        return self._tree.get(_ID.pack(*entry_id)) is not None

    def __getitem__(self, entry_id: EntryId) -> bytes:
        return self._tree.value_of(_ID.pack(*entry_id))[_DELIVERY.size :]

    def peekitem(self, position: int) -> tuple[EntryId, bytes]:
        """Return the ID and the consumer at a position."""
        key, data = self._tree.at(position)
        return _ID.unpack(key), data[_DELIVERY.size :]


class ConsumerState(NamedTuple):
    """Stands in for `Consumer`; only the length of `pending` has a meaning."""

    seen_ms: int
    pending: range


class Consumers:
    """Stands in for `Group.consumers`."""

    def __init__(self, group: "PagedGroup") -> None:
        self._group = group

    def __len__(self) -> int:
        return self._group.seen.count

    def __contains__(self, name: bytes) -> bool:
        return self._group.seen.get(name) is not None

    def items(self) -> Iterator[tuple[bytes, ConsumerState]]:
        """Yield the consumers in the order of their names."""
        for name, seen in self._group.seen.items(0, len(self)):
            pending = range(*_positions(self._group.assigned, _prefix(name), ID_MIN, ID_MAX))
            yield name, ConsumerState(_TIME.unpack(seen)[0], pending)


class PagedGroup(msgspec.Struct, array_like=True):
    """Stands in for `Group`."""

    is_paged: ClassVar[bool] = True

    last_id: EntryId
    read_count: int | None
    # Consumer → when it was last active.
    seen: Tree = msgspec.field(default_factory=Tree)
    # ID → last delivery and consumer, for the pending entries.
    deliveries: Tree = msgspec.field(default_factory=Tree)
    # The same entries; a key is the consumer followed by the ID.
    assigned: Tree = msgspec.field(default_factory=Tree)

    def trees(self) -> list[Tree]:
        """Return all trees."""
        return [self.seen, self.deliveries, self.assigned]

    @property
    def owners(self) -> Owners:
        """The consumers of the pending entries."""
        return Owners(self.deliveries)

    @property
    def consumers(self) -> Consumers:
        """The consumers by name."""
        return Consumers(self)

    def fill(self, group: Group) -> None:
        """Add the consumers and pending entries of a whole group."""
        self.seen.write(sorted((name, _TIME.pack(one.seen_ms)) for name, one in group.consumers.items()))
        owners = group.owners.items()
        self.deliveries.write([(_ID.pack(*one), _DELIVERY.pack(*group.delivery(one)) + name) for one, name in owners])
        self.assigned.write(sorted((_prefix(name) + _ID.pack(*one), b"") for one, name in owners))

    def seen_from(self, position: int) -> Iterator[tuple[bytes, int]]:
        """Return the consumers from a position on, each with the time when it was last active."""
        return ((name, _TIME.unpack(seen)[0]) for name, seen in self.seen.items(position, self.seen.count))

    def deliveries_from(self, position: int) -> Iterator[tuple[EntryId, bytes, Delivery]]:
        """Yield the pending entries from a position on, each with its consumer and its last delivery."""
        for key, data in self.deliveries.items(position, self.deliveries.count):
            yield _ID.unpack(key), data[_DELIVERY.size :], Delivery(*_DELIVERY.unpack_from(data))

    def touch(self, name: bytes, now_ms: int) -> None:
        """Record that a consumer was active; create it if it is new."""
        self.seen.write([(name, _TIME.pack(now_ms))])

    def pending_count(self, name: bytes) -> int:
        """Return the number of pending entries of a consumer."""
        return len(range(*_positions(self.assigned, _prefix(name), ID_MIN, ID_MAX)))

    def remove_consumer(self, name: bytes) -> None:
        """Remove a consumer and its pending entries."""
        first, stop = _positions(self.assigned, _prefix(name), ID_MIN, ID_MAX)
        if stop - first == self.deliveries.count:
            self.deliveries.cut(0, stop - first)
        else:
            self.deliveries.write([(key[-_ID.size :], None) for key in self.assigned.keys(first, stop)])
        self.assigned.cut(first, stop)
        self.seen.write([(name, None)])

    def pending(self, first: EntryId = ID_MIN, last: EntryId = ID_MAX, name: bytes | None = None) -> Iterator[EntryId]:
        """Return the pending IDs in a range, of one consumer or of all."""
        tree, prefix = (self.deliveries, b"") if name is None else (self.assigned, _prefix(name))
        return (_ID.unpack_from(key, len(prefix)) for key in tree.keys(*_positions(tree, prefix, first, last)))

    def delivery(self, entry_id: EntryId) -> Delivery:
        """Return the last delivery of a pending entry."""
        return Delivery(*_DELIVERY.unpack_from(self.deliveries.value_of(_ID.pack(*entry_id))))

    def assign(self, entry_id: EntryId, name: bytes, delivery: Delivery) -> None:
        """Make an entry pending for an existing consumer, and for no other."""
        key = _ID.pack(*entry_id)
        self.acknowledge(entry_id)
        self.deliveries.write([(key, _DELIVERY.pack(*delivery) + name)])
        self.assigned.write([(_prefix(name) + key, b"")])

    def acknowledge(self, entry_id: EntryId) -> bool:
        """Forget a pending entry; return whether it was pending."""
        key = _ID.pack(*entry_id)
        data = self.deliveries.get(key)
        if data is not None:
            self.deliveries.write([(key, None)])
            self.assigned.write([(_prefix(data[_DELIVERY.size :]) + key, None)])
        return data is not None


class PagedStream(Head, Counters):
    """Stands in for `Stream`."""

    entries: Tree = msgspec.field(default_factory=Tree)
    last_id: EntryId = ID_MIN
    deleted_id: EntryId = ID_MIN
    added_count: int = 0
    # The number of the newest block, the bytes of its entries, and how many more fit into it.
    block_number: int = 0
    block_bytes: int = 0
    room_count: int = 0
    groups: dict[bytes, PagedGroup] = msgspec.field(default_factory=dict)

    @classmethod
    def of(cls, file: PageFile, whole: Stream) -> Self:
        """Return a stream with the content of a whole one."""
        stream = cls(file, Tree(), whole.last_id, whole.deleted_id, whole.added_count).bind(file.store)
        stream.entries.write(
            [
                (_ID.pack(*entry_id), _BLOCK.pack(number) + data)
                for number, block in enumerate(whole.blocks, 1)
                for entry_id, data in block.entries()
            ]
        )
        stream.block_number, stream.room_count = len(whole.blocks), whole.room_count
        stream.block_bytes = len(whole.blocks[-1].data) if whole.blocks else 0
        for name, group in whole.groups.items():
            stream.create_group(name, group.last_id, group.read_count)
            stream.groups[name].fill(group)
        return stream

    def trees(self) -> list[Tree]:
        """Return all trees."""
        return [self.entries, *(tree for group in self.groups.values() for tree in group.trees())]

    @property
    def size_bytes(self) -> int:
        """The size of the entries and of the state of the groups."""
        return sum(tree.size_bytes for tree in self.trees())

    def __len__(self) -> int:
        return self.entries.count

    def __bool__(self) -> bool:
        return True

    def __contains__(self, entry_id: EntryId) -> bool:
        return self.entries.get(_ID.pack(*entry_id)) is not None

    @property
    def first_id(self) -> EntryId:
        """The ID of the oldest entry; `ID_MIN` if there is no entry."""
        return _ID.unpack(self.entries.at(0)[0]) if len(self) else ID_MIN

    @property
    def newest_id(self) -> EntryId:
        """The ID of the newest entry that still exists; `ID_MIN` if there is no entry."""
        return _ID.unpack(self.entries.at(-1)[0]) if len(self) else ID_MIN

    def _block_at(self, position: int) -> int:
        return int.from_bytes(self.entries.at(position)[1][: _BLOCK.size])

    @property
    def block_count(self) -> int:
        """The number of blocks, including those that XDEL has emptied between others."""
        return (self._block_at(-1) - self._block_at(0)) % _BLOCK_NUMBER_COUNT + 1 if len(self) else 0

    @property
    def record_count(self) -> int:
        """The number of groups, consumers and pending entries."""
        return sum(1 + group.seen.count + group.deliveries.count for group in self.groups.values())

    def create_group(self, name: bytes, last_id: EntryId, read_count: int | None) -> None:
        """Add a group without consumers."""
        self.groups[name] = PagedGroup(last_id, read_count)
        for tree in self.groups[name].trees():
            tree.bind(self.file)

    def destroy_group(self, name: bytes) -> None:
        """Remove an existing group."""
        for tree in self.groups.pop(name).trees():
            tree.cut(0, tree.count)

    def add(self, entry_id: EntryId, data: bytes) -> None:
        """Append an entry with the result of `encode_fields`."""
        self.entries.write([self._next_cell(entry_id, data)])

    def extend(self, entries: Iterable[tuple[EntryId, bytes]]) -> None:
        """Like `add` for several entries, with one change of each page."""
        self.entries.write([self._next_cell(*entry) for entry in entries])

    def _next_cell(self, entry_id: EntryId, data: bytes) -> tuple[bytes, bytes]:
        assert entry_id > self.last_id, "IDs grow"
        if not self.room_count or self.block_bytes + len(data) > BLOCK_BYTES:
            self.block_number = (self.block_number + 1) % _BLOCK_NUMBER_COUNT
            self.block_bytes, self.room_count = 0, BLOCK_ENTRY_COUNT
        self.last_id = entry_id
        self.block_bytes += len(data)
        self.room_count -= 1
        self.added_count += 1
        return _ID.pack(*entry_id), _BLOCK.pack(self.block_number) + data

    def between(
        self, first: EntryId = ID_MIN, last: EntryId = ID_MAX, step: int = 1
    ) -> Iterator[tuple[EntryId, bytes]]:
        """Yield the IDs and encoded fields of a range, including both ends; backwards if `step` is -1."""
        for key, data in self.entries.items(*_positions(self.entries, b"", first, last), step):
            yield _ID.unpack(key), data[_BLOCK.size :]

    def span(self, first: int, stop: int) -> Iterator[tuple[EntryId, bytes]]:
        """Yield the IDs and encoded fields at positions [first, stop)."""
        for key, data in self.entries.items(first, min(stop, len(self))):
            yield _ID.unpack(key), data[_BLOCK.size :]

    def _cut(self, first: int, stop: int) -> None:
        is_newest = stop == len(self)
        self.entries.cut(first, stop)
        if is_newest and (not len(self) or self._block_at(-1) != self.block_number):
            self.room_count = 0

    def delete(self, entry_id: EntryId) -> bool:
        """Remove an entry; return whether it existed."""
        first, stop = _positions(self.entries, b"", entry_id, entry_id)
        if first < stop:
            self._cut(first, stop)
            self.deleted_id = max(self.deleted_id, entry_id)
        return first < stop

    def trim(self, bound: int | EntryId, limit: int | None, *, is_approximate: bool) -> None:
        """Remove the oldest entries; see `Stream.excess`."""
        count = max(0, len(self) - bound) if isinstance(bound, int) else self.entries.rank(_ID.pack(*bound))
        count = min(count, limit or count)
        if is_approximate and 0 < count < len(self):
            if self._block_at(0) == self._block_at(count):
                return
            kept = _BLOCK.pack(self._block_at(count))
            count -= next(at for at, data in enumerate(self.entries.values(0, count, -1)) if not data.startswith(kept))
        if count:
            self._cut(0, count)
