"""Reads a stream: listpacks of entries, its IDs, and its consumer groups."""

import struct
from bisect import bisect_left
from collections.abc import Iterator
from typing import Any, Final

from quorate.base.datatypes.orders import BadFormat
from quorate.node.store.rdb.elements import (
    ConsumerRecord,
    EntryRecord,
    GroupRecord,
    IdsRecord,
    PendingRecord,
    Unsupported,
)
from quorate.node.store.rdb.packed import read_listpack
from quorate.node.store.rdb.source import Source

ID: Final = struct.Struct(">QQ")
DELETED, SAME_FIELDS = 1, 2
PART_MASK: Final = (1 << 64) - 1
_COUNT_MAX: Final = (1 << 63) - 1
_DELIVERY: Final = struct.Struct(">16sqQ")


def _number(items: Iterator[bytes | int]) -> int:
    item = next(items, None)
    if not isinstance(item, int):
        raise BadFormat("has a damaged stream entry")
    return item


def _texts(items: Iterator[bytes | int], count: int) -> list[bytes]:
    # `range` comes first, so that `zip` takes no item too many.
    found = [item if isinstance(item, bytes) else b"%d" % item for _, item in zip(range(count), items, strict=False)]
    if len(found) != count:
        raise BadFormat("has a damaged stream entry")
    return found


def _entries(source: Source) -> Iterator[EntryRecord]:
    """Yield the entries of one listpack. It begins with the fields of its first entry, which others may share."""
    base, items = source.string(), source.items(read_listpack)
    if next(items, None) is None and source.skipped_bytes:
        return
    if len(base) != ID.size:
        raise BadFormat("has an invalid stream ID")
    base_ms, base_sequence = ID.unpack(base)
    _number(items)  # deleted entries
    shared = _texts(items, _number(items))
    _number(items)
    for flags in items:
        if not isinstance(flags, int):
            raise BadFormat("has a damaged stream entry")
        entry_id = (base_ms + _number(items)) & PART_MASK, (base_sequence + _number(items)) & PART_MASK
        if flags & SAME_FIELDS:
            fields = [part for pair in zip(shared, _texts(items, len(shared)), strict=True) for part in pair]
        else:
            fields = _texts(items, 2 * _number(items))
        _number(items)  # for reading backwards
        if not flags & DELETED:
            yield EntryRecord(entry_id, fields)


def _id(source: Source) -> tuple[int, int]:
    return source.length(), source.length()


def _group(source: Source, version: int) -> Iterator[Any]:
    """Yield the records of a group. The deliveries precede their consumers, so each takes 33 bytes of memory."""
    name, last_id = source.string(), _id(source)
    read_count = source.length() if version >= 2 else PART_MASK
    yield GroupRecord(name, last_id, None if read_count > _COUNT_MAX else read_count)
    table, count = bytearray(), source.length()
    for _ in range(count):
        table += _DELIVERY.pack(source.take(ID.size), source.integer(8), min(source.length(), _COUNT_MAX))

    def id_at(position: int) -> bytes:
        return bytes(table[position * _DELIVERY.size : position * _DELIVERY.size + ID.size])

    is_owned = bytearray(count)
    for _ in range(source.length()):
        consumer = source.string()
        yield ConsumerRecord(name, consumer, max(0, source.integer(8)))
        source.take(8 if version >= 3 else 0)  # the time of its last successful read
        for _ in range(source.length()):
            source.spend(0)
            position = bisect_left(range(count), raw := source.take(ID.size), key=id_at)
            if id_at(position) != raw or is_owned[position]:
                raise BadFormat("has a pending entry that its group does not list")
            is_owned[position] = True
            _, time_ms, attempt_count = _DELIVERY.unpack_from(table, position * _DELIVERY.size)
            yield PendingRecord(name, consumer, ID.unpack(raw), max(0, time_ms), attempt_count)
    for _ in range(source.length() if version >= 5 else 0):
        source.take(ID.size)
    if 0 in is_owned:
        yield Unsupported("a group has pending entries without a consumer, as XNACK leaves them; claim them first")


def _producers(source: Source) -> Iterator[Unsupported]:
    """Skip the identifiers with which Redis 8.6 recognizes a repeated XADD."""
    _id(source)  # how long and how many it keeps
    for _ in range(source.length()):
        source.string()
        for _ in range(source.length()):
            yield Unsupported("the stream remembers identifiers of XADD IDMP, which is not supported")
            source.string()
            _id(source)
    _id(source)  # statistics


def read_stream(source: Source, *, version: int) -> Iterator[Any]:
    """Yield the records of a stream in one of its five encodings."""
    for _ in range(source.length()):
        yield from _entries(source)
    added_count, last_id, deleted_id = source.length(), _id(source), (0, 0)
    if version >= 2:
        _first_id, deleted_id, added_count = _id(source), _id(source), source.length()
    yield IdsRecord(last_id, deleted_id, min(added_count, _COUNT_MAX))
    for _ in range(source.length()):
        yield from _group(source, version)
    if version >= 4:
        yield from _producers(source)
