"""A list in pages: one tree by position."""

from collections.abc import Iterable, Iterator

import msgspec

from quorate.base.datatypes.pages.head import Head
from quorate.base.datatypes.pages.tree import Tree


class PagedList(Head):
    """Stands in for `List`."""

    elements: Tree = msgspec.field(default_factory=Tree)

    def trees(self) -> list[Tree]:
        """Return all trees."""
        return [self.elements]

    @property
    def size_bytes(self) -> int:
        """The total length of the elements."""
        return self.elements.size_bytes

    def __len__(self) -> int:
        return self.elements.count

    def __iter__(self) -> Iterator[bytes]:
        return self.span(0, len(self))

    def __getitem__(self, position: int) -> bytes:
        return self.elements.at(position)[1]

    def __setitem__(self, position: int, element: bytes) -> None:
        self.elements.replace(position % len(self), element)

    def span(self, first: int, stop: int) -> Iterator[bytes]:
        """Return the elements at positions [first, stop)."""
        return self.elements.values(first, stop)

    def extend(self, elements: Iterable[bytes]) -> None:
        """Add elements at the tail."""
        self.elements.insert(len(self), list(elements))

    def extendleft(self, elements: Iterable[bytes]) -> None:
        """Add elements at the head, one after the other."""
        self.elements.insert(0, list(elements)[::-1])

    def insert(self, position: int, element: bytes) -> None:
        """Insert an element before a position."""
        self.elements.insert(position, [element])

    def take(self, count: int, *, is_left: bool) -> list[bytes]:
        """Remove elements from one end, and return them in that order."""
        first = 0 if is_left else len(self) - count
        taken = [self[first]] if count == 1 else list(self.elements.values(first, first + count, 1 if is_left else -1))
        self.elements.cut(first, first + count)
        return taken
