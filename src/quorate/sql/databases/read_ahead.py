"""Fetches the blocks that SQLite is about to read, many with one request.

SQLite asks for one page at a time, and does not say why. After a miss, this module guesses how the query goes on: along
the leaves of a tree, along the rows that an index lists, along the rows that a column of another table refers to, or
along the file, each in both directions. A guess fetches nothing until SQLite asks for a block that it has predicted,
and then three times as much whenever that happens again. So the wasted bytes are proportional to those that are used.

A guess only fills the cache. SQLite always gets the block that the index of its version names.

A scan that exceeds the cache would push out every other page, and its own first pages before the next scan needs them.
So a transaction may keep only a share of the cache for what it fetches ahead. Further blocks are the first to go once
SQLite has read them. The share is small for a large tree, but not zero, so that repeated scans replace unused pages.
"""

import contextlib
import math
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, islice
from typing import Any, Final

from quorate.kernel.errors import HistoryCollected
from quorate.sql.databases.disk_cache import no_block
from quorate.sql.databases.pages import Pages
from quorate.sqlbase.core import (
    BLOCK_BYTES,
    HEADER_BYTES,
    NO_TAG,
    ZEROS,
    Head,
    block_count,
    btrees,
    find_tag,
    free_pages,
    page_name,
)

_FETCHED_COUNT_MAX: Final = 480
# Most transactions miss fewer blocks than this, and spend no time on guesses.
_QUIET_MISS_COUNT: Final = 3
# How many outdated pages come with the first miss of a transaction, while that pays. Each further miss triples it.
_RENEWED_COUNT: Final = 24
# A query may skip this many blocks of a guess that has been right.
_SKIPPED_COUNT: Final = 6
# A small tree that is read in no known order is fetched whole, after one miss for this many of its pages.
_PAGES_PER_MISS: Final = 64
# After this many misses, a query is taken to read all over its tables.
_SCATTERED_MISS_COUNT: Final = 64
_REGION_BLOCK_COUNT: Final = 256
_MISSES_PER_REGION: Final = 4
_REMEMBERED_COUNT: Final = 128
_CHAIN_COUNT_MAX: Final = 32
_DEPTH_MAX: Final = 8
# A search for the rows that refer to a leaf costs as much as several misses, so only one of this many has it.
_MISSES_PER_SEARCH: Final = 16
# The trees that one search reads, and the matching values that it tries in each.
_SEARCHED_COUNT: Final = 3
_UNREAD_SHARE_MAX: Final = 7 / 8
_KEPT_SHARE: Final = 1 / 2
_KEPT_SHARE_OF_LARGE_TREE: Final = 1 / 16
_NO_ROWS: Final = (0, range(0))

_Path = list[tuple[int, list[int], int]]
"""For each page above a block, from its parent to the root: its number, its children, and the child on the way."""
_Row = dict[int, int]
"""The integers of a row, by column."""


@dataclass(slots=True)
class _Guess:
    # Blocks or rowids, in the order in which the query would need them.
    targets: Iterator[int]
    # Returns the first block on the way to a target that is not cached, or None.
    missing: Callable[[int], int | None]
    count: int = 2
    # The next targets, by their missing blocks.
    expected: dict[int, int] = field(default_factory=dict)
    # The blocks that it has fetched last.
    fetched: list[int] = field(default_factory=list)


