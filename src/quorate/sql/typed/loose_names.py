"""Names that the compiler resolves as SQLite does, and PostgreSQL would not: `"T"` for `t`, or a column for `user`.

Programs under the released engine names may rely on them, and all connections share compiled statements. So the
compiler only records such a name, and a strict session raises the error.
"""

import sqlite3
from typing import NamedTuple

from quorate.sql.typed.scopes import Unit
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import sql_error


class LooseName(NamedTuple):
    """One such name."""

    # "keyword", "relation" or "column".
    kind: str
    given: str
    found: str


def loose_names_of(unit: Unit) -> list[LooseName]:
    """Return those of a compiled statement. The sources of its views do not count."""
    names = _assigned_names(unit)
    if unit.keyword_columns or unit.other_spellings:
        own = set(map(id, walk(unit.tree)))
        names += [LooseName("keyword", one.column, one.column) for one in unit.keyword_columns if id(one) in own]
        for node, found in unit.other_spellings:
            if id(node) not in own:
                continue
            if isinstance(node, nodes.Reference):
                names.append(LooseName("column", node.column, found))
            else:
                names.append(LooseName("relation", str(node.origin), found))
    return names


def _assigned_names(unit: Unit) -> list[LooseName]:
    change = unit.tree
    if not isinstance(change, nodes.Change):
        return []
    table = next((one for one in unit.tables if one.name == change.target.origin), None)
    if table is None or not table.is_typed:
        return []
    assignments = [*change.assignments, *(one for conflict in change.conflicts for one in conflict.assignments)]
    given = [*change.target.column_names, *(name for names, _ in assignments for name in names)]
    columns = ((name, table.columns.get(folded(name))) for name in given)
    return [LooseName("column", name, column.name) for name, column in columns if column and column.name != name]


def keyword_refusal(word: str) -> sqlite3.Error:
    """Return the error for a word that is always a function in PostgreSQL."""
    return unsupported(f"the keyword {word} beside a column or variable of that name", "put the name in quotes")


def misspelled(kind: str, given: str, found: str) -> sqlite3.Error:
    """Return PostgreSQL's error for a relation or a column that exists only in another case."""
    return sql_error("42703" if kind == "column" else "42P01", f'{kind} "{given}" does not exist; write "{found}"')


def refuse_loose_names(names: list[LooseName], *, heeds_case: bool = True) -> None:
    """Raise the error for the first one."""
    for name in names:
        if name.kind == "keyword":
            raise keyword_refusal(name.given)
        if heeds_case:
            raise misspelled(*name)
