"""Writes values in RDB version 10, which Redis reads from 7.0 on, and every Valkey."""

import struct
from collections.abc import Iterable
from typing import Any, Final

from quorate.base.datatypes.streams import BLOCK_BYTES, BLOCK_ENTRY_COUNT
from quorate.node.store.rdb.elements import ConsumerRecord, EntryRecord, GroupRecord, IdsRecord, Kind, PendingRecord
from quorate.node.store.rdb.file_reader import EOF, EXPIRY_MS, SELECT
from quorate.node.store.rdb.packed import write_listpack
from quorate.node.store.rdb.stream_reader import ID, PART_MASK, SAME_FIELDS

VERSION: Final = 10
HEADER: Final = b"REDIS%04d" % VERSION
END: Final = bytes((EOF,))
TYPES: Final[dict[Kind, bytes]] = {
    "string": b"\0",
    "list": b"\1",
    "set": b"\2",
    "hash": b"\4",
    "zset": b"\5",
    "stream": b"\x13",
}
_DOUBLE, _TIME = struct.Struct("<d"), struct.Struct("<q")


def encode_length(number: int, *, is_wide: bool = False) -> bytes:
    """Return a number. A wide one always has nine bytes, so that it can be overwritten."""
    if is_wide or number >= 1 << 32:
        return b"\x81" + number.to_bytes(8)
    if number < 1 << 14:
        return bytes((number,)) if number < 64 else (1 << 14 | number).to_bytes(2)
    return b"\x80" + number.to_bytes(4)


def encode_string(data: bytes) -> bytes:
    """Return a string, without compression."""
    return encode_length(len(data)) + data


def encode_key(key: bytes, type_byte: bytes, expires_ms: int, db: int | None) -> bytes:
    """Return what precedes a value in a file. `db` is None if the previous key has the same database."""
    select = b"" if db is None else bytes((SELECT,)) + encode_length(db)
    expiry = bytes((EXPIRY_MS,)) + _TIME.pack(expires_ms) if expires_ms else b""
    return select + expiry + type_byte + encode_string(key)


def _lengths(*numbers: int) -> bytes:
    return b"".join(map(encode_length, numbers))


def _signed(number: int) -> int:
    return ((number & PART_MASK) ^ 1 << 63) - (1 << 63)


class _Group:
    """A consumer group. RDB lists its pending entries twice, so they are collected."""

    def __init__(self, record: GroupRecord) -> None:
        self.record = record
        self.deliveries: list[bytes] = []
        # Name → when it was last active, and its IDs.
        self.consumers: dict[bytes, tuple[int, bytearray]] = {}

    def encode(self) -> bytes:
        name, last_id, read_count = self.record.name, self.record.last_id, self.record.read_count
        counts = _lengths(*last_id, PART_MASK if read_count is None else read_count, len(self.deliveries))
        parts = [encode_string(name), counts, *sorted(self.deliveries), encode_length(len(self.consumers))]
        for consumer, (seen_ms, ids) in self.consumers.items():
            parts += encode_string(consumer), _TIME.pack(seen_ms), encode_length(len(ids) // ID.size), bytes(ids)
        return b"".join(parts)


class Encoder:
    """Encodes the elements of one valid value. The value is `prefix`, the results of `add`, and that of `finish`."""

    def __init__(self, kind: Kind) -> None:
        self._kind = kind
        # Elements, or for a stream listpacks.
        self._count = 0
        self._block: list[EntryRecord] = []
        self._block_bytes = self._entry_count = 0
        self._first_id = (0, 0)
        self._ids = IdsRecord((0, 0), (0, 0), 0)
        self._groups: dict[bytes, _Group] = {}

    def prefix(self, *, is_wide: bool = False) -> bytes:
        """Return the first bytes of the value, which are known only after `finish`."""
        return b"" if self._kind == "string" else encode_length(self._count, is_wide=is_wide)

    def add(self, elements: list[Any]) -> bytes:
        """Return the bytes for the next elements."""
        if self._kind == "stream":
            return b"".join(map(self._add_record, elements))
        self._count += len(elements)
        parts: Iterable[bytes] = map(encode_string, elements)
        if self._kind == "hash":
            parts = (encode_string(field) + encode_string(value) for field, value in elements)
        elif self._kind == "zset":
            parts = (encode_string(member) + _DOUBLE.pack(score) for member, score in elements)
        return b"".join(parts)

    def finish(self) -> bytes:
        """Return the last bytes of the value."""
        if self._kind != "stream":
            return b""
        ids = self._ids
        counts = _lengths(self._entry_count, *ids.last_id, *self._first_id, *ids.deleted_id, ids.added_count)
        groups = [group.encode() for group in self._groups.values()]
        return b"".join([self._end_block(), counts, encode_length(len(groups)), *groups])

    def _add_record(self, record: Any) -> bytes:
        match record:
            case EntryRecord():
                self._first_id = self._first_id if self._entry_count else record.id
                self._entry_count += 1
                self._block.append(record)
                self._block_bytes += sum(map(len, record.fields))
                if len(self._block) == BLOCK_ENTRY_COUNT or self._block_bytes >= BLOCK_BYTES:
                    return self._end_block()
            case IdsRecord():
                self._ids = record
            case GroupRecord():
                self._groups[record.name] = _Group(record)
            case ConsumerRecord():
                self._groups[record.group].consumers[record.name] = record.seen_ms, bytearray()
            case PendingRecord():
                group, raw = self._groups[record.group], ID.pack(*record.id)
                group.deliveries.append(raw + _TIME.pack(record.time_ms) + encode_length(record.attempt_count))
                group.consumers[record.consumer][1].extend(raw)
        return b""

    def _end_block(self) -> bytes:
        block, self._block, self._block_bytes = self._block, [], 0
        if not block:
            return b""
        self._count += 1
        base, shared = block[0].id, block[0].fields[::2]
        items: list[bytes | int] = [len(block), 0, len(shared), *shared, 0]
        for entry in block:
            offsets, fields = (_signed(entry.id[0] - base[0]), _signed(entry.id[1] - base[1])), entry.fields
            if fields[::2] == shared:
                items += SAME_FIELDS, *offsets, *fields[1::2], len(shared) + 3
            else:
                items += 0, *offsets, len(fields) // 2, *fields, len(fields) + 4
        return encode_string(ID.pack(*base)) + encode_string(write_listpack(items))
