"""Corrects the views in which the release f88801c7 has misread joins or limits.

It merged the columns of USING for the whole FROM, and not for one join. So `*` began with them and lost their namesakes
in other tables. It also grouped `a LEFT JOIN b CROSS JOIN c ON x` from the left, and read `(… LIMIT 3) OFFSET 2` as two
queries. A query compiles the source of such a view.
"""

import sqlite3
from functools import lru_cache
from typing import Final

from quorate.sql.typed.scopes import Rows
from quorate.sql.typed.volatility import nodes_of_source
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import sql_error

NESTED_JOINS: Final = "/* USING applies to its own join */"
"""A comment in the stored text of a view that `has_nested_using`, if a later release has compiled it."""
CURRENT_PARSE: Final = "/* clauses are grouped as in PostgreSQL */"
"""The same for a view that `needs_current_parse`."""


def _merges(join: nodes.Join) -> bool:
    return bool(join.using) or join.is_natural


def _joins_in(origin: object) -> list[nodes.Join]:
    return [one for one in walk(origin, lambda node: isinstance(node, nodes.Query)) if isinstance(one, nodes.Join)]


def has_nested_using(query: str) -> bool:
    """Return whether that release may have misread a query."""
    selects = [one for one in nodes_of_source(query) if isinstance(one, nodes.Select)]
    for select in selects:
        joins = _joins_in(select.origin)
        is_nested = any(_merges(inner) for one in joins for inner in _joins_in(one.right))
        keys = {(one.is_natural, *one.using) for one in joins}
        if (is_nested or len(keys) > 1) and any(term == nodes.Star() for term, _ in select.items):
            return True
    return False


def is_misread(query: str, definition: str) -> bool:
    """Return whether the stored text of a view may mean something else than its source."""
    return NESTED_JOINS not in definition and has_nested_using(query)


@lru_cache(256)
def needs_current_parse(query: str) -> bool:
    """Return whether that release has made a tree with another meaning from a source."""
    if not nodes_of_source(query):
        return False
    parser = Parser(query)
    parser.query()
    return parser.has_regrouped


def is_misparsed(query: str, definition: str) -> bool:
    """Like `is_misread`, for a view that has the right columns but may have wrong rows."""
    return CURRENT_PARSE not in definition and needs_current_parse(query)


def outdated_view(name: str) -> sqlite3.Error:
    """Return the error for a view that cannot be corrected."""
    return sql_error(
        "0A000",
        f'an earlier release may have misread the joins or limits of the view "{name}";'
        " drop the view and create it again",
    )


def with_stored_names(rows: Rows, view: str, stored: list[str]) -> Rows:
    """Return the columns of the compiled source that the view has. Its tables may have got more since."""
    names = [one.name for one in rows.columns]
    if all(names.count(one) == 1 for one in stored):
        rows = rows.wrapped()._replace(volatility=rows.volatility)
        return rows._replace(columns=[one for one in rows.columns if one.name in stored])
    if not are_in_place(stored, names):
        raise outdated_view(view)
    return rows._replace(columns=[one._replace(name=name) for one, name in zip(rows.columns, stored, strict=True)])


def are_in_place(stored: list[str], names: list[str]) -> bool:
    """Return whether each name of a view is that of its column in the source, or one that the source lacks."""
    if len(stored) != len(names):
        return False
    return all(own == other or own not in names for own, other in zip(stored, names, strict=True))
