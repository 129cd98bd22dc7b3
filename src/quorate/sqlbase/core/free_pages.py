"""Finds out what a transaction frees. Source: sections 1.3, 1.5 and 1.6 of SQLite's "Database File Format".

SQLite does not shrink its file after a DELETE or DROP. It lists the unused pages in a chain of trunk pages, never reads
them again, and writes them whole when it reuses them. So a commit turns them into zeros, which are not stored.
"""

import struct
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final

from quorate.sqlbase.core.changes import ZEROS, Changes
from quorate.sqlbase.core.layout import BLOCK_BYTES, FANOUT, HEADER_BYTES, Head

_PAGE_SIZE: Final = slice(16, 18)
_FIRST_TRUNK: Final = slice(32, 36)
_FREE_COUNT: Final = slice(36, 40)
# The first bytes of the pages whose cells are rows or entries of an index.
_WITH_RECORDS: Final = (2, 10, 13)


def page_bytes_of(header: bytes) -> int:
    """Return the size of SQLite's pages."""
    stored = int.from_bytes(header[_PAGE_SIZE])
    return 65_536 if stored == 1 else stored or BLOCK_BYTES


def _used_bytes(state: Head | Changes) -> int:
    return state.size_bytes - int.from_bytes(state.header[_FREE_COUNT]) * page_bytes_of(state.header)


def _record_count(number: int, block: bytes, page_bytes: int) -> int:
    count = 0
    for start in range(-number * BLOCK_BYTES % page_bytes, BLOCK_BYTES, page_bytes):
        at = start if number or start else HEADER_BYTES
        count += int.from_bytes(block[at + 3 : at + 5]) if block[at] in _WITH_RECORDS else 0
    return count


def _unused_bytes(number: int, blocks: bytes, page_bytes: int) -> int:
    """Return the free space inside the pages with records, given whole pages that begin at a block."""
    total = 0
    for start in range(0, len(blocks), page_bytes):
        page, at = blocks[start : start + page_bytes], 0 if number or start else HEADER_BYTES
        kind, hole, cell_count, content_start, fragment_bytes = struct.unpack_from(">BHHHB", page, at)
        if kind in _WITH_RECORDS:
            pointers_end = at + (12 if kind == 2 else 8) + 2 * cell_count
            total += (content_start or 65_536) - pointers_end + fragment_bytes
            while at < hole <= page_bytes - 4:  # the chain of free blocks ascends
                at, (hole, hole_bytes) = hole, struct.unpack_from(">HH", page, hole)
                total += hole_bytes
    return total


def is_shrinking(base: Head, changes: Changes, old_block: Callable[[int], bytes | None]) -> bool:
    """Return whether changes leave fewer pages in use, or else a shorter file, or else fewer or shorter records.

    Changes that leave all pages as they were count too, because a DELETE writes the root of an empty table.

    `old_block` needs to know only the blocks that the transaction has just read.
    """
    before, after = (_used_bytes(base), base.size_bytes), (_used_bytes(changes), changes.size_bytes)
    if after != before:
        return after < before
    page_bytes, added_count, is_same = page_bytes_of(base.header), 0, True
    for number in changes.numbers():
        old, new, start = old_block(number), changes.get(number) or ZEROS, 0 if number else HEADER_BYTES
        is_same = is_same and old is not None and old[start:] == new[start:]
        if old is not None:
            added_count += _record_count(number, new, page_bytes) - _record_count(number, old, page_bytes)
    if is_same or added_count:
        return is_same or added_count < 0
    gained_bytes, width = 0, max(1, page_bytes // BLOCK_BYTES)
    for first in dict.fromkeys(number - number % width for number in changes.numbers()):
        olds = {number: old_block(number) or ZEROS for number in range(first, first + width)}
        if olds[first] != ZEROS:
            news = (changes.get(number) or old for number, old in olds.items())
            gained_bytes += _unused_bytes(first, b"".join(news), page_bytes)
            gained_bytes -= _unused_bytes(first, b"".join(olds.values()), page_bytes)
    return gained_bytes > 0


def without_freed_pages(base: Head, changes: Changes) -> Changes:
    """Return the changes with zeros in the pages that they free. Complexity: O(these pages)."""
    freed_count = int.from_bytes(changes.header[_FREE_COUNT]) - int.from_bytes(base.header[_FREE_COUNT])
    # Smaller pages share their block with others, and stay until VACUUM.
    if freed_count <= 0 or not (width := page_bytes_of(changes.header) // BLOCK_BYTES):
        return changes
    cleared = _Cleared(changes)
    for page in islice(_newest_free_pages(changes, width), freed_count):
        for number in range((page - 1) * width, page * width) if page else ():
            cleared.clear(number)
    return cleared


def _newest_free_pages(changes: Changes, width: int) -> Iterator[int]:
    """Yield the pages that the changed trunks list, and 0 for each trunk. SQLite appends to the first trunk."""
    page_count = changes.size_bytes // (width * BLOCK_BYTES)
    trunk = int.from_bytes(changes.header[_FIRST_TRUNK])
    while 1 < trunk <= page_count and changes.get(first := (trunk - 1) * width) is not None:
        data = b"".join(changes.get(first + place) or ZEROS for place in range(width))
        trunk, leaf_count, *leaves = struct.unpack(f">{len(data) // 4}I", data)
        yield from (page for page in reversed(leaves[:leaf_count]) if 1 < page <= page_count)
        yield 0


class _Cleared(Changes):
    """Other changes, with some blocks replaced by zeros. Those stay as they are, because other threads read them."""

    def __init__(self, changes: Changes) -> None:
        vars(self).update(vars(changes))
        self.written = dict(changes.written)
        self._changes = changes
        self._cleared: dict[int, int] = {}

    def clear(self, number: int) -> None:
        run, place = divmod(number, FANOUT)
        for masks in (self.written, self._cleared):
            masks[run] = masks.get(run, 0) | 1 << place

    def get(self, number: int) -> bytes | None:
        return ZEROS if self._cleared.get(number // FANOUT, 0) >> number % FANOUT & 1 else self._changes.get(number)
