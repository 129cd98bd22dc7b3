"""Walks over the trees of a state file: all pages, the pages that a commit changed, and a check without checksums."""

import os
import struct
from collections import Counter, deque
from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Final

from quorate.node.storage.lmdbpages import (
    BRANCH,
    FREE,
    IS_LONG,
    IS_TABLE,
    LEAF,
    MAIN,
    NODE,
    NUMBER,
    OVERFLOW,
    PAGE,
    CommitRecord,
    PageFile,
    Shape,
    children_of,
    damaged,
    keys_of,
    offsets_of,
)

_DEPTH_MAX: Final = 32
_NO_ROOT: Final = (1 << 64) - 1
_INTEGER_KEYS: Final = 8
_OVERFLOW_HEADER: Final = struct.Struct("=Q2xHI")

Read = Callable[[int], bytes]


def _below(page: bytes, height: int, name: bytes, shape: Shape) -> list[int]:
    """Return the pages with a checksum that a page refers to. Leaves have the height 1, and overflow pages 0."""
    if height > 1:
        return children_of(page)
    numbers: list[int] = []
    for offset in offsets_of(page) if height and shape.overflow_count else ():
        row_bytes, flags, key_bytes = NODE.unpack_from(page, offset)
        if flags == IS_LONG:
            (first,) = NUMBER.unpack_from(page, offset + NODE.size + key_bytes)
            # Other rows have their own checksums, so only the page with the header needs one.
            numbers += range(first, first + 1 + ((PAGE.size + row_bytes - 1) // len(page) if name == FREE else 0))
    return numbers


def read_tree(name: bytes, shape: Shape, read: Read) -> None:
    """Read all pages of a tree."""
    waiting = [(shape.root, shape.depth)] if shape.depth else []
    while waiting:
        number, height = waiting.pop()
        waiting += [(child, height - 1) for child in reversed(_below(read(number), height, name, shape))]


def read_changes(name: bytes, shapes: tuple[Shape, Shape], reads: tuple[Read, Read]) -> None:
    """Read the pages that belong to only one of two consecutive versions of a tree, with that version's function.

    A commit overwrites no page of the commit before it. So a number that both have stands for the same subtree.
    """
    if not (shapes[0].depth and shapes[1].depth):
        for shape, read in zip(shapes, reads, strict=True):
            read_tree(name, shape, read)
        return
    only: tuple[set[int], set[int]] = set(), set()

    def add(side: int, numbers: list[int]) -> None:
        common = only[not side].intersection(numbers)
        only[not side].difference_update(common)
        only[side].update(set(numbers) - common)

    def last_key(entry: tuple[int, int]) -> bytes:
        page = reads[entry[0]](entry[1])
        at = offsets_of(page)[-1]
        return page[at + NODE.size : at + NODE.size + NODE.unpack_from(page, at)[2]]

    for height in range(max(shapes[0].depth, shapes[1].depth), -1, -1):
        for side, shape in enumerate(shapes):
            add(side, [shape.root] if shape.depth == height else [])
        if height <= 1 and not (shapes[0].overflow_count or shapes[1].overflow_count):  # the same, but faster
            for numbers_of_side, read in zip(only, reads, strict=True):
                deque(map(read, sorted(numbers_of_side)), 0)
            return
        level = [(side, number) for side in (0, 1) for number in sorted(only[side])]
        only = set(), set()
        if height > 1:  # in the order of keys, common children cancel early and take no memory
            level.sort(key=last_key)
        for side, number in level:
            if numbers := _below(reads[side](number), height, name, shapes[side]):
                add(side, numbers)


class StructureCheck:
    """Checks that each page has one use, that nodes fill their pages, that keys are in order, and all counts."""

    def __init__(self, file: PageFile, commit: CommitRecord) -> None:
        self._file = file
        self._commit = commit
        self._stored_count = os.fstat(file.descriptor).st_size // file.page_bytes
        self._is_used = bytearray(self._stored_count)
        # LMDB does not write free pages at the end of the file.
        self._unwritten: set[int] = set()
        # Pages by kind, and rows under 0, of the current tree.
        self._counts: Counter[int] = Counter()
        self._last_freeing = 0

    def run(self) -> None:
        """Check all trees. Raise Corrupt."""
        commit = self._commit
        self.check_tree(FREE, commit.free)
        self.check_tree(MAIN, commit.main)
        self._require(commit.number % 2, commit.last_page < self._stored_count + len(self._unwritten))
        for name, tree in self._file.trees(commit).items():
            if name not in {FREE, MAIN}:
                self.check_tree(name, tree.shape)

    def _require(self, number: int, *facts: bool) -> None:
        if not all(facts):
            raise damaged(self._file.path, f"page {number}, or a reference to it, is damaged")

    def _use(self, number: int, *, is_free: bool = False) -> None:
        self._require(number, 2 <= number <= self._commit.last_page)
        if number < self._stored_count:
            self._require(number, not self._is_used[number])
            self._is_used[number] = True
        else:
            self._require(number, is_free, number not in self._unwritten)
            self._unwritten.add(number)

    def check_tree(self, name: bytes, shape: Shape) -> None:
        """Check one tree. Raise Corrupt."""
        counts = self._counts = Counter()
        self._require(shape.root, shape.flags == _INTEGER_KEYS * (name == FREE), shape.depth <= _DEPTH_MAX)
        if shape.depth or shape.root != _NO_ROOT:
            self._page(name, shape.root, shape.depth, b"", b"\xff")
        self._require(shape.root, shape[3:7] == (counts[BRANCH], counts[LEAF], counts[OVERFLOW], counts[0]))
        if name == FREE:  # each commit after the first frees a page, and lists it under its own number
            self._require(self._commit.number % 2, max(1, self._last_freeing) == max(1, self._commit.number))

    def _page(self, name: bytes, number: int, height: int, first: bytes, beyond: bytes) -> None:
        self._use(number)
        page = self._file.unverified(number)
        found, kind, offsets_end, end = PAGE.unpack_from(page)
        self._require(number, found == number, height > 0, kind == (BRANCH if height > 1 else LEAF))
        self._require(number, PAGE.size < offsets_end <= end, offsets_end % 2 == 0)
        self._counts[kind] += 1
        allowed = {0} if kind == BRANCH else {0, IS_LONG, IS_TABLE * (name == MAIN)}
        for offset in sorted(offsets_of(page)):
            row_bytes, flags, key_bytes = NODE.unpack_from(page, offset)
            self._require(number, offset == end, flags in allowed)
            end += NODE.size + key_bytes
            if flags == IS_LONG:
                self._long_row(NUMBER.unpack_from(page, end)[0], row_bytes)
            end += NUMBER.size if flags == IS_LONG else row_bytes * (kind == LEAF)
            end += end % 2
        keys = keys_of(page)[kind == BRANCH :]
        if name == FREE:
            keys = [NUMBER.unpack(key)[0].to_bytes(8) for key in keys]
        keys.append(beyond)
        self._require(number, end == len(page), first <= keys[0], all(a < b for a, b in pairwise(keys)))
        if kind == BRANCH:
            for child, bounds in zip(children_of(page), pairwise([first, *keys]), strict=True):
                self._page(name, child, height - 1, *bounds)
            return
        self._counts[0] += len(keys) - 1
        for free in self._free_pages(number, page) if name == FREE else ():
            self._use(free, is_free=True)

    def _long_row(self, first: int, row_bytes: int) -> None:
        self._use(first)
        found, kind, count = _OVERFLOW_HEADER.unpack_from(self._file.unverified(first))
        self._require(first, found == first, kind == OVERFLOW, PAGE.size + row_bytes <= count * self._file.page_bytes)
        self._counts[OVERFLOW] += count
        for number in range(first + 1, first + count):
            self._use(number)

    def _free_pages(self, number: int, page: bytes) -> Iterator[int]:
        for offset in offsets_of(page):
            key, row = self._file.pair(page, offset)
            (self._last_freeing,) = NUMBER.unpack(key)
            numbers = memoryview(row).cast("Q")
            self._require(number, self._last_freeing > 0, numbers[0] == len(numbers) - 1)
            yield from numbers[1:]


def check_structure(file: PageFile) -> CommitRecord:
    """Check the trees of a file that has no checksums of pages, and return its last commit. Raise Corrupt.

    Complexity: O(file), with one byte of memory for each page.
    """
    commits = file.commits()
    older, newer = sorted(commits, key=lambda commit: commit.number)
    is_in_place = newer is commits[newer.number % 2] and older.number == newer.number - 1
    if newer.free.page_bytes != file.page_bytes or not (is_in_place or (newer.number, newer.main.depth) == (0, 0)):
        raise damaged(file.path, "page 0 or 1 is damaged")
    with file.distrusted():
        StructureCheck(file, newer).run()
        if older.free != newer.free:  # it may be the last commit, with a damaged number
            StructureCheck(file, older).check_tree(FREE, older.free)
    return newer
