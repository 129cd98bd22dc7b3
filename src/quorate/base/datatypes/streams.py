"""The value of a stream: entries in the order of their IDs, and consumer groups.

Entries stay encoded, in blocks, so a checkpoint only copies bytes. As in Redis, a deleted entry keeps its space until
its whole block is empty.
"""

import struct
from bisect import bisect_left
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, ClassVar, Final, NamedTuple, Self, TypeAlias, cast

import msgspec
from sortedcontainers import SortedDict

EntryId: TypeAlias = tuple[int, int]
"""Milliseconds and sequence number."""

PART_MAX: Final = (1 << 64) - 1
ID_MIN: Final = (0, 0)
ID_MAX: Final = (PART_MAX, PART_MAX)
# The defaults of Redis. Clients notice them, because trimming with `~` removes only whole blocks.
BLOCK_ENTRY_COUNT: Final = 100
BLOCK_BYTES: Final = 4_096
# The ID of an entry, and where its fields start and end in the data of its block.
_SLOT: Final = struct.Struct(">QQII")

encode_fields: Final = msgspec.msgpack.Encoder().encode
decode_fields: Final = msgspec.msgpack.Decoder(list[bytes]).decode


def after(entry_id: EntryId) -> EntryId:
    """Return the next ID; it is above `ID_MAX` if there is no next one."""
    return (entry_id[0], entry_id[1] + 1) if entry_id[1] < PART_MAX else (entry_id[0] + 1, 0)


class Block(msgspec.Struct, frozen=True, gc=False):
    """Consecutive entries, at least one. It is a sequence of their IDs."""

    slots: bytes
    data: bytes

    def __len__(self) -> int:
        return len(self.slots) // _SLOT.size

    def __getitem__(self, position: int) -> EntryId:
        return _SLOT.unpack_from(self.slots, position * _SLOT.size)[:2]

    @property
    def size_bytes(self) -> int:
        """The size in memory and on disk."""
        return len(self.slots) + len(self.data)

    def entries(self) -> Iterator[tuple[EntryId, bytes]]:
        """Yield the IDs and encoded fields."""
        for time_ms, sequence, start, end in _SLOT.iter_unpack(self.slots):
            yield (time_ms, sequence), self.data[start:end]


class Delivery(NamedTuple):
    """When a pending entry was last delivered, and how often."""

    time_ms: int
    attempt_count: int


class Consumer(msgspec.Struct, array_like=True):
    """A member of a group."""

    seen_ms: int
    # A SortedDict of the entries that it has not acknowledged.
    pending: dict[EntryId, Delivery] = {}

    def __post_init__(self) -> None:
        self.pending = SortedDict(self.pending)


class Group(msgspec.Struct, array_like=True, dict=True):
    """A consumer group. Invariant: `owners` maps exactly the pending entries of all consumers to their names."""

    is_paged: ClassVar[bool] = False

    last_id: EntryId
    # How many entries were ever added up to `last_id`; None: unknown.
    read_count: int | None
    consumers: dict[bytes, Consumer] = {}

    def __post_init__(self) -> None:
        self.owners = SortedDict((one, name) for name, consumer in self.consumers.items() for one in consumer.pending)

    def touch(self, name: bytes, now_ms: int) -> None:
        """Record that a consumer was active; create it if it is new."""
        if name not in self.consumers:
            self.consumers[name] = Consumer(now_ms)
        self.consumers[name].seen_ms = now_ms

    def pending(self, first: EntryId = ID_MIN, last: EntryId = ID_MAX, name: bytes | None = None) -> Iterator[EntryId]:
        """Return the pending IDs in a range, of one consumer or of all."""
        if name is not None and name not in self.consumers:
            return iter(())
        table: Any = self.owners if name is None else self.consumers[name].pending
        return cast("Iterator[tuple[int, int]]", iter(table.irange(first, last)))

    def delivery(self, entry_id: EntryId) -> Delivery:
        """Return the last delivery of a pending entry."""
        return self.consumers[self.owners[entry_id]].pending[entry_id]

    def restorer(self, entry_id: EntryId) -> Callable[[], object]:
        """Return a function that restores whether an entry is pending, and for which consumer."""
        if entry_id not in self.owners:
            return lambda: self.acknowledge(entry_id)
        name, delivery = self.owners[entry_id], self.delivery(entry_id)
        return lambda: self.assign(entry_id, name, delivery)

    def assign(self, entry_id: EntryId, name: bytes, delivery: Delivery) -> None:
        """Make an entry pending for an existing consumer, and for no other."""
        self.acknowledge(entry_id)
        self.owners[entry_id] = name
        self.consumers[name].pending[entry_id] = delivery

    def acknowledge(self, entry_id: EntryId) -> bool:
        """Forget a pending entry; return whether it was pending."""
        if entry_id not in self.owners:
            return False
        del self.consumers[self.owners.pop(entry_id)].pending[entry_id]
        return True


