"""Reads the B+trees of an LMDB file, and compares each page with its checksum before it uses the page.

LMDB trusts its pages. One flipped bit can hide keys, or lead a search to an older copy of a page, whose rows all have
valid checksums. Its interface does not tell which pages a search visited, so LMDB only writes, and this module reads.

The layout is that of LMDB 0.9 on a 64-bit machine, in the byte order of the machine:

    page  = number (8 bytes), padding (2), kind (2), end of the offsets (2), start of the nodes (2), offsets (2 each)
    node  = size of the row, or number of the child (4), flags (2), size of the key (2), key, row

A long row lies in adjacent overflow pages after one header, and its node has the number of the first. Rows have their
own checksums (see `lmdbrows`), so a read does not verify these pages. Pages 0 and 1 describe the last two commits.

A process caches 768 decoded pages, about 12 MB.
"""

import os
import struct
import weakref
from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import cycle, groupby
from pathlib import Path
from typing import Any, Final, NamedTuple

from xxhash import xxh3_64_intdigest

from quorate.base.system.operating_system import prefetch
from quorate.kernel.errors import Corrupt, ForeignData
from quorate.node.storage.base import REMEDY, is_device_error

PAGE: Final = struct.Struct("=Q2xHHH")
NODE: Final = struct.Struct("=IHH")
NUMBER: Final = struct.Struct("=Q")
# Kinds of pages, and flags of nodes.
BRANCH, LEAF, OVERFLOW = 1, 2, 4
IS_LONG, IS_TABLE = 1, 2
COMMIT_BYTES: Final = 152
# Names for LMDB's own trees: the unnamed table, and the lists of free pages.
MAIN, FREE = b"(main)", b"(free)"

_MAGIC: Final = struct.pack("=I", 0xBEEFC0DE)
_SHAPE: Final = struct.Struct("=IHH5Q")
_AHEAD_PAGE_COUNT: Final = 64
# Decoded leaves and branches of all files, by checksum, so that no entry is ever outdated. Each takes about 15 KB.
_CACHES: Final[tuple[OrderedDict[int, tuple[list[bytes], list[Any]]], ...]] = (OrderedDict(), OrderedDict())
_CACHED_COUNTS_MAX: Final = (256, 512)
# Decoding a page costs as much as this many searches in it.
_DECODING_SEARCH_COUNT: Final = 16
# So only a few reads fill the caches, which selects the pages that are read often.
_ADMISSIONS: Final = (cycle([False] * 210 + [True]), cycle([False] * 30 + [True]))


def damaged(path: Path, what: str) -> Corrupt:
    """Return the error for the state file in a directory."""
    return Corrupt(f"{path / 'data.mdb'}: {what}. {REMEDY}")


class Shape(NamedTuple):
    """LMDB's record of one tree."""

    # Only set for the lists of free pages.
    page_bytes: int = 0
    flags: int = 0
    depth: int = 0
    branch_count: int = 0
    leaf_count: int = 0
    overflow_count: int = 0
    row_count: int = 0
    root: int = 0


class CommitRecord(NamedTuple):
    """The content of page 0 or 1. Commits with an even number use page 0."""

    data: bytes
    free: Shape
    main: Shape
    last_page: int
    number: int

    @classmethod
    def decode(cls, data: bytes) -> "CommitRecord":
        """Return the record at the start of a page."""
        free, main = (Shape(*_SHAPE.unpack_from(data, offset)) for offset in (40, 88))
        return cls(data, free, main, *struct.unpack_from("=QQ", data, 136))


