"""Compiles the keys of ORDER BY, GROUP BY and DISTINCT ON."""

from collections.abc import Sequence
from typing import NamedTuple

from quorate.sql.typed.facts import Role
from quorate.sql.typed.key_lookups import as_indexed
from quorate.sql.typed.operands import Value, sort_key
from quorate.sql.typed.scopes import Output, Rows, Scope
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.values import DYNAMIC, sql_error


class QueryKey(NamedTuple):
    """What a query sorts or groups by. The position of a column is used where there is one, to compute it once."""

    term: nodes.Term
    value: Value
    position: int = 0
    # Keys that stand for it, and that SQLite compares by itself.
    fast: Sequence[str] = ()

    @property
    def texts(self) -> Sequence[str]:
        """Its items in ORDER BY or GROUP BY."""
        if self.fast:
            return self.fast
        return [str(self.position) if self.position and not self.value.is_stored_in_order else self.value.ordered]


def _named_outputs(name: str, outputs: list[Output], scope: Scope, *, prefers_input: bool) -> list[QueryKey]:
    """Return the columns of the result that a bare name means. In `f(day) AS "Day"`, there are two names."""
    similar = [QueryKey(*one, at) for at, one in enumerate(outputs, 1) if folded(one.value.name) == folded(name)]
    exact = [one for one in similar if one.value.name == name]
    if scope.unit.heeds_case and bool(exact) != bool(scope.exact_columns(name)):
        return exact
    if prefers_input and scope.own_columns(folded(name)):
        return []
    return exact or similar


def compile_key(term: nodes.Term, outputs: list[Output], scope: Scope, *, prefers_input: bool = False) -> QueryKey:
    """Compile a key. A number or a bare name can mean a column of the result."""
    facts = scope.unit.facts
    if isinstance(term, nodes.Constant) and type(position := term.value) is int and not term.has_plus:
        if not 1 <= position <= len(outputs):
            raise sql_error("42P10", f"position {position} of ORDER BY or GROUP BY is not in select list")
        return QueryKey(*outputs[position - 1], position)
    if isinstance(term, nodes.Reference) and not term.table:
        found = _named_outputs(term.column, outputs, scope, prefers_input=prefers_input or term.has_plus)
        if not all(facts.is_same(one.term, found[0].term) for one in found):
            raise sql_error("42702", f'"{term.column}" in ORDER BY or GROUP BY is ambiguous')
        if found:
            return found[0]
    value = scope.value(term)
    if not prefers_input and (indexed := as_indexed(value, scope)):
        return QueryKey(term, indexed)
    if value.stored:
        return QueryKey(term, value)
    is_volatile = facts.has(term, Role.VOLATILE)
    for at, one in enumerate(outputs, 1):
        is_same = facts.is_same(one.term, term) if is_volatile else one.value.sql == value.sql
        if is_same and one.value.collation == value.collation:
            return QueryKey(one.term if is_volatile else term, value, at)
    return QueryKey(term, value)


def sorted_rows(rows: Rows, keys: list[QueryKey], order: list[nodes.SortKey]) -> Rows:
    """Add ORDER BY."""
    if not keys:
        return rows
    items = ", ".join(
        sort_key(text, one.value, how) for one, how in zip(keys, order, strict=True) for text in one.texts
    )
    is_plain = rows.is_plain and not any(one.position for one in keys)
    return rows._replace(after=f"{rows.after} ORDER BY {items}", is_plain=is_plain)


def _as_columns(keys: list[QueryKey]) -> list[Value]:
    """A column without a type keeps the collation of its text."""
    columns = []
    for key in keys:
        columns += [Value(one, DYNAMIC, key.value.is_nullable) for one in key.fast] or [key.value]
    return columns


def first_of_each(rows: Rows, distinct: list[QueryKey], keys: list[QueryKey], order: list[nodes.SortKey]) -> Rows:
    """Compile DISTINCT ON. Like PostgreSQL, it also sorts by the expressions that ORDER BY leaves out."""
    width = len(rows.columns)
    order = [how for key, how in zip(keys, order, strict=True) for _ in _as_columns([key])]
    partition = _as_columns(distinct)
    inner = rows._replace(columns=[*rows.columns, *_as_columns(keys), *partition]).wrapped()
    ascending = nodes.SortKey(nodes.Star(), is_descending=False, has_nulls_first=False)
    pairs = zip(inner.columns[width:], order + [ascending] * len(partition), strict=True)
    by = " ORDER BY " + ", ".join(sort_key(one.ordered, one, how) for one, how in pairs)
    rank = f"row_number() OVER (PARTITION BY {', '.join(one.ordered for one in inner.columns[-len(partition) :])}{by})"
    return Rows(
        inner.columns[:width],
        after=f" FROM (SELECT *, {rank} AS _rank{inner.after}) WHERE _rank = 1{by}",
        is_part=False,
    )
