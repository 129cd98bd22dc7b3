"""Reads which pages a page of SQLite leads to. Source: sections 1.6, 1.7 and 2.1 of its "Database File Format".

It handles pages of one block, and returns numbers of blocks, which begin at 0. The results are only hints: a block
that merely looks like a page of a tree gives wrong numbers, or raises one of `MALFORMED`.
"""

import struct
from functools import lru_cache
from typing import Final

from quorate.sqlcore import BLOCK_BYTES

INDEX_INNER: Final = 2
TABLE_INNER: Final = 5
INDEX_LEAF: Final = 10
TABLE_LEAF: Final = 13
INNER: Final = (INDEX_INNER, TABLE_INNER)
LEAVES: Final = (INDEX_LEAF, TABLE_LEAF)
MALFORMED: Final = (IndexError, struct.error)

_CHAINED_BYTES: Final = BLOCK_BYTES - 4
_LOCAL_BYTES_MIN: Final = (BLOCK_BYTES - 12) * 32 // 255 - 23
_INDEX_LOCAL_BYTES_MAX: Final = (BLOCK_BYTES - 12) * 64 // 255 - 23
_TABLE_LOCAL_BYTES_MAX: Final = BLOCK_BYTES - 35
# By serial type. Types 8 and 9 are the constants 0 and 1.
_INTEGER_BYTES: Final = {1: 1, 2: 2, 3: 3, 4: 4, 5: 6, 6: 8}


def _cells(page: bytes) -> tuple[int, ...]:
    return struct.unpack_from(f">{int.from_bytes(page[3:5])}H", page, 12 if page[0] in INNER else 8)


def _varint(page: bytes, start: int) -> tuple[int, int]:
    """Return a number, and where it ends."""
    value = 0
    for at in range(start, start + 8):
        value = value << 7 | page[at] & 127
        if page[at] < 128:
            return value, at + 1
    value = value << 8 | page[start + 8]
    return value - (value >> 63 << 64), start + 9


def pointer(page: bytes, at: int = 0) -> int:
    """Return the block that four bytes refer to; by default, the one after an overflow page."""
    return int.from_bytes(page[at : at + 4]) - 1


@lru_cache(64)
def children(inner: bytes) -> list[int]:
    """Return the children of an inner page, in the order of their keys."""
    return [pointer(inner, at) for at in (*_cells(inner), 8)]


def child_with(inner: bytes, rowid: int) -> int:
    """Return the child of an inner page of a table that leads to a row."""
    low, high, found = 0, int.from_bytes(inner[3:5]), 8
    while low < high:
        middle = (low + high) // 2
        at = inner[12 + 2 * middle] << 8 | inner[13 + 2 * middle]
        if _varint(inner, at + 4)[0] < rowid:
            low = middle + 1
        else:
            high, found = middle, at
    return pointer(inner, found)


def rowid_span(leaf: bytes) -> range:
    """Return the rowids from the first to the last row in a leaf of a table."""
    cells = _cells(leaf)
    first, last = (_varint(leaf, _varint(leaf, at)[1])[0] for at in (cells[0], cells[-1]))
    return range(first, last + 1)


@lru_cache(16)
def indexed_rowids(leaf: bytes) -> list[int]:
    """Return the rowids in a leaf of an index. Each is the last column of its entry."""
    rowids = []
    for at in _cells(leaf):
        size, start = _varint(leaf, at)
        if size <= _INDEX_LOCAL_BYTES_MAX and (width := _INTEGER_BYTES.get(leaf[start + _varint(leaf, start)[0] - 1])):
            rowids.append(int.from_bytes(leaf[start + size - width : start + size], signed=True))
    return rowids


def chains(leaf: bytes) -> list[tuple[int, int]]:
    """Return the first overflow page and the number of such pages, for each record that does not fit into a leaf."""
    found, is_table = [], leaf[0] == TABLE_LEAF
    local_max = _TABLE_LOCAL_BYTES_MAX if is_table else _INDEX_LOCAL_BYTES_MAX
    for at in _cells(leaf):
        size, start = _varint(leaf, at)
        if size > local_max:
            start = _varint(leaf, start)[1] if is_table else start
            local = _LOCAL_BYTES_MIN + (size - _LOCAL_BYTES_MIN) % _CHAINED_BYTES
            local = local if local <= local_max else _LOCAL_BYTES_MIN
            found.append((pointer(leaf, start + local), -((local - size) // _CHAINED_BYTES)))
    return found
