"""Finds nodes in the tree of a statement."""

import dataclasses
from collections.abc import Iterator
from typing import TypeVar

T = TypeVar("T")


def parts_of(tree: object, kind: type[T]) -> Iterator[T]:
    """Yield all nodes of a class in a node or in a list of nodes, also those in subqueries."""
    if isinstance(tree, kind):
        yield tree
    if isinstance(tree, list | tuple):
        for item in tree:
            yield from parts_of(item, kind)
    elif dataclasses.is_dataclass(tree):
        for field in dataclasses.fields(tree):
            yield from parts_of(getattr(tree, field.name), kind)
