"""Reads which pages a page of SQLite leads to. Source: sections 1.6, 1.7 and 2.1 of its "Database File Format".

The first three functions take pages of any size.
The others handle pages of one block, and return numbers of blocks, which begin at 0. These are only hints: a block
that merely looks like a page of a tree gives wrong numbers, or raises one of `MALFORMED`.
"""

import struct
from functools import lru_cache
from typing import Final

from quorate.sqlbase.core.layout import BLOCK_BYTES

INDEX_INNER: Final = 2
TABLE_INNER: Final = 5
INDEX_LEAF: Final = 10
TABLE_LEAF: Final = 13
INNER: Final = (INDEX_INNER, TABLE_INNER)
LEAVES: Final = (INDEX_LEAF, TABLE_LEAF)
MALFORMED: Final = (IndexError, struct.error)

_CHAINED_BYTES: Final = BLOCK_BYTES - 4
_INDEX_LOCAL_BYTES_MAX: Final = (BLOCK_BYTES - 12) * 64 // 255 - 23
# By serial type. Types 8 and 9 are the constants 0 and 1.
_INTEGER_BYTES: Final = {1: 1, 2: 2, 3: 3, 4: 4, 5: 6, 6: 8}
_REAL_TYPE: Final = 7
_FIRST_STRING_TYPE: Final = 12


def cell_offsets(page: bytes) -> tuple[int, ...]:
    """Return where the cells of a page begin."""
    return struct.unpack_from(f">{int.from_bytes(page[3:5])}H", page, 12 if page[0] in INNER else 8)


def varint(page: bytes, start: int) -> tuple[int, int]:
    """Return a signed number, and where it ends."""
    value = 0
    for at in range(start, start + 8):
        value = value << 7 | page[at] & 127
        if page[at] < 128:
            return value, at + 1
    value = value << 8 | page[start + 8]
    return value - (value >> 63 << 64), start + 9


def local_bytes(size: int, usable: int, kind: int) -> int:
    """Return how much of a record is in its own page, if a page has this many usable bytes. The rest overflows."""
    most = usable - 35 if kind == TABLE_LEAF else (usable - 12) * 64 // 255 - 23
    if size <= most:
        return size
    least = (usable - 12) * 32 // 255 - 23
    return local if (local := least + (size - least) % (usable - 4)) <= most else least


def pointer(page: bytes, at: int = 0) -> int:
    """Return the block that four bytes refer to; by default, the one after an overflow page."""
    return int.from_bytes(page[at : at + 4]) - 1


@lru_cache(64)
def children(inner: bytes) -> list[int]:
    """Return the children of an inner page, in the order of their keys."""
    return [pointer(inner, at) for at in (*cell_offsets(inner), 8)]


def child_with(inner: bytes, rowid: int) -> int:
    """Return the child of an inner page of a table that leads to a row."""
    low, high, found = 0, int.from_bytes(inner[3:5]), 8
    while low < high:
        middle = (low + high) // 2
        at = inner[12 + 2 * middle] << 8 | inner[13 + 2 * middle]
        if varint(inner, at + 4)[0] < rowid:
            low = middle + 1
        else:
            high, found = middle, at
    return pointer(inner, found)


def rowid_span(leaf: bytes) -> range:
    """Return the rowids from the first to the last row in a leaf of a table."""
    cells = cell_offsets(leaf)
    first, last = (varint(leaf, varint(leaf, at)[1])[0] for at in (cells[0], cells[-1]))
    return range(first, last + 1)


@lru_cache(16)
def indexed_rowids(leaf: bytes) -> list[int]:
    """Return the rowids in a leaf of an index. Each is the last column of its entry."""
    rowids = []
    for at in cell_offsets(leaf):
        size = leaf[at]
        start = at + 1
        header_bytes = leaf[start]
        if size >= 128:  # otherwise both numbers have one byte
            size, start = varint(leaf, at)
            header_bytes = varint(leaf, start)[0]
        if size <= _INDEX_LOCAL_BYTES_MAX and (width := _INTEGER_BYTES.get(leaf[start + header_bytes - 1])):
            rowids.append(int.from_bytes(leaf[start + size - width : start + size], signed=True))
    return rowids


def records(leaf: bytes) -> dict[int, int]:
    """Return where the records of a leaf begin: by rowid in a table, and by position in an index."""
    starts = [varint(leaf, at)[1] for at in cell_offsets(leaf)]
    if leaf[0] == TABLE_LEAF:
        return dict(varint(leaf, start) for start in starts)
    return dict(enumerate(starts))


def integers(leaf: bytes, start: int) -> dict[int, int]:
    """Return the integers of a record by their column, except the constants 0 and 1."""
    header_bytes, at = varint(leaf, start)
    value_at = start + header_bytes
    found = {}
    column = 0
    while at < start + header_bytes and value_at < BLOCK_BYTES:
        serial_type, at = varint(leaf, at)
        if width := _INTEGER_BYTES.get(serial_type):
            found[column] = int.from_bytes(leaf[value_at : value_at + width], signed=True)
            value_at += width
        elif serial_type == _REAL_TYPE:
            value_at += 8
        elif serial_type >= _FIRST_STRING_TYPE:
            value_at += (serial_type - _FIRST_STRING_TYPE) // 2
        column += 1
    return found


def chains(leaf: bytes) -> list[tuple[int, int]]:
    """Return the first overflow page and the number of such pages, for each record that does not fit into a leaf."""
    found, is_table = [], leaf[0] == TABLE_LEAF
    for at in cell_offsets(leaf):
        size, start = varint(leaf, at)
        if size > _INDEX_LOCAL_BYTES_MAX and (local := local_bytes(size, BLOCK_BYTES, leaf[0])) < size:
            start = varint(leaf, start)[1] if is_table else start
            found.append((pointer(leaf, start + local), -((local - size) // _CHAINED_BYTES)))
    return found
