"""Edits the lists by which the source of a view names the columns of a table, as in `FROM sales AS s (day, cost)`."""

import contextlib
import sqlite3
from collections.abc import Callable

from quorate.sqlbase.core import folded, quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.syntax.schema_model import listed


class _ItemParser(Parser):
    """Notes the items of FROM, by the places where they begin and end."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.items: dict[tuple[int, int], nodes.FromItem] = {}

    def _from_item(self) -> nodes.FromItem | nodes.Join:
        start = self.place
        item = super()._from_item()
        if isinstance(item, nodes.FromItem) and self.words[start] != "(":
            self.items[start, self.place] = item
        return item


def with_column_lists(query: str, table: str, change: Callable[[list[str]], list[str]]) -> str:
    """Return a source in which the list of each use of a table has passed through a function."""
    parser = _ItemParser(query)
    with contextlib.suppress(sqlite3.Error):  # see `nodes_of_source`
        parser.query()
    pieces = []
    place = 0
    for (start, end), item in sorted(parser.items.items()):
        names = change(item.column_names)
        if folded(str(item.origin)) == folded(table) and names != item.column_names:
            pieces += [parser.source(place, start), quoted(table), quoted(item.alias or table)]
            if names:
                pieces.append(listed(names))
            place = end
    return " ".join([*pieces, parser.source(place, len(parser.words))])
