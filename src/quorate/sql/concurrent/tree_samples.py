"""Estimates what SQLite's ANALYZE would find, from a few pages on each level of a tree.

ANALYZE itself reads either all of an index or only its beginning, which says nothing about common values. But the
entries on an upper level of an index are an evenly spaced sample of it. Sections 2.6.4 and 2.6.7 of SQLite's
"Database File Format" describe the results.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from itertools import groupby
from typing import Final, NamedTuple, TypeVar

from quorate.sqlbase.core import BLOCK_BYTES, btrees

T = TypeVar("T")

_PAGE_COUNT: Final = 8
_SAMPLE_COUNT: Final = 24
# This many changes of a value are enough to tell how often it changes.
_CHANGE_COUNT: Final = 8
# A tiny table may grow within a transaction. It is described so that its indexes still look better than a scan.
_ROW_COUNT_MIN: Final = 200
_TINY_REPEAT_COUNT_MAX: Final = 10
_NULL: Final = (0, b"")
# By serial type, up to those of blobs and texts.
_VALUE_BYTES: Final = (0, 1, 2, 3, 4, 6, 8, 8, 0, 0, 0, 0)


def _spread(items: Sequence[T], count: int) -> Sequence[T]:
    """Return at most this many evenly spaced items, with the first and the last."""
    if len(items) <= count:
        return items
    return [items[number * (len(items) - 1) // (count - 1)] for number in range(count)]


class _Entry(NamedTuple):
    # Empty if it continues on another page. Then the values are cut off too.
    record: bytes
    values: list[tuple[int, bytes]]


def _entry(page: bytes, offset: int) -> _Entry:
    if page[0] == btrees.INDEX_INNER:
        offset += 4
    size, start = btrees.varint(page, offset)
    record = page[start : start + btrees.local_bytes(size, BLOCK_BYTES, page[0])]
    header_end, at = btrees.varint(record, 0)
    values = []
    position = header_end
    while at < header_end:
        kind, at = btrees.varint(record, at)
        width = _VALUE_BYTES[kind] if kind < len(_VALUE_BYTES) else (kind - 12) // 2
        values.append((kind, record[position : position + width]))
        position += width
    return _Entry(record if len(record) == size else b"", values)


def _change_count(page: bytes, width: int) -> float:
    """Estimate how many entries of a page differ from the one before in their first columns."""
    offsets = btrees.cell_offsets(page)

    def end_of_run(start: int) -> int:
        first = _entry(page, offsets[start]).values[:width]

        def differs(offset: int) -> bool:
            return _entry(page, offset).values[:width] != first

        if start + 1 == len(offsets) or differs(offsets[start + 1]):
            return start + 1
        return bisect_left(offsets, 1, start + 2, key=differs)

    place = 0
    for count in range(_CHANGE_COUNT):
        place = end_of_run(place)
        if place == len(offsets):
            return count
    return _CHANGE_COUNT * len(offsets) / place


class _Level(NamedTuple):
    pages: list[bytes]
    # How many pages of the level each of them stands for.
    weight: float


class TreeSample:
    """Some pages of a table or an index."""

    def __init__(self, root_page: int) -> None:
        self.wanted_blocks: Sequence[int] = [root_page - 1]
        self.size_bytes = 0
        self.row_count = 0
        self._levels: list[_Level] = []
        self._weight = 1.0

    def descend(self, blocks: dict[int, bytes]) -> None:
        """Take the wanted blocks, and choose those of the next level."""
        pages = [blocks[number] for number in self.wanted_blocks]
        self._levels.append(_Level(pages, self._weight))
        self.size_bytes += round(self._weight * len(pages) * BLOCK_BYTES)
        if pages[0][0] != btrees.TABLE_INNER:
            self.row_count += round(self._weight * sum(len(btrees.cell_offsets(page)) for page in pages))
        children = [child for page in pages if page[0] in btrees.INNER for child in btrees.children(page)]
        self.wanted_blocks = _spread(children, _PAGE_COUNT)
        if children:
            self._weight *= len(children) / len(self.wanted_blocks)

    @property
    def is_index(self) -> bool:
        """Whether it is an index, or a table without a rowid."""
        return self._levels[-1].pages[0][0] == btrees.INDEX_LEAF

    def estimates(self) -> tuple[str, list[tuple[str, str, str, bytes]]]:
        """Return `stat` for sqlite_stat1, and rows of `neq`, `nlt`, `ndlt` and `sample` for sqlite_stat4."""
        if not self.is_index or not self.row_count:
            return str(max(self.row_count, _ROW_COUNT_MIN)), []
        complete = [level for level in self._levels if level.weight == 1][-1]
        cells = [(page, offset) for page in complete.pages for offset in btrees.cell_offsets(page)]
        entries = [_entry(*cell) for cell in _spread(cells, _SAMPLE_COUNT)]
        # How many rows share their first column, their first two, and so on.
        repeats = []
        repeat = self.row_count
        for width in range(1, len(entries[0].values) + 1):
            if repeat > 1:
                repeat = max(1, min(repeat, round(self.row_count / self._distinct_count(width))))
            repeats.append(repeat)
        if self.row_count < _ROW_COUNT_MIN:
            return _listed([_ROW_COUNT_MIN, *(min(one, _TINY_REPEAT_COUNT_MAX) for one in repeats)]), []
        # These figures serve joins and foreign keys. They never look for NULL, and often for a value that no row has.
        # So even an index with a single value must look better than a scan. The samples tell of common values.
        filled_share = sum(1 for one in entries if one.values[0] != _NULL) / len(entries)
        found_counts = [max(1, min(round(one * filled_share), self.row_count // 5)) for one in repeats]
        return _listed([self.row_count, *found_counts]), self._samples(entries, repeats)

    def _distinct_count(self, width: int) -> float:
        """Each level gives a lower bound. Long runs of a value show on the upper ones, and short runs in the leaves."""
        most = 0.0
        for pages, weight in self._levels:
            count = sum(_change_count(page, width) for page in pages)
            if count >= _CHANGE_COUNT:
                count *= weight
            most = max(most, count)
        return most + 1

    def _samples(self, entries: list[_Entry], repeats: list[int]) -> list[tuple[str, str, str, bytes]]:
        """Return none unless some value is common: with samples, SQLite plans a statement again for each parameter."""
        if len({one.values[0] for one in entries}) == len(entries):
            return []
        share = self.row_count // len(entries)
        figures: list[list[tuple[int, int, int]]] = [[] for _ in entries]
        for width, repeat in enumerate(repeats, 1):
            start = 0
            for number, (_, run) in enumerate(groupby([one.values[:width] for one in entries])):
                length = len(list(run))
                equal_count = length * share if length > 1 else min(repeat, share)
                less_count = start * share + (length * share - equal_count) // 2
                for own in figures[start : start + length]:
                    own.append((equal_count, less_count, max(number, less_count // repeat)))
                start += length
        rows = []
        for entry, own in zip(entries, figures, strict=True):
            if entry.record:
                equal, less, distinct = map(_listed, zip(*own, strict=True))
                rows.append((equal, less, distinct, entry.record))
        return rows


def _listed(numbers: Iterable[int]) -> str:
    return " ".join(map(str, numbers))


def sample_trees(root_pages: Iterable[int], fetch: Callable[[list[int]], dict[int, bytes]]) -> dict[int, TreeSample]:
    """Return a sample for each root page, with one fetch for each level of the deepest tree."""
    trees = {root: TreeSample(root) for root in root_pages}
    for _ in range(20):  # SQLite's limit for the depth; a damaged tree may have a circle
        unfinished = [tree for tree in trees.values() if tree.wanted_blocks]
        if not unfinished:
            break
        blocks = fetch([number for tree in unfinished for number in tree.wanted_blocks])
        for tree in unfinished:
            tree.descend(blocks)
    return trees
