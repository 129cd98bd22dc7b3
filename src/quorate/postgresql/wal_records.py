"""Looks at the kinds of the records in some WAL. Source: xlogrecord.h, rmgrlist.h and xact.h of PostgreSQL 15 to 18."""

import struct
from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

import google_crc32c

from quorate.postgresql.supervisor.wal_files import SEGMENT_BYTES

PAGE_BYTES: Final = 8_192
_PAGE_HEADER_BYTES: Final = 24
_FIRST_PAGE_HEADER_BYTES: Final = 40
# The header of a page says here what is left of a record from the page before.
_REST: Final = struct.Struct("=16xI")
# The length, the transaction, the kind with some flags, and the resource manager.
_RECORD_HEADER: Final = struct.Struct("=II8xBB6x")
_XLOG, _TRANSACTION, _CLOG, _STANDBY, _COMMIT_TS, _MESSAGE = 0, 1, 3, 8, 18, 21
# Checkpoints, restore points, pages with new hint bits, and lists of the running transactions.
_ROUTINE: Final = {(_XLOG, 0x10), (_XLOG, 0xE0), (_XLOG, 0x70), (_XLOG, 0xA0), (_STANDBY, 0x10)}
_SHORT_DATA, _LONG_DATA = 255, 254
# The sizes of the headers before the data of a commit: of its data, of its origin, and of its top transaction.
_DATA_HEADER_BYTES: Final = {_SHORT_DATA: 2, _LONG_DATA: 5, 253: 3, 252: 5}
_COMMIT, _COMMIT_PREPARED = 0x00, 0x30
_COMMIT_TIME_END: Final = 48
_YEAR_2000_US: Final = 946_684_800_000_000


class _Record(NamedTuple):
    manager: int
    kind: int
    transaction: int
    body: bytes

    @property
    def is_commit(self) -> bool:
        return self.manager == _TRANSACTION and not self.kind & 0x70


class WalRecord(NamedTuple):
    """A record that changes no page."""

    manager: int
    kind: int
    transaction: int
    data: bytes


def without_page_headers(wal: bytes, start_lsn: int) -> bytes:
    """Return the bytes of the records in some WAL."""
    pages = range(start_lsn - start_lsn % PAGE_BYTES, start_lsn + len(wal), PAGE_BYTES)
    return b"".join(wal[max(0, lsn + _header_bytes(lsn) - start_lsn) : lsn + PAGE_BYTES - start_lsn] for lsn in pages)


def _records(wal: bytes, start_lsn: int, skipped_bytes: int = 0) -> Iterator[_Record]:
    """Yield the whole records. One of them begins after `skipped_bytes`, which do not count the headers of pages."""
    content, offset = without_page_headers(wal, start_lsn), skipped_bytes
    while (offset := offset + -offset % 8) + _RECORD_HEADER.size <= len(content):
        size_bytes, transaction, flags, manager = _RECORD_HEADER.unpack_from(content, offset)
        if size_bytes < _RECORD_HEADER.size or offset + size_bytes > len(content):
            return
        yield _Record(manager, flags & 0xF0, transaction, content[offset + _RECORD_HEADER.size : offset + size_bytes])
        offset += size_bytes


def _header_bytes(page_lsn: int) -> int:
    return _PAGE_HEADER_BYTES if page_lsn % SEGMENT_BYTES else _FIRST_PAGE_HEADER_BYTES


def first_record_page_end(wal: bytes, page_lsn: int) -> int:
    """Return how many bytes of WAL that begins with a page are needed to complete the record from before it."""
    for offset in range(0, len(wal) - _REST.size, PAGE_BYTES):
        if _REST.unpack_from(wal, offset)[0] <= PAGE_BYTES - _header_bytes(page_lsn + offset):
            return offset + PAGE_BYTES
    return len(wal)


def whole_records(wal: bytes, page_lsn: int, end_lsn: int, managers: Collection[int]) -> Iterator[WalRecord]:
    """Yield the sound records of some managers that begin in the pages from one position up to another.

    Each page says where its first record begins. So the rest of a segment, or a record that a crash has left
    incomplete, hides no other.
    """
    content, page_end = without_page_headers(wal, page_lsn), 0
    for page_offset in range(0, min(end_lsn - page_lsn, len(wal) - _REST.size), PAGE_BYTES):
        offset = page_end + _REST.unpack_from(wal, page_offset)[0]
        page_end += PAGE_BYTES - _header_bytes(page_lsn + page_offset)
        while (offset := offset + -offset % 8) < page_end and offset + _RECORD_HEADER.size <= len(content):
            size_bytes, transaction, flags, manager = _RECORD_HEADER.unpack_from(content, offset)
            if size_bytes < _RECORD_HEADER.size:
                break
            if manager in managers and (data := _data_of(content[offset : offset + size_bytes])):
                yield WalRecord(manager, flags & 0xF0, transaction, data)
            offset += size_bytes


