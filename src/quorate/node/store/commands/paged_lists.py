"""Searching and trimming a list in pages. A search pays for the pages that it reads, not for the whole list."""

from collections.abc import Iterator
from itertools import groupby, islice

from quorate.base.datatypes.pages.lists import PagedList
from quorate.base.datatypes.pages.tree import Tree
from quorate.node.store.state.space import Space


def _tree(value: object) -> Tree:
    assert isinstance(value, PagedList), "the list is paged"
    return value.elements


def trim(value: object, first: int, stop: int) -> None:
    """Keep only the elements at positions [first, stop), which may be beyond the end."""
    tree = _tree(value)
    tree.cut(min(stop, tree.count), tree.count)
    tree.cut(0, min(first, tree.count))


def matches(space: Space, value: object, element: bytes, length: int, step: int) -> Iterator[int]:
    """Yield the positions of an element among the first `length` ones, or backwards among the last if `step` is -1."""
    tree = _tree(value)
    first, position = (0, 0) if step > 0 else (tree.count - length, tree.count - 1)
    for _, values in tree.slices(first, first + length, step):
        space.store.spend(-(-len(values) // 4))
        if element in values:
            yield from (position + step * index for index, one in enumerate(values) if one == element)
        position += step * len(values)


def remove(space: Space, value: object, element: bytes, count: int) -> int:
    """Remove an element as LREM does; return how often."""
    tree = _tree(value)
    found = matches(space, value, element, tree.count, -1 if count < 0 else 1)
    positions = sorted(islice(found, min(abs(count), tree.count) or None), reverse=True)
    # Matches that are close together are removed in one step, so that there are at most about two steps for a page.
    width = tree.file.store.limits.cell_count_max // 2
    for _, close in groupby(positions, lambda position: position // width):
        removed = set(close)
        first, stop = min(removed), max(removed) + 1
        kept = [one for position, one in enumerate(tree.values(first, stop), first) if position not in removed]
        tree.cut(first, stop)
        if kept:
            tree.insert(first, kept)
    return len(positions)
