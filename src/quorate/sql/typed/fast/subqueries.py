"""Keeps a subquery from reading a whole table for each outer row, if an equality ties the two together."""

from dataclasses import replace
from typing import NamedTuple

from quorate.sql.typed import nodes
from quorate.sql.typed.facts import Role
from quorate.sql.typed.fast.comparisons import may_be_indexed
from quorate.sql.typed.fast.keys import table_column
from quorate.sql.typed.late_terms import IMMOVABLE
from quorate.sql.typed.operands import INTEGERS, Value
from quorate.sql.typed.scopes import Scope
from quorate.sql.typed.tree_search import walk
from quorate.sqlvalues import BOOL, RECORD


class _Tie(NamedTuple):
    """An equality between a term of the subquery and one without its columns."""

    condition: nodes.Term
    inner: nodes.Term
    outer: nodes.Term
    is_correlated: bool


def _ties(select: nodes.Select, level: int, scope: Scope) -> list[_Tie]:
    facts = scope.unit.facts
    ties = []
    for condition in nodes.conjuncts_of(select.where) if select.where else ():
        if isinstance(condition, nodes.Operation) and condition.name == "=":
            if not all(map(facts.is_compiled, condition.operands)):
                continue
            for inner, outer in (condition.operands, condition.operands[::-1]):
                levels = facts.column_levels(outer, level)
                if facts.column_levels(inner, level) == {level} and level not in levels:
                    ties.append(_Tie(condition, inner, outer, bool(levels)))
    return ties


def _compares_column(tie: _Tie, scope: Scope) -> bool:
    """Return whether SQLite sees a bare column on the inner side."""
    inner = scope.unit.facts.value(tie.inner)
    names = {inner.type.name, scope.unit.facts.value(tie.outer).type.name}
    return isinstance(tie.inner, nodes.Reference) and (len(names) == 1 or names.issubset(INTEGERS))


def _has_index(tie: _Tie, ties: list[_Tie], scope: Scope) -> bool:
    if (column := table_column(tie.inner, scope)) is None:
        return False
    given = [table_column(one.inner, scope) for one in ties]
    for index in column.indexes:
        if column.name in index.columns:
            before = index.columns[: index.columns.index(column.name)]
            if all(column._replace(name=name) in given for name in before):
                return True
    return False


def with_own_index(origin: str, query: nodes.Query, scope: Scope) -> str:
    """Return FROM for a subquery, changed so that SQLite builds a missing index once for all outer rows.

    SQLite builds one if it expects enough searches, but never expects more than 28 runs of a subquery. It takes
    `json_each` for 25 rows. So a join with its one row tips the scale, unless there are really few outer rows.
    """
    select = query.body
    assert isinstance(select, nodes.Select), "it has FROM"
    unit = scope.unit
    if query is unit.tree or unit.has_locking_clause or unit.facts.has(query, Role.VOLATILE):
        return origin
    ties = _ties(select, scope.level, scope)
    correlated = [one for one in ties if one.is_correlated and _compares_column(one, scope)]
    if not correlated or any(_has_index(one, ties, scope) for one in correlated):
        return origin
    if scope.sources[0].is_optional or (query.limit and query.order and _may_be_read_in_order(query, scope)):
        return origin
    return f"json_each('[0]') AS {unit.new_alias()} CROSS JOIN {origin}"


def _may_be_read_in_order(query: nodes.Query, scope: Scope) -> bool:
    """The join would make SQLite sort all matches, where an index may give the first one at once."""
    column = table_column(query.order[0].term, scope)
    return column is not None and any(index.columns[0] == column.name for index in column.indexes)


def exists_as_membership(query: nodes.Query, scope: Scope) -> Value | None:
    """Compile a compiled EXISTS again as IN, if it is tied by expressions. SQLite builds no index for those."""
    select = query.body
    facts = scope.unit.facts
    if not scope.unit.has_fast_forms or not isinstance(select, nodes.Select) or select.where is None:
        return None
    if query.common or query.offset or query.limit not in (None, nodes.Constant(1)) or select.group or select.having:
        return None
    if facts.has(query, IMMOVABLE) or scope.unit.has_locking_clause:
        return None
    ties = [one for one in _ties(select, scope.level + 1, scope) if one.is_correlated]
    if not ties or not all(_needs_set(one, scope) for one in ties):
        return None
    rest = [one for one in nodes.conjuncts_of(select.where) if not any(one is tie.condition for tie in ties)]
    if facts.column_levels([select.origin, rest], scope.level):
        return None
    members = nodes.Select([(one.inner, "") for one in ties], select.origin)
    if rest:
        members = replace(members, where=nodes.Operation("and", rest))
    left = nodes.Operation("row", [one.outer for one in ties])
    test = scope.value(nodes.Quantified("=", left, nodes.Subquery(nodes.Query(members)), is_all=False))
    return Value(f"iif({test.sql}, 1, 0)", BOOL, is_nullable=False, name="exists")


def _needs_set(tie: _Tie, scope: Scope) -> bool:
    if any(isinstance(one, nodes.Subquery | nodes.Collate | nodes.Star) for one in walk(tie.condition)):
        return False
    inner = scope.unit.facts.value(tie.inner)
    if inner.type == RECORD or _compares_column(tie, scope):
        return False
    return not may_be_indexed(tie.inner, scope)
