"""A counted B+tree of byte strings: its elements are found by key or by position.

A tree is used in one of two ways. Its keys are distinct and ordered, and `write` changes it; or its keys are all empty,
and `insert` and `replace` change it. `cut` works in both.

Invariants  All leaves have the same depth; no page is empty; a parent has the exact count and size of each child.
Complexity  O(log n) pages for one element, and for a `cut` of any length.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import chain
from operator import itemgetter
from typing import TypeAlias

import msgspec

from quorate.base.common.reply import CommandError
from quorate.base.datatypes.pages.balance import Edge, fit, fit_root, is_too_large
from quorate.base.datatypes.pages.page import CELL_BYTES, NUMBER_BYTES, Page, PageFile

_Path: TypeAlias = list[tuple[Page, int]]
"""Inner pages from the root down, each with the index of the next one."""
_KEY = itemgetter(0)


def _child_at(page: Page, position: int) -> tuple[int, int]:
    """Return the child with a position, and the position within it. The end belongs to the last child."""
    counts = page.counts
    if 2 * position < page.count:
        index = 0
        while position >= counts[index]:
            position -= counts[index]
            index += 1
        return index, position
    index = len(counts) - 1
    position -= page.count - counts[index]
    while position < 0:
        index -= 1
        position += counts[index]
    return index, position


class Tree(msgspec.Struct, array_like=True, dict=True):
    """The root of a tree; see the module docstring."""

    # The number of the root page; empty if there is no element.
    root: bytes = b""
    count: int = 0
    # Of all keys and values.
    size_bytes: int = 0

    def bind(self, file: PageFile) -> None:
        """Set where the pages are; this is not stored."""
        self.file = file

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        if not self.root:
            return None
        read, prefix = self.file.store.read, self.file.id
        page = read(prefix + self.root)
        while page.height:
            page = read(prefix + page.values[bisect_right(page.keys, key, 1) - 1])
        index = bisect_left(page.keys, key)
        return page.values[index] if index < page.count and page.keys[index] == key else None

    def value_of(self, key: bytes) -> bytes:
        """Return the value of a key that exists; else raise KeyError."""
        value = self.get(key)
        if value is None:
            raise KeyError(key)
        return value

    def rank(self, key: bytes) -> int:
        """Return the number of lower keys."""
        if not self.root:
            return 0
        read, prefix = self.file.store.read, self.file.id
        page, rank = read(prefix + self.root), 0
        while page.height:
            index = bisect_right(page.keys, key, 1) - 1
            rank += sum(page.counts[:index])
            page = read(prefix + page.values[index])
        return rank + bisect_left(page.keys, key)

    def _leaf_at(self, position: int) -> tuple[Page, int]:
        read, prefix = self.file.store.read, self.file.id
        page = read(prefix + self.root)
        while page.height:
            index, position = _child_at(page, position)
            page = read(prefix + page.values[index])
        return page, position

    def at(self, position: int) -> tuple[bytes, bytes]:
        """Return the key and the value at a position; a negative one counts from the end."""
        assert -self.count <= position < self.count, "the position exists"
        page, index = self._leaf_at(position % self.count)
        return page.keys[index], page.values[index]

    def slices(self, first: int, stop: int, step: int = 1) -> Iterator[tuple[list[bytes], list[bytes]]]:
        """Yield the keys and values at positions [first, stop), a leaf at a time; backwards if `step` is -1.

        Raises:
            CommandError: more bytes were yielded than one command may read.
        """
        stop, left_bytes = min(stop, self.count), self.file.store.limits.read_bytes_max
        while first < stop:
            if left_bytes < 0:
                limit = self.file.store.limits.read_bytes_max
                raise CommandError("TOOLARGE", f"command would read more than {limit} bytes; use SCAN or ranges")
            page, index = self._leaf_at(first if step > 0 else stop - 1)
            if step > 0:
                part = slice(index, index + stop - first)
                keys, values = page.keys[part], page.values[part]
                first += len(keys)
            else:
                part = slice(max(0, index + 1 - (stop - first)), index + 1)
                keys, values = page.keys[part][::-1], page.values[part][::-1]
                stop -= len(keys)
            left_bytes -= page.size_bytes * len(keys) // page.count
            yield keys, values

    def keys(self, first: int, stop: int, step: int = 1) -> Iterator[bytes]:
        """Return the keys of `slices`."""
        return chain.from_iterable(keys for keys, _ in self.slices(first, stop, step))

    def values(self, first: int, stop: int, step: int = 1) -> Iterator[bytes]:
        """Return the values of `slices`."""
        return chain.from_iterable(values for _, values in self.slices(first, stop, step))

    def items(self, first: int, stop: int, step: int = 1) -> Iterator[tuple[bytes, bytes]]:
        """Return the keys of `slices` with their values."""
        return chain.from_iterable(zip(*both, strict=True) for both in self.slices(first, stop, step))

    def _changed_root(self) -> Page:
        if not self.root:
            self.root = self.file.create(Page(0, [], []))
        return self.file.store.change(self.file.id + self.root)

    def _settle(self, path: _Path, page: Page, edge: Edge) -> None:
        """Update the pages above a changed one."""
        limits = self.file.store.limits
        # Most changes leave a leaf neither small nor too large, and then only totals change.
        may_not_fit = bool(
            page.height
            or page.count > limits.cell_count_max
            or page.size_bytes + CELL_BYTES * page.count > limits.bytes_max
            or (4 * page.count <= limits.cell_count_max if edge is Edge.NONE else not page.count)
        )
        for parent, index in reversed(path):
            if may_not_fit:
                length = len(parent.keys)
                fit(self.file, parent, index, page, edge)
                may_not_fit = len(parent.keys) != length
            else:
                parent.count += page.count - parent.counts[index]
                parent.size_bytes += page.size_bytes - parent.sizes[index]
                parent.counts[index], parent.sizes[index] = page.count, page.size_bytes
            page = parent
        self.count, self.size_bytes = page.count, page.size_bytes
        if may_not_fit:
            self.root = fit_root(self.file, self.root, page, edge)

    def write(self, changes: Sequence[tuple[bytes, bytes | None]]) -> None:
        """Set keys, or remove those whose value is None. The keys are distinct and in order."""
        change_child, done = self.file.change_child, 0
        while done < len(changes):
            page, stop, key = self._changed_root(), len(changes), changes[done][0]
            path: _Path = []
            is_first = is_last = True
            while page.height:
                index = bisect_right(page.keys, key, 1) - 1
                if index + 1 < len(page.keys):
                    is_last = False
                    if stop > done + 1:
                        stop = bisect_left(changes, page.keys[index + 1], done, stop, key=_KEY)
                is_first = is_first and not index
                path.append((page, index))
                page = change_child(page, index)
            edge = Edge.NONE
            if is_last and (not page.count or key >= page.keys[-1]):
                edge = Edge.LAST
            elif is_first and changes[stop - 1][0] <= page.keys[0]:
                edge = Edge.FIRST
            page.write(changes[done:stop])
            self._settle(path, page, edge)
            done = stop

    def _path_to(self, position: int) -> tuple[_Path, Page, int]:
        page, path = self._changed_root(), []
        while page.height:
            index, position = _child_at(page, position)
            path.append((page, index))
            page = self.file.change_child(page, index)
        return path, page, position

    def _edge(self, first: int, stop: int) -> Edge:
        return Edge.LAST if stop == self.count else Edge.NONE if first else Edge.FIRST

    def insert(self, position: int, values: Sequence[bytes]) -> None:
        """Insert values with empty keys before a position."""
        assert 0 <= position <= self.count, "the position exists, or is the end"
        path, page, index = self._path_to(position)
        page.keys[index:index], page.values[index:index] = [b""] * len(values), values
        page.count += len(values)
        page.size_bytes += sum(map(len, values))
        self._settle(path, page, self._edge(position, position))

    def replace(self, position: int, value: bytes) -> None:
        """Set the value at a position."""
        assert 0 <= position < self.count, "the position exists"
        path, page, index = self._path_to(position)
        page.size_bytes += len(value) - len(page.values[index])
        page.values[index] = value
        self._settle(path, page, Edge.NONE)

    def cut(self, first: int, stop: int) -> None:
        """Remove the elements at positions [first, stop). Only the pages at both ends of that range are read."""
        assert 0 <= first <= stop <= self.count, "the positions exist"
        if first < stop:
            edge = self._edge(first, stop)
            path, page, index = self._path_to(first) if stop == first + 1 else ([], self._changed_root(), first)
            self._cut(page, index, index + stop - first, edge)
            self._settle(path, page, edge)

    def _cut(self, page: Page, first: int, stop: int, edge: Edge) -> None:
        if not page.height:
            page.count -= stop - first
            page.size_bytes -= sum(map(len, page.keys[first:stop])) + sum(map(len, page.values[first:stop]))
            page.remove(first, stop)
            return
        store = self.file.store
        # From the right, and by position, because `fit` may merge children.
        while first < stop:
            index, last = _child_at(page, stop - 1)
            count, name = min(last + 1, stop - first), self.file.id + page.values[index][:NUMBER_BYTES]
            if count == page.counts[index]:
                (store.drop if page.height == 1 else store.drop_later)(name)
                page.count -= count
                page.size_bytes -= page.sizes[index]
                page.remove(index, index + 1)
            else:
                child = self.file.change_child(page, index)
                self._cut(child, last + 1 - count, last + 1, edge)
                fit(self.file, page, index, child, edge)
            stop -= count

    def numbers(self) -> Iterator[bytes]:
        """Yield the numbers of all pages. Leaves below an inner page are not read."""
        waiting = [self.root] if self.root else []
        while waiting:
            number = waiting.pop()
            yield number
            page = self.file.store.read(self.file.id + number)
            if page.height == 1:
                yield from (reference[:NUMBER_BYTES] for reference in page.values)
            elif page.height:
                waiting += page.values

    def check_invariants(self) -> None:
        """Read all pages and assert the invariants."""
        page = self._checked(self.root, b"", None) if self.root else Page(0, [], [])
        assert (page.count, page.size_bytes) == (self.count, self.size_bytes), "the tree has the totals of its root"

    def _checked(self, number: bytes, low: bytes, high: bytes | None) -> Page:
        page = self.file.store.read(self.file.id + number)
        assert page.count, "no page is empty"
        assert page == page.part(), "the totals of a page are exact"
        assert not is_too_large(page, self.file.store.limits), "a page is within its limits"
        keys = [low, *page.keys[1:]] if page.height else page.keys
        assert [low, *keys] == sorted([low, *keys]), "keys are in order, and not below the bound"
        assert not high or keys[-1] < high, "keys are below the bound of the next page"
        for index, count in enumerate(page.counts):
            child = self._checked(page.values[index], keys[index], [*keys, high][index + 1])
            assert child.height == page.height - 1, "all leaves have the same depth"
            assert (child.count, child.size_bytes) == (count, page.sizes[index]), "a parent has its child's totals"
        return page
