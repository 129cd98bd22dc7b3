"""A sorted set that is spread over many keys, so that a checkpoint writes only the pages that changed."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import islice
from typing import Final

from quorate.store.state.space import Space
from quorate.store.state.values import List

PAGE_ITEM_COUNT_MAX: Final = 256


class Index:
    """Distinct byte strings in order, as a B-tree with two levels.

    The root lists the lower bounds of all pages except the first one, whose bound is the empty string. Only the first
    page may be empty. A small index is therefore one key, and an empty index has none.
    """

    def __init__(self, space: Space, root: bytes) -> None:
        self._space = space
        self._root = root

    def _page_key(self, bounds: List, number: int) -> bytes:
        return self._root + b":" + (bounds[number - 1].hex().encode() if number else b"")

    def add(self, item: bytes) -> None:
        """Add an item that the index does not contain."""
        space = self._space
        bounds = space.mutable(self._root, List)
        number = bisect_right(bounds, item)
        key = self._page_key(bounds, number)
        page = space.mutable(key, List)
        page.insert(bisect_left(page, item), item)
        if len(page) > PAGE_ITEM_COUNT_MAX:
            upper = List(page.pop() for _ in range(len(page) // 2))
            upper.reverse()
            bounds.insert(number, upper[0])
            space.put(self._page_key(bounds, number + 1), upper)
            space.save(self._root, bounds)
        space.save(key, page)

    def remove(self, item: bytes) -> None:
        """Remove an item if the index contains it."""
        space = self._space
        bounds = space.mutable(self._root, List)
        number = bisect_right(bounds, item)
        key = self._page_key(bounds, number)
        page = space.mutable(key, List)
        if item in page:
            page.remove(item)
            space.save(key, page)
        if number and not page:
            del bounds[number - 1]
            space.save(self._root, bounds)

    def items(self, start: bytes = b"") -> Iterator[bytes]:
        """Yield the items from `start` on. The index must not change during the iteration."""
        bounds = self._space.value(self._root, List)
        for number in range(bisect_right(bounds, start), len(bounds) + 1):
            page = self._space.value(self._page_key(bounds, number), List)
            yield from islice(page, bisect_left(page, start), None)

    def first(self, prefix: bytes = b"") -> bytes | None:
        """Return the lowest item with a prefix, or None."""
        item = next(self.items(prefix), None)
        return item if item is not None and item.startswith(prefix) else None
