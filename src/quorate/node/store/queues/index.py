"""A sorted set that is spread over many keys, so that a checkpoint writes only the pages that changed."""

from binascii import hexlify
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import islice
from typing import Final, Generic, TypeVar

from quorate.base.datatypes.values import Hash, List
from quorate.node.store.state.space import Space, WrongTypeError

PAGE_ITEM_COUNT_MAX: Final = 256
COUNTED_PAGE_COUNT_MAX: Final = 256
V = TypeVar("V", Hash, List)


class Edits(dict[bytes, V], Generic[V]):
    """The collections that one command changes, by the end of their key. Each is looked up only once."""

    def __init__(self, space: Space, prefix: bytes, kind: type[V]) -> None:
        self._space = space
        self._prefix = prefix
        self._kind: type[V] = kind

    def __missing__(self, name: bytes) -> V:
        value = self[name] = self._space.mutable(self._prefix + name, self._kind)
        if value.is_paged:
            raise WrongTypeError
        if self._space.store.undo is not None:
            self._space.on_undo(value.replace, value.copy())
        # Also now: if the command fails halfway, memory must not differ from the next checkpoint.
        self._space.save(self._prefix + name, value, may_page=False)
        return value

    def read(self, name: bytes) -> V:
        """Return a collection that the caller does not change."""
        return self[name] if name in self else self._space.value(self._prefix + name, self._kind)

    def save(self) -> None:
        """Store new collections and remove empty ones."""
        for name, value in self.items():
            self._space.save(self._prefix + name, value, may_page=False)


class Index:
    """Distinct byte strings in order, as a B-tree with two levels.

    The root lists the lower bounds of all pages except the first one, whose bound is the empty string. Only the first
    page may be empty. A small index is therefore one key, and an empty index has none.
    """

    def __init__(self, lists: Edits[List], root: bytes) -> None:
        self._lists = lists
        self._root = root
        self._bounds: List | None = None

    def _locate(self, item: bytes) -> tuple[int, bytes]:
        """Return the number and the name of the page for an item."""
        if self._bounds is None:
            self._bounds = self._lists.read(self._root)
        number = bisect_right(self._bounds, item)
        return number, self._root + b":" + (hexlify(self._bounds[number - 1]) if number else b"")

    def add(self, item: bytes) -> None:
        """Add an item that the index does not contain."""
        number, name = self._locate(item)
        page = self._lists[name]
        page.insert(len(page) if page and page[-1] < item else bisect_left(page, item), item)
        if len(page) > PAGE_ITEM_COUNT_MAX:
            upper = [page.pop() for _ in range(len(page) // 2)]
            self._bounds = self._lists[self._root]
            self._bounds.insert(number, upper[-1])
            self._lists[self._locate(upper[-1])[1]].extendleft(upper)

    def extend(self, items: list[bytes]) -> None:
        """Add ascending items, between which the index has never had an item."""
        done_count = 0
        while done_count < len(items):
            page = self._lists[self._locate(items[done_count])[1]]
            if len(page) < PAGE_ITEM_COUNT_MAX and (not page or page[-1] < items[done_count]):
                page.extend(some := items[done_count : done_count + PAGE_ITEM_COUNT_MAX - len(page)])
                done_count += len(some)
            else:
                self.add(items[done_count])
                done_count += 1

    def remove_first(self, count: int) -> None:
        """Remove the lowest items, which must exist."""
        while count:
            number, name = self._locate(next(self.items()))
            page = self._lists[name]
            count -= len(page.take(min(count, len(page)), is_left=True))
            self._drop_if_empty(number, page)

    def remove(self, item: bytes) -> None:
        """Remove an item if the index contains it."""
        number, name = self._locate(item)
        page = self._lists[name]
        if item in page:
            page.remove(item)
        self._drop_if_empty(number, page)

    def _drop_if_empty(self, number: int, page: List) -> None:
        if number and not page:
            self._bounds = self._lists[self._root]
            del self._bounds[number - 1]

    def items(self, start: bytes = b"") -> Iterator[bytes]:
        """Yield the items from `start` on. The index must not change during the iteration."""
        number, name = self._locate(start)
        page = self._lists.read(name)
        yield from islice(page, bisect_left(page, start), None)
        bounds = self._lists.read(self._root)
        for later in range(number, len(bounds)):
            yield from self._lists.read(self._locate(bounds[later])[1])

    def count_below(self, end: bytes, total_count: int) -> int:
        """Return how many of all items are lower than `end`. With very many pages on both sides it is an estimate."""
        number, name = self._locate(end)
        page, bounds = self._lists.read(name), [b"", *self._lists.read(self._root)]
        lower, higher, inside_count = bounds[:number], bounds[number + 1 :], bisect_left(page, end)
        if len(lower) <= len(higher):
            return min(total_count, self._count(lower) + inside_count)
        return max(0, total_count - self._count(higher) - len(page) + inside_count)

    def _count(self, bounds: list[bytes]) -> int:
        sample = bounds[:: len(bounds) // COUNTED_PAGE_COUNT_MAX + 1]
        return sum(len(self._lists.read(self._locate(one)[1])) for one in sample) * len(bounds) // max(1, len(sample))

    def first(self, prefix: bytes = b"") -> bytes | None:
        """Return the lowest item with a prefix, or None."""
        item = next(self.items(prefix), None)
        return item if item is not None and item.startswith(prefix) else None
