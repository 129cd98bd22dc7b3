"""Replaces the views under a locking clause with their queries, because only tables have rows to lock."""

from collections.abc import Container
from typing import Final, NamedTuple

import apsw

from quorate.base.common.sql_errors import NotSupportedError
from quorate.sqlbase.core import SchemaEntry, Tokens, quoted

VIEW_QUERY: Final = "quorate_view"
"""The alias of such a query."""


class LockedView(NamedTuple):
    """A view in the FROM clause of a query that locks."""

    # Of its name.
    place: int
    has_alias: bool
    entry: SchemaEntry
    is_temporary: bool
    # The common tables at that place, and the temporary tables that a stored view must not see.
    hidden_names: Container[str]


def with_queries(engine: apsw.Connection, text: str, views: list[LockedView]) -> str:
    """Return a statement with subqueries in place of some views. These may select from further views."""
    tokens = Tokens(text)
    for view in views:
        alias = "" if view.has_alias else f"AS {quoted(view.entry.name)}"
        tokens.texts[view.place] = f" ({_query_of(engine, view)}) {alias} "
        if tokens[view.place - 1] == ".":
            tokens.texts[view.place - 2 : view.place] = ["", ""]
    return tokens.text()


def _query_of(engine: apsw.Connection, view: LockedView) -> str:
    definition = Tokens(view.entry.sql)
    start = definition.find(("as",)) + 1
    for name in map(definition.name, range(start, len(definition))):
        if name in view.hidden_names:
            raise NotSupportedError(
                f"FOR UPDATE cannot lock the view {view.entry.name} beside the common or temporary table {name};"
                " rename that table"
            )
    source = f"({definition.text(start)}) AS {VIEW_QUERY}"
    qualified = f"{'temp' if view.is_temporary else 'main'}.{quoted(view.entry.name)}"
    pairs = zip(_column_names(engine, source), _column_names(engine, qualified), strict=True)
    columns = ", ".join(f"{VIEW_QUERY}.{inner} AS {shown}" for inner, shown in pairs)
    return f"SELECT {columns} FROM {source}"


def _column_names(engine: apsw.Connection, source: str) -> list[str]:
    from apsw.ext import query_info

    return [quoted(name) for name, _ in query_info(engine, f"SELECT * FROM {source}").description]