class Counters:
    """What follows from the counters of a stream, whole or paged."""

    __slots__ = ()

    if TYPE_CHECKING:
        last_id: EntryId
        deleted_id: EntryId
        added_count: int

        def __len__(self) -> int: ...

        @property
        def first_id(self) -> EntryId:
            """The ID of the oldest entry."""

    def has_gap_from(self, entry_id: EntryId) -> bool:
        """Return whether XDEL has left a gap among the entries, at this ID or after it."""
        return entry_id <= self.deleted_id and ID_MIN < self.first_id <= self.deleted_id

    def count_up_to(self, entry_id: EntryId) -> int | None:
        """Return how many entries were ever added up to an ID, if the counters tell that."""
        if not self.added_count or entry_id == self.last_id or (not len(self) and entry_id < self.last_id):
            return self.added_count
        if entry_id <= self.first_id and self.deleted_id < self.first_id:
            return self.added_count - len(self) + (entry_id == self.first_id)
        return None


class Stream(msgspec.Struct, Counters, array_like=True, dict=True):
    """A stream. Unlike other collections it continues to exist when it is empty, so it is always true."""

    is_paged: ClassVar[bool] = False

    last_id: EntryId = ID_MIN
    # The highest ID that XDEL has removed.
    deleted_id: EntryId = ID_MIN
    added_count: int = 0
    entry_count: int = 0
    # The size of all blocks.
    size_bytes: int = 0
    # How many entries still fit into the last block.
    room_count: int = 0
    groups: dict[bytes, Group] = {}

    def __post_init__(self) -> None:
        self.blocks: list[Block] = []

    def __len__(self) -> int:
        return self.entry_count

    def __bool__(self) -> bool:
        return True

    def restorer(self) -> Callable[[], None]:
        """Return a function that restores all but the pending entries. Complexity: O(blocks + consumers)."""
        fields = {**msgspec.structs.asdict(self), "groups": dict(self.groups), "blocks": list(self.blocks)}
        saved: list[tuple[object, dict[str, Any]]] = [(self, fields)]
        for group in self.groups.values():
            saved.append((group, {**msgspec.structs.asdict(group), "consumers": dict(group.consumers)}))
            saved += [(consumer, {"seen_ms": consumer.seen_ms}) for consumer in group.consumers.values()]

        def restore() -> None:
            for owner, values in saved:
                for name, value in values.items():
                    setattr(owner, name, value)

        return restore

    def dump(self) -> list[bytes]:
        """Return the parts to store. Complexity: O(blocks + pending entries)."""
        return [msgspec.msgpack.encode(self), *(part for block in self.blocks for part in (block.slots, block.data))]

    @classmethod
    def load(cls, parts: list[bytes]) -> Self:
        """Restore the result of `dump`."""
        header, *rest = parts
        stream = msgspec.msgpack.decode(header, type=cls)
        stream.blocks = list(map(Block, rest[::2], rest[1::2]))
        return stream

    @property
    def first_id(self) -> EntryId:
        """The ID of the oldest entry; `ID_MIN` if there is no entry."""
        return self.blocks[0][0] if self.blocks else ID_MIN

    @property
    def newest_id(self) -> EntryId:
        """The ID of the newest entry that still exists; `ID_MIN` if there is no entry."""
        return self.blocks[-1][-1] if self.blocks else ID_MIN

    @property
    def record_count(self) -> int:
        """The number of groups, consumers and pending entries. Complexity: O(groups)."""
        return sum(1 + len(group.consumers) + len(group.owners) for group in self.groups.values())

    @property
    def block_count(self) -> int:
        """The number of blocks."""
        return len(self.blocks)

    def create_group(self, name: bytes, last_id: EntryId, read_count: int | None) -> None:
        """Add a group without consumers."""
        self.groups[name] = Group(last_id, read_count)

    def destroy_group(self, name: bytes) -> None:
        """Remove an existing group."""
        del self.groups[name]

    def add(self, entry_id: EntryId, data: bytes) -> None:
        """Append an entry with the result of `encode_fields`."""
        assert entry_id > self.last_id, "IDs grow"
        if not self.room_count or len(self.blocks[-1].data) + len(data) > BLOCK_BYTES:
            self.blocks.append(Block(b"", b""))
            self.room_count = BLOCK_ENTRY_COUNT
        block = self.blocks[-1]
        slot = _SLOT.pack(*entry_id, len(block.data), len(block.data) + len(data))
        self.blocks[-1] = Block(block.slots + slot, block.data + data)
        self.last_id = entry_id
        self.room_count -= 1
        self.added_count += 1
        self.entry_count += 1
        self.size_bytes += _SLOT.size + len(data)

    def _block_of(self, entry_id: EntryId) -> int:
        """Return the number of the first block with this ID or a higher one."""
        return bisect_left(self.blocks, entry_id, key=lambda block: block[-1])

    def between(
        self, first: EntryId = ID_MIN, last: EntryId = ID_MAX, step: int = 1
    ) -> Iterator[tuple[EntryId, bytes]]:
        """Yield the IDs and encoded fields of a range, including both ends; backwards if `step` is -1."""
        for number in range(self._block_of(first), min(self._block_of(last) + 1, len(self.blocks)))[::step]:
            block = self.blocks[number]
            for position in range(bisect_left(block, first), bisect_left(block, after(last)))[::step]:
                time_ms, sequence, start, end = _SLOT.unpack_from(block.slots, position * _SLOT.size)
                yield (time_ms, sequence), block.data[start:end]

    def _locate(self, entry_id: EntryId) -> tuple[int, int] | None:
        """Return the number of an entry's block and its position there."""
        number = self._block_of(entry_id)
        if number == len(self.blocks):
            return None
        position = bisect_left(self.blocks[number], entry_id)
        return (number, position) if self.blocks[number][position] == entry_id else None

    def __contains__(self, entry_id: EntryId) -> bool:
        return self._locate(entry_id) is not None

    def delete(self, entry_id: EntryId) -> bool:
        """Remove an entry; return whether it existed."""
        place = self._locate(entry_id)
        if place is not None:
            self.remove_entries(*place, 1)
            self.deleted_id = max(self.deleted_id, entry_id)
        return place is not None

    def remove_entries(self, number: int, position: int, count: int) -> None:
        """Remove consecutive entries of one block."""
        block = self.blocks[number]
        slots = block.slots[: position * _SLOT.size] + block.slots[(position + count) * _SLOT.size :]
        self.blocks[number] = Block(slots, block.data)
        self.entry_count -= count
        self.size_bytes -= count * _SLOT.size
        if not slots:
            self.remove_blocks(number, number + 1)

    def remove_blocks(self, start: int, stop: int) -> None:
        """Remove the blocks with numbers in [start, stop)."""
        if stop == len(self.blocks):
            self.room_count = 0
        for block in self.blocks[start:stop]:
            self.entry_count -= len(block)
            self.size_bytes -= block.size_bytes
        del self.blocks[start:stop]

    def excess(self, bound: int | EntryId, limit: int | None, *, is_approximate: bool) -> tuple[int, int]:
        """Return how many blocks `trim` removes, and how many entries of the next one.

        Args:
            bound: the number of entries to keep, or the first ID to keep.
            limit: the most entries to remove, if it is not 0 or None.
            is_approximate: whether to remove only whole blocks.
        """
        removed_count = 0
        for number, block in enumerate(self.blocks):
            if isinstance(bound, int):
                count = max(0, len(self) - removed_count - bound)
            else:
                count = len(block) if block[-1] < bound else bisect_left(block, bound)
            removed_count += len(block)
            if count < len(block) or (limit and removed_count > limit):
                return number, 0 if is_approximate else count
        return len(self.blocks), 0

    def trim(self, bound: int | EntryId, limit: int | None, *, is_approximate: bool) -> None:
        """Remove the oldest entries. Complexity: O(removed blocks)."""
        block_count, entry_count = self.excess(bound, limit, is_approximate=is_approximate)
        self.remove_blocks(0, block_count)
        if entry_count:
            self.remove_entries(0, 0, entry_count)
