"""The compact encodings of small collections: listpack, ziplist, zipmap and intset.

A reader yields strings and integers one at a time, and raises BadFormat. Each step consumes at least one byte.
"""

import struct
from collections.abc import Iterable, Iterator
from typing import Final

from quorate.base.datatypes.orders import BadFormat

_END: Final = 0xFF
_COUNT_UNKNOWN: Final = 0xFFFF
# Bytes of an integer, by its first byte.
_LISTPACK_WIDTHS: Final = {0xF1: 2, 0xF2: 3, 0xF3: 4, 0xF4: 8}
_ZIPLIST_WIDTHS: Final = {0xC0: 2, 0xD0: 4, 0xE0: 8, 0xF0: 3, 0xFE: 1}


def _back_length_bytes(size_bytes: int) -> int:
    """Return the bytes in which a listpack repeats the size of an item. The bounds are those of Redis."""
    return 1 if size_bytes <= 127 else 2 if size_bytes < 16383 else 3 if size_bytes < 2097151 else 4


def _last_offset(data: bytes, header_bytes: int, name: str) -> int:
    if len(data) <= header_bytes or int.from_bytes(data[:4], "little") != len(data) or data[-1] != _END:
        raise BadFormat(f"has a {name} of the wrong length")
    return len(data) - 1


def _check_count(stated: bytes, count: int, name: str) -> None:
    if int.from_bytes(stated, "little") not in (count, _COUNT_UNKNOWN):
        raise BadFormat(f"has a {name} with the wrong number of items")


def read_listpack(data: bytes) -> Iterator[bytes | int]:
    """Yield the items of a listpack."""
    last, offset, count = _last_offset(data, 6, "listpack"), 6, 0
    while offset < last:
        first, start = data[offset], offset + 1
        item: bytes | int
        if first < 0x80:
            item, end = first, start
        elif first < 0xC0:
            item = data[start : (end := start + (first & 63))]
        elif first < 0xE0:
            item, end = (((first & 31) << 8 | data[start]) ^ 4096) - 4096, start + 1
        elif first < 0xF0:
            item = data[start + 1 : (end := start + 1 + ((first & 15) << 8 | data[start]))]
        elif first == 0xF0:
            item = data[start + 4 : (end := start + 4 + int.from_bytes(data[start : start + 4], "little"))]
        elif first in _LISTPACK_WIDTHS:
            item = int.from_bytes(data[start : (end := start + _LISTPACK_WIDTHS[first])], "little", signed=True)
        else:
            raise BadFormat("has a listpack with an unknown encoding")
        offset = end + _back_length_bytes(end - offset)
        if offset > last:
            raise BadFormat("has a listpack whose last item is cut off")
        count += 1
        yield item
    _check_count(data[4:6], count, "listpack")


def read_ziplist(data: bytes) -> Iterator[bytes | int]:
    """Yield the items of a ziplist."""
    last, offset, count = _last_offset(data, 10, "ziplist"), 10, 0
    while offset < last:
        offset += 5 if data[offset] == 0xFE else 1  # the size of the previous item
        first, start = data[min(offset, last)], offset + 1
        item: bytes | int
        if first < 0x40:
            item = data[start : (offset := start + first)]
        elif first < 0x80:
            item = data[start + 1 : (offset := start + 1 + ((first & 63) << 8 | data[start]))]
        elif first == 0x80:
            item = data[start + 4 : (offset := start + 4 + int.from_bytes(data[start : start + 4]))]
        elif first in _ZIPLIST_WIDTHS:
            item = int.from_bytes(data[start : (offset := start + _ZIPLIST_WIDTHS[first])], "little", signed=True)
        elif 0xF1 <= first <= 0xFD:
            item, offset = first - 0xF1, start
        else:
            raise BadFormat("has a ziplist with an unknown encoding")
        if offset > last:
            raise BadFormat("has a ziplist whose last item is cut off")
        count += 1
        yield item
    _check_count(data[8:10], count, "ziplist")


def read_zipmap(data: bytes) -> Iterator[bytes]:
    """Yield the fields and values of a zipmap, the small hash of Redis before 2.6."""
    last, offset, is_value = len(data) - 1, 1, False
    if last < 1 or data[last] != _END:
        raise BadFormat("has a zipmap without an end")
    while offset < last:
        size_bytes, start = data[offset], offset + 1
        if size_bytes == 0xFE:
            size_bytes, start = int.from_bytes(data[start : start + 4], "little"), start + 4
        unused_bytes = data[min(start, last)] if is_value else 0
        start += is_value
        offset, is_value = start + size_bytes + unused_bytes, not is_value
        if offset > last:
            raise BadFormat("has a zipmap whose last item is cut off")
        yield data[start : start + size_bytes]


def read_intset(data: bytes) -> Iterator[int]:
    """Yield the members of an intset."""
    width, count = int.from_bytes(data[:4], "little"), int.from_bytes(data[4:8], "little")
    if width not in (2, 4, 8) or len(data) != 8 + width * count:
        raise BadFormat("has an intset of the wrong length")
    for offset in range(8, len(data), width):
        yield int.from_bytes(data[offset : offset + width], "little", signed=True)


def pack_item(item: bytes | int) -> bytes:
    """Return one item of a listpack. An integer has 64 bits and a sign."""
    if isinstance(item, int):
        data = bytes((item,)) if 0 <= item < 128 else struct.pack("<Bq", 0xF4, item)
    else:
        data = (bytes((0x80 | len(item),)) if len(item) < 64 else struct.pack("<BI", 0xF0, len(item))) + item
    if (size_bytes := len(data)) <= 127:
        return data + bytes((size_bytes,))
    # Groups of seven bits, the highest first; all others have the top bit set.
    top, *others = [size_bytes >> 7 * place & 127 for place in reversed(range(_back_length_bytes(size_bytes)))]
    return data + bytes((top, *(128 | group for group in others)))


def write_listpack(items: Iterable[bytes | int]) -> bytes:
    """Return a listpack."""
    parts = list(map(pack_item, items))
    body = b"".join(parts)
    return struct.pack("<IH", len(body) + 7, min(len(parts), _COUNT_UNKNOWN)) + body + b"\xff"