class ReadAhead:
    """The reads of one connection. `run` runs a coroutine of `pages`."""

    def __init__(self, pages: Pages, run: Callable[[Any], Any]) -> None:
        self.pages = pages
        self._run = run
        self._head = Head()
        # Pages that SQLite has read. They outlast a version, because SQLite keeps its own copies after its commits.
        self._inner: dict[int, bytes] = {}
        self._index_leaves: deque[tuple[int, bytes]] = deque(maxlen=3)
        self._leaves: deque[tuple[int, bytes]] = deque(maxlen=_REMEMBERED_COUNT)
        self._guesses: dict[int, _Guess] = {}
        # Leaves that were fetched ahead, and that SQLite has not asked for yet.
        self._unread: dict[int, None] = {}
        self._misses_by_root: dict[int, int] = {}
        self._misses_by_region: Counter[int] = Counter()
        self._miss_count = self._overflow_count = self._last_miss = 0
        self._has_ended = False
        self._next_search = _MISSES_PER_SEARCH
        # SQLite's own cache hides the pages that lead to the misses. This asks the file to empty it.
        self.needs_all_reads = False
        self._read_disk: Callable[[bytes], bytes | None] | None = None
        self._disk_count = 0
        self._fetched_count = 0
        self._kept_share = _KEPT_SHARE
        # Unread blocks that were fetched beyond that share.
        self._passing: set[int] = set()
        # The root and the rowids of the last leaf that a guess has found in the cache. Its next rows are often there.
        self._cached_rows = _NO_ROWS

    def forget(self) -> None:
        """Note that a transaction has ended, so that the next one begins without guesses. Any thread may call it."""
        self._has_ended = True
        self._read_disk = None

    def block(self, head: Head, number: int) -> bytes:
        """Return a block of a version."""
        if self._has_ended or head is not self._head:
            self._head, self._has_ended, self._miss_count, self._overflow_count = head, False, 0, 0
            self._guesses, self._unread, self._misses_by_root = {}, {}, {}
            self._misses_by_region.clear()
            self._disk_count = 0
            self._fetched_count = 0
            self._kept_share = _KEPT_SHARE
            self._passing.clear()
            self._cached_rows = _NO_ROWS
            self._next_search = _MISSES_PER_SEARCH
        if number in self._guesses:
            with contextlib.suppress(HistoryCollected, *btrees.MALFORMED):
                self._follow(self._guesses.pop(number))
        block = self._local(number)
        if number in self.pages.renewals.unread:
            self.pages.renewals.note_read(number, was_cached=block is not None)
        if block is None:
            block = self._miss(number)
        elif number in self._passing:
            self._passing.remove(number)
            self.pages.cache.evict_first(number)
        if self._unread:
            self._unread.pop(number, None)
        if (kind := block[0]) in btrees.LEAVES:
            self._leaves.appendleft((number, block))
            if kind == btrees.INDEX_LEAF:
                self._index_leaves.appendleft((number, block))
        elif kind in btrees.INNER:
            _remember(self._inner, number, block)
        elif number:
            self._overflow_count += 1
        elif block[HEADER_BYTES] == btrees.TABLE_INNER:  # the root of the schema, which follows the file's header
            end = HEADER_BYTES + 12 + 2 * int.from_bytes(block[HEADER_BYTES + 3 : HEADER_BYTES + 5])
            _remember(self._inner, 0, block[HEADER_BYTES:end].ljust(end) + block[end:])
        return block

    def _local(self, number: int) -> bytes | None:
        """Return a block from memory or from the disk. To read it there costs less than to guess it."""
        cache = self.pages.cache
        tag = find_tag(self._head, 0, number, cache.get)
        if tag is None:
            return None
        if tag == NO_TAG:
            return ZEROS
        name = page_name(0, number, tag)
        if block := cache.get(name):
            return block
        if (read := self._read_disk) is None:
            disk = self.pages.disk_for(self._head)
            read = self._read_disk = disk.reader() if disk else no_block
        if block := read(name):
            self._disk_count += 1
            is_within_share = self._disk_count < self._capacity * _KEPT_SHARE_OF_LARGE_TREE
            if is_within_share or cache.shared.has_room or block[0] in btrees.INNER:
                cache.put(name, block)
        return block

    # -- fetching --------

    @property
    def _capacity(self) -> int:
        return self.pages.cache.shared.size_bytes // BLOCK_BYTES

    @property
    def _room(self) -> int:
        """The number of blocks that one connection may bring into the cache before it reads them."""
        return self._capacity // 4

    def _limited(self, count: int) -> int:
        return min(count, _FETCHED_COUNT_MAX, self._room // 2)

    def _miss(self, number: int) -> bytes:
        width = block_count(free_pages.page_bytes_of(self._head.header))
        page = range(number, number + width - number % width)
        first_count = _RENEWED_COUNT if self.pages.renewals.gain >= 0 else 1
        renewed_count = self._limited(first_count * 3 ** min(self._miss_count, 6))
        block: bytes = self._run(self.pages.blocks(self._head, page, renewed_count, self._miss_count // 16))[number]
        self._miss_count += 1
        if self._read_disk is no_block:  # the file may exist now
            self._read_disk = None
        if self._miss_count > _SCATTERED_MISS_COUNT:
            with contextlib.suppress(HistoryCollected):
                self._count_scattered_miss(number)
        if self._miss_count >= 2 * _MISSES_PER_SEARCH and self._miss_count.bit_count() == 1:
            self.needs_all_reads = True
        # When guesses keep failing, few misses are worth the time.
        if self._miss_count >= _QUIET_MISS_COUNT and (self._miss_count < 256 or self._miss_count % 16 < 3):
            with contextlib.suppress(HistoryCollected, *btrees.MALFORMED):
                self._guess(page, block)
            self._last_miss = number
        return block

    def _count_scattered_miss(self, number: int) -> None:
        """Bring a region of the file to the disk after several misses in it. The memory could not keep so much."""
        first = number - number % _REGION_BLOCK_COUNT
        self._misses_by_region[first] += 1
        if self._misses_by_region[first] != _MISSES_PER_REGION or not self.pages.is_on_disk(self._head, number):
            return
        wanted = [one for one in range(first, first + _REGION_BLOCK_COUNT) if self._cached(one) is None]
        self._run(self.pages.blocks(self._head, wanted))
        for one in wanted:
            self.pages.cache.evict_first(one)

    def _fetch(self, numbers: Iterable[int | None]) -> bool:
        """Bring blocks into the cache, and return whether any was missing."""
        wanted = {number: None for number in numbers if number is not None and self._missing(number) is not None}
        if wanted:
            blocks = self._run(self.pages.blocks(self._head, wanted, 0, len(wanted) // 32))
            if len(self._unread) > self._capacity:
                self._unread.clear()
            self._unread |= {number: None for number in wanted if blocks[number][0] in btrees.LEAVES}
            if len(self._passing) > self._room:
                self._passing.clear()
            kept_count = max(0, int(self._capacity * self._kept_share) - self._fetched_count)
            self._passing.update(one for one in islice(wanted, kept_count, None) if blocks[one][0] not in btrees.INNER)
            self._fetched_count += len(wanted)
        return bool(wanted)

    def _cached(self, number: int) -> bytes | None:
        return self.pages.cached(self._head, number) if 0 <= number * BLOCK_BYTES < self._head.size_bytes else b"\0"

    def _missing(self, number: int) -> int | None:
        return number if self._cached(number) is None else None

    def _missing_for_row(self, root: int, rowid: int) -> int | None:
        if root == self._cached_rows[0] and rowid in self._cached_rows[1]:
            return None
        number, page = self._descend(root, rowid)
        if page is None:
            return number
        if page[0] == btrees.TABLE_LEAF:
            self._cached_rows = (root, btrees.rowid_span(page))
        return None

    def _descend(self, number: int, rowid: int) -> tuple[int, bytes | None]:
        """Return the leaf of a row, or the first block on the way that is missing."""
        for _ in range(_DEPTH_MAX):
            # SQLite keeps the inner pages that it uses, so it does not ask for one that the cache has lost.
            page = self._cached(number) or self._inner.get(number)
            if page is None or page[0] != btrees.TABLE_INNER:
                break
            number = btrees.child_with(page, rowid)
        return number, page

    # -- guesses --------

    def _follow(self, guess: _Guess) -> None:
        for number in guess.expected:
            self._guesses.pop(number, None)
        # A query that reads all over a table meets every guess sooner or later, but has not read what that fetched.
        unread = [number for number in guess.fetched if number in self._unread]
        if len(unread) > len(guess.fetched) * _UNREAD_SHARE_MAX:
            return
        guess.count = self._limited(3 * guess.count)
        pairs = [*guess.expected.items(), *_take(guess, guess.count)]
        guess.fetched = [number for number, _ in pairs[len(guess.expected) :]]
        self._fetch_targets(guess.missing, [target for _, target in pairs])
        self._expect(guess, _SKIPPED_COUNT)

    def _fetch_targets(self, missing: Callable[[int], int | None], targets: list[int]) -> None:
        for _ in range(_DEPTH_MAX):
            if not self._fetch(map(missing, targets)):
                break

    def _expect(self, guess: _Guess, count: int = 1) -> None:
        guess.expected = dict(_take(guess, count))
        for number in guess.expected:
            if self._guesses.get(number, guess).count <= guess.count:
                _remember(self._guesses, number, guess)

    def _guess(self, page: range, block: bytes) -> None:
        number, end = page.start, block_count(self._head.size_bytes)
        path: _Path = []
        if free_pages.page_bytes_of(self._head.header) != BLOCK_BYTES:
            self._count_miss(0, end, range(end))
        elif block[0] in btrees.INNER or (block[0] not in btrees.LEAVES and self._fetch_chains(number)):
            return
        else:
            path = self._path(number)
        if path:
            root, children, _ = path[-1]
            for step in (1, -1):
                self._expect(_Guess(self._beside(path, step), self._missing))
            if block[0] == btrees.TABLE_LEAF:
                self._guess_rows(root, btrees.rowid_span(block))
                if self._miss_count >= self._next_search:
                    self._next_search = self._miss_count + _MISSES_PER_SEARCH + self._miss_count // 16
                    self._guess_parents(root, btrees.rowid_span(block))
            self._count_miss(root, math.prod(len(one[1]) for one in path), children)
        if not path or number == self._last_miss + 1:
            for numbers in (range(page.stop, end), range(number - 1, 0, -1)):
                self._expect(_Guess(iter(numbers), self._missing), _SKIPPED_COUNT)

    def _guess_rows(self, root: int, span: range) -> None:
        """Guess that an entry of an index has led to a leaf with these rowids, and that its neighbours come next."""
        for rowids in self._indexed_from(span):
            self._expect(_Guess(rowids, partial(self._missing_for_row, root)), 2)

    def _indexed_from(self, span: range) -> Iterator[Iterator[int]]:
        """Yield the rowids from one of a span onwards, for each recent index that has one and each direction."""
        for number, leaf in self._index_leaves:
            rowids = btrees.indexed_rowids(leaf)
            if places := [place for place, rowid in enumerate(rowids) if rowid in span]:
                path = self._path(number)
                for place, step in ((places[0], 1), (places[-1], -1)):
                    yield chain(rowids[place::step], self._rowids_beside(path, step))

    def _guess_parents(self, root: int, span: range) -> None:
        """Guess that a column of another tree has led to a leaf with these rowids, and that its next rows do so too."""
        for leaf, path in islice(self._last_leaves(root), _SEARCHED_COUNT):
            rows = _rows_of(leaf)
            matches = {
                column: place
                for place, row in reversed(list(enumerate(rows)))
                for column, value in row.items()
                if value in span
            }
            for column, place in islice(matches.items(), _SEARCHED_COUNT):
                orders: list[Iterator[_Row]] = [
                    chain(rows[place::step], self._rows_beside(path, step)) for step in (1, -1)
                ]
                if path and leaf[0] == btrees.TABLE_LEAF:
                    rowid = list(btrees.records(leaf))[place]
                    orders += [self._rows_at(path[-1][0], one) for one in self._indexed_from(range(rowid, rowid + 1))]
                for order in orders:
                    self._expect(_Guess(_values(order, column), partial(self._missing_for_row, root)), _SKIPPED_COUNT)

    def _last_leaves(self, skipped_root: int) -> Iterator[tuple[bytes, _Path]]:
        """Yield the leaf that SQLite has read last in each other tree."""
        roots = {skipped_root}
        siblings: set[int] = set()
        for number, leaf in self._leaves:
            if number in siblings:
                continue
            root = number
            if path := self._path(number):
                root = path[-1][0]
                siblings.update(path[0][1])
            if root not in roots:
                roots.add(root)
                yield leaf, path

    def _count_miss(self, root: int, page_count: int, numbers: Sequence[int]) -> None:
        """After enough misses in a tree of about `page_count` pages, fetch some of its pages and all below them."""
        count = self._misses_by_root[root] = self._misses_by_root.get(root, 0) + 1
        if page_count > self._capacity * _KEPT_SHARE:
            self._kept_share = _KEPT_SHARE_OF_LARGE_TREE
        if page_count > self._room or count < 2 * _QUIET_MISS_COUNT + page_count // _PAGES_PER_MISS:
            return
        self._misses_by_root[root], left_count = 0, min(4 * page_count, self._room)
        while numbers := numbers[:left_count]:
            left_count -= len(numbers)
            for first in range(0, len(numbers), _FETCHED_COUNT_MAX):
                self._fetch(numbers[first : first + _FETCHED_COUNT_MAX])
            inner = [page for page in map(self._cached, numbers) if page and page[0] in btrees.INNER]
            numbers = [child for page in inner for child in btrees.children(page)]

    def _fetch_chains(self, number: int) -> bool:
        """Fetch the overflow pages of the last and the next leaves. Return whether a block begins such a chain."""
        last = [leaf for _, leaf in islice(self._leaves, 64)]
        leaves = chain(last, map(self._cached, islice(self._unread, 2 * _FETCHED_COUNT_MAX)))
        chains = (one for leaf in leaves if leaf for one in btrees.chains(leaf))
        own = [one for leaf in last[:2] for one in btrees.chains(leaf) if one[0] == number]
        numbers = chain.from_iterable(self._rest_of_chain(*one) for one in chain(own, chains))
        self._fetch(islice(numbers, self._limited(2 * self._overflow_count)))
        return bool(own)

    # -- walks --------

    def _rest_of_chain(self, number: int, count: int) -> range:
        """Return the first missing page of a chain and those after it, where SQLite puts the rest if it can."""
        for left_count in range(min(count, _CHAIN_COUNT_MAX), 0, -1):
            if (page := self._cached(number)) is None:
                return range(number, number + left_count)
            number = btrees.pointer(page)
        return range(0)

    def _path(self, number: int) -> _Path:
        path: _Path = []
        for _ in range(_DEPTH_MAX):
            stored = (number + 1).to_bytes(4)
            pages: Iterator[tuple[int, bytes]] = reversed(self._inner.items())
            if own := self._inner.get(number):  # the inner pages of a tree have one kind
                pages = (pair for pair in pages if pair[1][0] == own[0])
            parent = next((one for one, page in pages if stored in page and number in btrees.children(page)), None)
            if parent is None:
                break
            _remember(self._inner, parent, page := self._inner[parent])
            path.append((parent, btrees.children(page), number))
            number = parent
        return path

    def _beside(self, path: _Path, step: int) -> Iterator[int]:
        """Yield the pages that a scan reads after the leaf of a path."""
        for height, (_, children, child) in enumerate(path):
            yield from self._below(children[children.index(child) :: step][1:], height, step)

    def _below(self, numbers: list[int], height: int, step: int) -> Iterator[int]:
        """Yield the pages of some subtrees. Fetch the inner ones that this needs."""
        for place, number in enumerate(numbers):
            yield number
            if height:
                if self._cached(number) is None:
                    self._fetch(numbers[place : place + self._limited(8 + 2 * place)])
                if (page := self._cached(number)) and page[0] in btrees.INNER:
                    yield from self._below(btrees.children(page)[::step], height - 1, step)

    def _rowids_beside(self, path: _Path, step: int) -> Iterator[int]:
        for leaf in self._leaves_beside(path, step):
            if leaf[0] == btrees.INDEX_LEAF:
                yield from btrees.indexed_rowids(leaf)[::step]

    def _rows_beside(self, path: _Path, step: int) -> Iterator[_Row]:
        for leaf in self._leaves_beside(path, step):
            yield from _rows_of(leaf)[::step]

    def _leaves_beside(self, path: _Path, step: int) -> Iterator[bytes]:
        for some in self._batches(self._beside(path, step), 1):
            self._fetch(some)
            # The rows of the first leaves may push the others out of the cache.
            yield from [page for page in map(self._cached, some) if page and page[0] in btrees.LEAVES]

    def _rows_at(self, root: int, rowids: Iterator[int]) -> Iterator[_Row]:
        for some in self._batches(rowids, 2 * _SKIPPED_COUNT):
            self._fetch_targets(partial(self._missing_for_row, root), some)
            for rowid in some:
                _, leaf = self._descend(root, rowid)
                if leaf and (start := btrees.records(leaf).get(rowid)):
                    yield btrees.integers(leaf, start)
                else:
                    return

    def _batches(self, items: Iterator[int], count: int) -> Iterator[list[int]]:
        while some := list(islice(items, count)):
            yield some
            count = self._limited(2 * count)


def _rows_of(leaf: bytes) -> list[_Row]:
    return [btrees.integers(leaf, start) for start in btrees.records(leaf).values()]


def _values(rows: Iterator[_Row], column: int) -> Iterator[int]:
    """Yield 1 for a row without an integer. To skip it could read a whole table for a single target."""
    return (row.get(column, 1) for row in rows)


def _take(guess: _Guess, count: int) -> Iterator[tuple[int, int]]:
    """Return the next targets that are not cached, each after its missing block. Give up if nearly all are cached."""
    pairs = ((guess.missing(target), target) for target in islice(guess.targets, 16 * max(count, guess.count)))
    return islice(((number, target) for number, target in pairs if number is not None), count)


def _remember(table: dict[int, Any], number: int, value: object) -> None:
    table.pop(number, None)
    table[number] = value
    if len(table) > _REMEMBERED_COUNT:
        del table[next(iter(table))]