class PageFile:
    """A state file, opened for reading by any thread."""

    def __init__(self, path: Path) -> None:
        self.path = path
        # The checksums by page number. Without them, nothing is verified.
        self.sums: Sequence[int] | None = None
        self._fetched: set[int] | None = None
        try:
            self.descriptor = os.open(path / "data.mdb", os.O_RDONLY)
        except FileNotFoundError:
            raise damaged(path, "the file is missing") from None
        # A file that a copy has replaced stays open until its last view ends.
        self._close = weakref.finalize(self, os.close, self.descriptor)
        self._close.atexit = False
        self.page_bytes = self._commit_at(0).free.page_bytes

    def close(self) -> None:
        """Close the file."""
        self.descriptor, self.sums = -1, None
        self._close()
        for cache in _CACHES:
            cache.clear()

    def set_readahead(self, *, is_on: bool) -> None:
        """Choose whether the first read of a page also fetches its neighbours from the disk."""
        self._fetched = set() if is_on else None

    def commits(self) -> tuple[CommitRecord, CommitRecord]:
        """Return pages 0 and 1."""
        return self._commit_at(0), self._commit_at(1)

    def _bytes_at(self, size_bytes: int, offset: int) -> bytes:
        try:
            return os.pread(self.descriptor, size_bytes, offset)
        except OSError as cause:
            if is_device_error(cause):
                raise damaged(self.path, f"cannot be read at offset {offset:,}: {cause.strerror}") from cause
            raise

    def _commit_at(self, number: int) -> CommitRecord:
        data = self._bytes_at(COMMIT_BYTES, number and self.page_bytes)
        if len(data) == COMMIT_BYTES and data.startswith(PAGE.pack(number, 8, 0, 0) + _MAGIC + struct.pack("=I", 1)):
            return CommitRecord.decode(data)
        if not number and _MAGIC in {data[12:16], data[24:28], data[19:15:-1]}:
            raise ForeignData(f"{self.path / 'data.mdb'}: was written by another version of LMDB or kind of machine")
        raise damaged(self.path, f"page {number} is damaged or missing")

    def unverified(self, number: int) -> bytes:
        """Return a page as it is."""
        return self._bytes_at(self.page_bytes, number * self.page_bytes)

    def read(self, number: int) -> bytes:
        """Return a page. Raise Corrupt."""
        size_bytes, sums, fetched = self.page_bytes, self.sums, self._fetched
        if fetched is not None and (part := number // _AHEAD_PAGE_COUNT) not in fetched:
            fetched.add(part)
            part_bytes = _AHEAD_PAGE_COUNT * size_bytes
            prefetch(self.descriptor, part * part_bytes, part_bytes)
        page = self._bytes_at(size_bytes, number * size_bytes)
        if sums is not None and xxh3_64_intdigest(page) != sums[number]:
            raise damaged(self.path, f"page {number} is damaged (wrong checksum)")
        return page

    def pair(self, page: bytes, offset: int) -> tuple[bytes, bytes]:
        """Return the key and the row of a node in a leaf."""
        row_bytes, flags, key_bytes = NODE.unpack_from(page, offset)
        at = offset + 8 + key_bytes
        if flags != IS_LONG:
            return page[offset + 8 : at], page[at : at + row_bytes]
        start = NUMBER.unpack_from(page, at)[0] * self.page_bytes + PAGE.size
        return page[offset + 8 : at], self._bytes_at(row_bytes, start)

    def trees(self, commit: CommitRecord, *, is_new: bool = False) -> dict[bytes, "PageTree"]:
        """Return all trees of a commit by name. A new commit has no checksums yet."""
        shapes = {FREE: commit.free, MAIN: commit.main}
        if commit.main.depth:
            # The unnamed table has seven rows, and at most one of them is long; so it is one leaf.
            page = (self.unverified if is_new else self.read)(commit.main.root)
            for offset in offsets_of(page):
                if NODE.unpack_from(page, offset)[1] == IS_TABLE:
                    name, row = self.pair(page, offset)
                    shapes[name] = Shape(*_SHAPE.unpack(row))
        return {name: PageTree(self, shape) for name, shape in shapes.items()}

    @contextmanager
    def distrusted(self) -> Iterator[None]:
        """Raise Corrupt if pages without checksums cannot be decoded."""
        try:
            yield
        except (struct.error, LookupError, OverflowError, TypeError) as cause:
            raise damaged(self.path, "a page is damaged or missing") from cause


def offsets_of(page: bytes) -> Sequence[int]:
    """Return the offsets of the nodes of a page, ordered by key."""
    words = memoryview(page).cast("H")
    return words[8 : words[6] >> 1]


def keys_of(page: bytes) -> list[bytes]:
    """Return the keys of a page. The first key of a branch has no meaning."""
    words = memoryview(page).cast("H")
    return [page[at + 8 : at + 8 + words[(at >> 1) + 3]] for at in words[8 : words[6] >> 1]]


def children_of(page: bytes) -> list[int]:
    """Return the numbers of the children of a branch."""
    unpack = NODE.unpack_from
    return [unpack(page, offset)[0] for offset in offsets_of(page)]


def _search(page: bytes, key: bytes, first: int) -> tuple[int, int, bool]:
    """Return place and offset of the last node whose key is at most `key`, and whether it is equal.

    The nodes before the place `first` count as smaller. If all nodes are greater, the place is -1.
    """
    words = memoryview(page).cast("H")
    low, high = 8 + first, words[6] >> 1
    while low < high:
        middle = (low + high) >> 1
        at = words[middle] + 8
        found = page[at : at + words[(at >> 1) - 1]]
        if found < key:
            low = middle + 1
        elif found == key:
            return middle - 8, at - 8, True
        else:
            high = middle
    return low - 9, words[low - 1], False


class PageTree:
    """One table as of one commit, whose pages the caller must keep from being reused. All reads raise Corrupt."""

    def __init__(self, file: PageFile, shape: Shape) -> None:
        self.file = file
        self.shape = shape
        self._heights = range(shape.depth - 1, 0, -1)
        # Consecutive searches often end in the same leaf.
        self._last_leaf = 0, b""

    @property
    def size_bytes(self) -> int:
        """The size of all pages."""
        return (self.shape.branch_count + self.shape.leaf_count + self.shape.overflow_count) * self.file.page_bytes

    def get(self, key: bytes) -> bytes | None:
        """Return the row of a key."""
        if not self.shape.depth:
            return None
        file, number, (leaves, branches) = self.file, self.shape.root, _CACHES
        sums = file.sums
        for _ in self._heights:
            if sums and (cached := branches.get(sums[number])):
                number = cached[1][bisect_right(cached[0], key, 1) - 1]
            else:
                page = self._read_branch(number)
                number = NODE.unpack_from(page, _search(page, key, 1)[1])[0]
        if sums and (cached := leaves.get(sums[number])):
            place = bisect_right(cached[0], key) - 1
            if cached[0][place] != key:
                return None
            row: bytes | None = cached[1][place]
            if row is not None:
                return row
        last_number, page = self._last_leaf
        if number != last_number:
            page = file.read(number)
            self._last_leaf = number, page
        if next(_ADMISSIONS[False]):
            rows = [None if NODE.unpack_from(page, at)[1] else file.pair(page, at)[1] for at in offsets_of(page)]
            _remember(page, rows, is_branch=False)
        _, offset, is_equal = _search(page, key, 0)
        return file.pair(page, offset)[1] if is_equal else None

    def _read_branch(self, number: int) -> bytes:
        page = self.file.read(number)
        if next(_ADMISSIONS[True]):
            _remember(page, children_of(page), is_branch=True)
        return page

    def rows(self, first: bytes, beyond: bytes, *, is_reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and rows with first <= key < beyond, in order or in reverse."""
        if not self.shape.depth:
            return
        file, unpack, is_start = self.file, NODE.unpack_from, True
        bound, step = (beyond, -1) if is_reverse else (first, 1)
        for number in self._leaves(self.shape.root, self.shape.depth - 1, bound, step):
            page = file.read(number)
            offsets = offsets_of(page)
            if is_start:
                place, _, is_equal = _search(page, bound, 0)
                place += not is_equal
                offsets, is_start = offsets[:place] if is_reverse else offsets[place:], False
            for offset in offsets[::step]:
                row_bytes, flags, key_bytes = unpack(page, offset)
                at = offset + 8 + key_bytes
                key = page[offset + 8 : at]
                if key < first if is_reverse else key >= beyond:
                    return
                yield file.pair(page, offset) if flags else (key, page[at : at + row_bytes])

    def keys_by_leaf(self, first: bytes) -> Iterator[list[bytes]]:
        """Yield the keys of each leaf, from the one where `first` belongs."""
        if self.shape.depth:
            for number in self._leaves(self.shape.root, self.shape.depth - 1, first, 1):
                yield keys_of(self.file.read(number))

    def _leaves(self, number: int, height: int, bound: bytes, step: int) -> Iterator[int]:
        """Yield the leaves below a page in one direction, from the one where `bound` belongs."""
        if not height:
            yield number
        elif (sums := self.file.sums) and (cached := _CACHES[True].get(sums[number])):
            keys, children = cached
            for place in range(bisect_right(keys, bound, 1) - 1, len(keys) if step > 0 else -1, step):
                yield from self._leaves(children[place], height - 1, bound, step)
        else:
            page = self._read_branch(number)
            for offset in offsets_of(page)[_search(page, bound, 1)[0] :: step]:
                yield from self._leaves(NODE.unpack_from(page, offset)[0], height - 1, bound, step)

    def verify_paths(self, keys: list[bytes], verified: set[int]) -> None:
        """Verify the pages that LMDB reads to find some sorted keys, even if the cache has them.

        `verified` has the pages that the same transaction has verified before, and gets these.
        """
        if self.shape.depth and keys:
            self._verify_below(self.shape.root, self.shape.depth - 1, keys, verified)

    def _verify_below(self, number: int, height: int, keys: list[bytes], verified: set[int]) -> None:
        page = b""
        if number not in verified:
            page = self.file.read(number)
            verified.add(number)
        if not height:
            return
        sums = self.file.sums
        decoded = _CACHES[True].get(sums[number]) if sums else None
        if decoded is None:
            page = page or self.file.read(number)
            if len(keys) < _DECODING_SEARCH_COUNT:
                for offset, same in groupby(keys, lambda key: _search(page, key, 1)[1]):
                    self._verify_below(NODE.unpack_from(page, offset)[0], height - 1, list(same), verified)
                return
            decoded = keys_of(page), children_of(page)
        bounds, children = decoded
        start = 0
        while start < len(keys):
            place = bisect_right(bounds, keys[start], 1)
            end = bisect_left(keys, bounds[place], start) if place < len(bounds) else len(keys)
            self._verify_below(children[place - 1], height - 1, keys[start:end], verified)
            start = end


def _remember(page: bytes, contents: list[Any], *, is_branch: bool) -> None:
    cache = _CACHES[is_branch]
    cache[xxh3_64_intdigest(page)] = keys_of(page), contents
    if len(cache) > _CACHED_COUNTS_MAX[is_branch]:
        with suppress(KeyError):  # another thread has emptied it
            cache.popitem(last=False)