def _data_of(record: bytes) -> bytes:
    """Return nothing for a wrong checksum, which covers the body and then the header."""
    body = record[_RECORD_HEADER.size :]
    if google_crc32c.extend(google_crc32c.value(body), record[:20]) != struct.unpack_from("=I", record, 20)[0]:
        return b""
    while body and (kind := body[0]) in _DATA_HEADER_BYTES:
        body = body[_DATA_HEADER_BYTES[kind] :]
        if kind in (_SHORT_DATA, _LONG_DATA):
            return body
    return b""


def commit_time_us(data: bytes) -> int:
    """Return the time in the data of a commit, in µs since 1970."""
    return int(_YEAR_2000_US + struct.unpack_from("=q", data)[0])


def is_routine(wal: bytes, start_lsn: int) -> bool:
    """Return whether WAL that begins with a record has only barriers, beats, cuts and PostgreSQL's own upkeep.

    Any other commit counts as a change, because the rows of its transaction may be in earlier WAL.
    """
    own_transactions = set()
    for record in _records(wal, start_lsn):
        if record.manager == _MESSAGE and record.body.endswith(b"quorate\0"):
            own_transactions.add(record.transaction)
        elif record.is_commit:
            if record.transaction not in own_transactions:
                return False
        elif (record.manager, record.kind) not in _ROUTINE and record.manager not in (_CLOG, _COMMIT_TS):
            return False
    return True


def last_commit_us(segment: bytes, start_lsn: int) -> int:
    """Return the time of the last small commit in the beginning of a segment, in µs since 1970; 0 if it has none."""
    time_us = 0
    if len(segment) > _FIRST_PAGE_HEADER_BYTES:
        for record in _records(segment, start_lsn, _REST.unpack_from(segment)[0]):
            if record.is_commit and record.body[0] == _SHORT_DATA:
                time_us = _YEAR_2000_US + struct.unpack_from("=q", record.body, 2)[0]
    return time_us


def commits_in(segment: bytes, start_lsn: int, following: bytes) -> list[tuple[int, int]]:
    """Return the position and the time in µs since 1970 of each commit that begins in a segment, or in its beginning.

    The time of the last one may be in the `following` segment. Each page is read by itself, so a record that a crash
    has left incomplete hides no other.
    """
    commits = []
    for page_offset in range(0, len(segment) - _PAGE_HEADER_BYTES, PAGE_BYTES):
        page, end = segment[page_offset : page_offset + PAGE_BYTES], page_offset + PAGE_BYTES
        if end < SEGMENT_BYTES:
            content = page + segment[end + _PAGE_HEADER_BYTES : end + _PAGE_HEADER_BYTES + _COMMIT_TIME_END]
        else:
            content = page + following[_FIRST_PAGE_HEADER_BYTES : _FIRST_PAGE_HEADER_BYTES + _COMMIT_TIME_END]
        offset = (_PAGE_HEADER_BYTES if page_offset else _FIRST_PAGE_HEADER_BYTES) + _REST.unpack_from(page)[0]
        while (offset := offset + -offset % 8) < len(page) and offset + _RECORD_HEADER.size <= len(content):
            size_bytes, _transaction, flags, manager = _RECORD_HEADER.unpack_from(content, offset)
            if size_bytes < _RECORD_HEADER.size:
                break
            if manager == _TRANSACTION and flags & 0x70 in (_COMMIT, _COMMIT_PREPARED):
                body = content[offset + _RECORD_HEADER.size : offset + _COMMIT_TIME_END]
                commits += [(start_lsn + page_offset + offset, time_us) for time_us in _commit_time(body)]
            offset += size_bytes
    return commits


def _commit_time(body: bytes) -> Iterator[int]:
    """Yield it, unless the record is cut off before it."""
    while body and (kind := body[0]) in _DATA_HEADER_BYTES:
        body = body[_DATA_HEADER_BYTES[kind] :]
        if kind in (_SHORT_DATA, _LONG_DATA):
            if len(body) >= 8:
                yield _YEAR_2000_US + struct.unpack_from("=q", body)[0]
            return
