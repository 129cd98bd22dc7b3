"""Reads the structure of a table from its pages (sqlite.org/fileformat.html, section 1.6). SQLite reads the rows."""

import struct
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

_INTERIOR: Final = 5


class Subtree(NamedTuple):
    """A page, and the rowids that can be in it or below it, both ends included."""

    page: int
    low: int = -(2**63)
    high: int = 2**63 - 1


def _varint(page: bytes, offset: int) -> tuple[int, int]:
    """Return a signed number, and the offset after it."""
    value = 0
    for place in range(offset, offset + 8):
        value = value << 7 | page[place] & 0x7F
        if page[place] < 0x80:
            return value, place + 1
    value = value << 8 | page[offset + 8]
    return value - (value >> 63 << 64), offset + 9


def _cells(page: bytes) -> tuple[int, ...]:
    return struct.unpack_from(f">{int.from_bytes(page[3:5])}H", page, 12 if page[0] == _INTERIOR else 8)


def children(page: bytes, tree: Subtree) -> Iterator[Subtree]:
    """Yield the parts of a subtree, which together have all its rowids. A leaf has no parts."""
    if page[0] != _INTERIOR:
        return
    low = tree.low
    for offset in _cells(page):
        high, _ = _varint(page, offset + 4)
        yield Subtree(int.from_bytes(page[offset : offset + 4]), low, high)
        low = high + 1
    yield Subtree(int.from_bytes(page[8:12]), low, tree.high)


def overflow_pages(leaf: bytes, read: Callable[[int], bytes]) -> Iterator[int]:
    """Yield the pages with the rest of the long rows of a leaf. The pages lack their reserved bytes."""
    most, least = len(leaf) - 35, (len(leaf) - 12) * 32 // 255 - 23
    for size, after in (_varint(leaf, offset) for offset in _cells(leaf) if leaf[offset] >= 0x80):
        if size > most:
            local = least + (size - least) % (len(leaf) - 4)
            end = _varint(leaf, after)[1] + (local if local <= most else least)
            number = int.from_bytes(leaf[end : end + 4])
            while number:
                yield number
                number = int.from_bytes(read(number)[:4])
