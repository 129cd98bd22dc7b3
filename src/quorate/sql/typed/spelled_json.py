"""Keeps the spelling of the documents in untyped JSON columns.

The old backends compare JSON as text, and so does a unique index of their tables. While they share a table with a
typed connection, they find its rows only if it stores what `json.dumps` has written, without sorting the keys.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from quorate.sqlbase.core import folded, quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.relations import Relations, TypedColumn
from quorate.sqlbase.values import library

_AS_JSONB: Final = "'explicit dynamic jsonb'"


def spelled_parameters(tree: nodes.Query | nodes.Change, relations: Relations) -> frozenset[int]:
    """Return the numbers of the parameters that a statement stores in such columns."""
    if not isinstance(tree, nodes.Change) or (table := relations.relation(folded(str(tree.target.origin)))) is None:
        return frozenset()
    columns = {name for name, one in table.columns.items() if one.form and one.form.keeps_spelling}
    if not columns:
        return frozenset()
    assignments = [*tree.assignments, *(pair for one in tree.conflicts for pair in one.assignments)]
    stored = [(names[0], term) for names, term in assignments]
    if tree.rows and isinstance(tree.rows.body, nodes.ValueRows):
        for row in tree.rows.body.rows:
            stored += zip(tree.target.column_names or table.columns, row, strict=False)
    return frozenset(number for name, term in stored if folded(name) in columns for number in _results(term))


def _results(term: nodes.Term) -> Iterator[int]:
    if isinstance(term, nodes.Parameter):
        yield term.number
    elif isinstance(term, nodes.Cast):
        yield from _results(term.term)
    elif isinstance(term, nodes.Case):  # as in Django's `bulk_update`
        for result in [*(one for _, one in term.branches), term.otherwise]:
            yield from _results(result)


def unless_unchanged(column: TypedColumn, alias: str, new: str) -> str:
    """Return what an update stores. Django's `save` writes a document back in the order in which it was read."""
    if column.form is None or not column.form.sorts_keys:
        return new
    old = f"{quoted(alias)}.{quoted(column.name)}"
    is_same = f"pg_cast({old}, {_AS_JSONB}) = pg_cast({new}, {_AS_JSONB})"
    return f"iif({is_same}, {old}, {new})"


def with_spellings(values: Sequence[Any], numbers: frozenset[int]) -> Sequence[Any]:
    """Return the values of all parameters, and the documents among some of them as the application has spelled them."""
    if not numbers:
        return values
    found = list(values)
    for number in numbers:
        if isinstance(found[number], library.SpelledJson):
            found[number] = found[number].spelling
    return found
