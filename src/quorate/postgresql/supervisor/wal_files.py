"""Finds the end of the last whole record in the files of `pg_wal`.

SQL cannot tell. The position of the receiver is lost in a restart, replay may be behind, and after a crash a standby
may accept no connection until it has a primary.

PostgreSQL syncs each segment before it begins the next, so only the last one can be torn. Only that one is parsed.

Source: xlog_internal.h and xlogrecord.h of PostgreSQL 15 to 18.
"""

import re
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import google_crc32c

from quorate.postgresql.positions import History, Position

SEGMENT_BYTES: Final = 16 << 20
_PAGE_BYTES: Final = 8_192
# The magic number, flags, the timeline, the page's own LSN, and what is left of a record from the page before.
_PAGE_HEADER: Final = struct.Struct("=HHIQI4x")
# The first page of a segment also has the system identifier and two sizes.
_LONG_HEADER_EXTRA_BYTES: Final = 16
_PAGE_CONTENT_BYTES: Final = _PAGE_BYTES - _PAGE_HEADER.size
_SEGMENT_CONTENT_BYTES: Final = SEGMENT_BYTES // _PAGE_BYTES * _PAGE_CONTENT_BYTES - _LONG_HEADER_EXTRA_BYTES
_CONTINUES_RECORD: Final = 1
# The length, the transaction, the previous record, flags, the resource manager, and the checksum.
_RECORD_HEADER: Final = struct.Struct("=IIQBB2xI")
_CHECKED_HEADER_BYTES: Final = 20
# The resource manager and the flags of the record after which a segment stays empty.
_SWITCH: Final = (0, 0x40)


def segment_name(timeline: int, lsn: int) -> str:
    """Return the name of the file that has a byte."""
    return f"{timeline:08X}{lsn >> 32:08X}{(lsn & 0xFFFF_FFFF) // SEGMENT_BYTES:08X}"


def segment_start(name: str) -> int:
    """Return the position at which the file with a name begins."""
    return int(name[8:16], 16) << 32 | int(name[16:], 16) * SEGMENT_BYTES


def history_name(timeline: int) -> str:
    """Return the name of a history file."""
    return f"{timeline:08X}.history"


def read_history(wal: Path, timeline: int) -> History | None:
    """Return the history of a timeline; None if its file is missing, damaged, or only takes up the number."""
    if timeline == 1:
        return History(1)
    try:
        history = History.parse(timeline, (wal / history_name(timeline)).read_text(encoding="utf-8"))
    except FileNotFoundError, ValueError:
        return None
    return history if history.forks else None


def end_of_wal(wal: Path, known_lsn: int) -> Position | None:
    """Return the end of the WAL; None if it does not reach `known_lsn`, or has a gap after it.

    Args:
        wal: the folder.
        known_lsn: the beginning or the end of a record of the copy, such as its last checkpoint.
    """
    starts: dict[int, list[int]] = {}
    for path, start in _segments(wal):
        if start + SEGMENT_BYTES > known_lsn - 1 and _first_page(path, start):
            starts.setdefault(int(path.name[:8], 16), []).append(start)
    for timeline in sorted(starts, reverse=True):
        if (history := read_history(wal, timeline)) is None:
            continue
        first_lsn = max(known_lsn, history.first_lsn)
        first_start = first_lsn - first_lsn % SEGMENT_BYTES
        found = [start for start in starts[timeline] if start >= first_start]
        if found != [first_start + place * SEGMENT_BYTES for place in range(len(found))]:
            return None
        end_lsn = _end_of_records(wal, timeline, found, first_lsn)
        if end_lsn > history.first_lsn:
            return Position(timeline, end_lsn)
    return None


def was_reset(wal: Path, after_lsn: int) -> bool:
    """Return whether `pg_resetwal` has begun a segment after a position. Its record has no link to an earlier one."""
    for path, start in _segments(wal):
        if start >= after_lsn and (content := _content_of(_first_page(path, start), start)):
            _size_bytes, _transaction, previous, *_rest = _RECORD_HEADER.unpack_from(content)
            if previous == 0 and _end_of_last_record(content, 0, start=start, first_offset=0):
                return True
    return False


def has_first_page(path: Path, lsn: int) -> bool:
    """Return whether the file of the segment with a position exists, and its beginning has been written."""
    return bool(_first_page(path, lsn - lsn % SEGMENT_BYTES))


def sound_pages_bytes(segment: bytes, start: int) -> int:
    """Return the offset of the first page that is not at its address, or the length. Zeros follow a switch."""
    for offset in range(0, len(segment), _PAGE_BYTES):
        if not _is_page(memoryview(segment)[offset : offset + _PAGE_BYTES], start + offset):
            return len(segment) if offset and segment.count(0, offset) == len(segment) - offset else offset
    return len(segment)


def merged_segment(first: bytes, second: bytes, start: int) -> bytes:
    """Return the longer version of each page, given two files to which the server has written the same segment."""
    pages = []
    for offset in range(0, SEGMENT_BYTES, _PAGE_BYTES):
        versions = [content[offset : offset + _PAGE_BYTES] for content in (first, second)]
        written = [page.rstrip(b"\0") for page in versions if _is_page(page, start + offset)]
        pages.append(max(written, key=len, default=b"").ljust(_PAGE_BYTES, b"\0"))
    return b"".join(pages)


