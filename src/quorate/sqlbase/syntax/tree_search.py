"""Finds nodes in the tree of a statement."""

from collections.abc import Callable, Iterator
from dataclasses import is_dataclass
from typing import Any

from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes


def children_of(tree: Any) -> list[Any]:
    """Return the fields of a node, or the items of a collection of nodes."""
    if isinstance(tree, list | tuple):
        return list(tree)
    if isinstance(tree, dict):
        return list(tree.items())
    if is_dataclass(tree):
        return [getattr(tree, name) for name in tree.__dataclass_fields__]
    return []


def walk(tree: object, is_leaf: Callable[[Any], bool] = lambda _: False) -> Iterator[Any]:
    """Yield the nodes of a tree or of a list of trees, in the order of the text. A leaf is not entered."""
    waiting = [tree]
    while waiting:
        node = waiting.pop()
        if is_dataclass(node):
            yield node
            if is_leaf(node):
                continue
        waiting += reversed(children_of(node))


def named_tables(tree: object) -> set[str]:
    """Return the folded names that follow FROM in a part of a statement."""
    items = (one for one in walk(tree) if isinstance(one, nodes.FromItem))
    return {folded(one.origin) for one in items if isinstance(one.origin, str)}
