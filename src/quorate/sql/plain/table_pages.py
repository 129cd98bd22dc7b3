"""Reads the structure of a table from its pages (sqlite.org/fileformat.html, section 1.6). SQLite reads the rows."""

from collections.abc import Callable, Iterator
from typing import NamedTuple

from quorate.sqlbase.core.btrees import TABLE_INNER, TABLE_LEAF, cell_offsets, local_bytes, varint


class Subtree(NamedTuple):
    """A page, and the rowids that can be in it or below it, both ends included."""

    page: int
    low: int = -(2**63)
    high: int = 2**63 - 1


def children(page: bytes, tree: Subtree) -> Iterator[Subtree]:
    """Yield the parts of a subtree, which together have all its rowids. A leaf has no parts."""
    if page[0] != TABLE_INNER:
        return
    low = tree.low
    for offset in cell_offsets(page):
        high, _ = varint(page, offset + 4)
        yield Subtree(int.from_bytes(page[offset : offset + 4]), low, high)
        low = high + 1
    yield Subtree(int.from_bytes(page[8:12]), low, tree.high)


def overflow_pages(leaf: bytes, read: Callable[[int], bytes]) -> Iterator[int]:
    """Yield the pages with the rest of the long rows of a leaf. The pages lack their reserved bytes."""
    for size, after in (varint(leaf, offset) for offset in cell_offsets(leaf) if leaf[offset] >= 0x80):
        if (local := local_bytes(size, len(leaf), TABLE_LEAF)) < size:
            end = varint(leaf, after)[1] + local
            number = int.from_bytes(leaf[end : end + 4])
            while number:
                yield number
                number = int.from_bytes(read(number)[:4])