def _segments(wal: Path) -> Iterator[tuple[Path, int]]:
    """Yield the files in order, each with the position that its name has."""
    for path in sorted(wal.iterdir()):
        if re.fullmatch("[0-9A-F]{24}", path.name):
            yield path, segment_start(path.name)


def _first_page(path: Path, start: int) -> bytes:
    """Return nothing for an old segment that PostgreSQL has renamed for later use. It still has the old addresses."""
    try:
        with path.open("rb") as file:
            page = file.read(_PAGE_BYTES)
    except FileNotFoundError:  # a running server has just removed an old one
        return b""
    return page if len(page) == _PAGE_BYTES and _is_page(page, start) else b""


def _is_page(page: bytes | memoryview, lsn: int) -> bool:
    if len(page) < _PAGE_HEADER.size:
        return False
    magic, _flags, _timeline, address, _rest_bytes = _PAGE_HEADER.unpack_from(page)
    return bool(magic and address == lsn)


def _end_of_records(wal: Path, timeline: int, starts: list[int], first_lsn: int) -> int:
    """Go back from the last segment to one in which a whole record begins. One record may span many segments."""
    content = b""
    for start in reversed(starts):
        segment = (wal / segment_name(timeline, start)).read_bytes()
        own = _content_of(segment, start)
        content = own + content if len(own) == _SEGMENT_CONTENT_BYTES else own
        _magic, flags, _timeline, _address, rest_bytes = _PAGE_HEADER.unpack_from(segment)
        first_offset = _aligned(rest_bytes) if flags & _CONTINUES_RECORD else 0
        offset = _offset_of(first_lsn - start) if start <= first_lsn else first_offset
        if (end := _end_of_last_record(content, offset, start=start, first_offset=first_offset)) > offset:
            return start + _distance_of(end)
    return first_lsn


def _content_of(segment: bytes, start: int) -> bytes:
    """Return the pages without their headers, up to the first that has not been written."""
    parts = []
    for offset in range(0, len(segment), _PAGE_BYTES):
        page = memoryview(segment)[offset : offset + _PAGE_BYTES]
        if not _is_page(page, start + offset):
            break
        parts.append(page[_PAGE_HEADER.size + (0 if offset else _LONG_HEADER_EXTRA_BYTES) :])
    return b"".join(parts)


def _end_of_last_record(content: bytes, offset: int, *, start: int, first_offset: int) -> int:
    """The content begins with the segment at `start`, in which the first record begins at `first_offset`.

    After the last record, a reused file has old records with right checksums. Only their links give them away.
    """
    while offset + _RECORD_HEADER.size <= len(content):
        size_bytes, _transaction, previous, _flags, _manager, checksum = _RECORD_HEADER.unpack_from(content, offset)
        if size_bytes < _RECORD_HEADER.size or offset + size_bytes > len(content):
            break
        if previous < start:
            is_linked = offset == first_offset
        else:
            count, distance_bytes = divmod(previous - start, SEGMENT_BYTES)
            previous_offset = count * _SEGMENT_CONTENT_BYTES + _offset_of(distance_bytes)
            is_linked = previous_offset < offset and _next_offset(content, previous_offset) == offset
        if not is_linked:
            break
        of_body = google_crc32c.value(content[offset + _RECORD_HEADER.size : offset + size_bytes])
        if google_crc32c.extend(of_body, content[offset : offset + _CHECKED_HEADER_BYTES]) != checksum:
            break
        offset = _next_offset(content, offset)
    return offset


def _next_offset(content: bytes, offset: int) -> int:
    """Return the place of the record that follows one."""
    size_bytes, _transaction, _previous, flags, manager, _checksum = _RECORD_HEADER.unpack_from(content, offset)
    offset += _aligned(size_bytes)
    if (manager, flags & 0xF0) == _SWITCH:
        offset += -offset % _SEGMENT_CONTENT_BYTES
    return offset


def _aligned(size_bytes: int) -> int:
    return size_bytes + -size_bytes % 8


def _offset_of(distance_bytes: int) -> int:
    """Return the place in the content for a distance from the beginning of a segment."""
    page, in_page = divmod(distance_bytes, _PAGE_BYTES)
    return max(0, page * _PAGE_CONTENT_BYTES + max(0, in_page - _PAGE_HEADER.size) - _LONG_HEADER_EXTRA_BYTES)


def _distance_of(end: int) -> int:
    """Undo `_offset_of`. As in PostgreSQL, a record that fills a page ends before the header of the next."""
    segment, rest = divmod(end, _SEGMENT_CONTENT_BYTES)
    page, in_page = divmod(rest + _LONG_HEADER_EXTRA_BYTES, _PAGE_CONTENT_BYTES) if rest else (0, 0)
    return segment * SEGMENT_BYTES + page * _PAGE_BYTES + (in_page + _PAGE_HEADER.size if in_page else 0)
