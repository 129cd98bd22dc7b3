"""Moves conditions into the subqueries and views of FROM that have effects or lock rows, as PostgreSQL does.

In `SELECT * FROM (SELECT id, pg_try_advisory_lock(id) FROM job) AS tried WHERE id = 7`, only one lock is taken. SQLite
is kept from looking into such a subquery, so the compiler adds the condition to a copy of its tree.
"""

from copy import deepcopy
from dataclasses import replace

from quorate.sql.typed.early_ends import refuse_bounded_window
from quorate.sql.typed.facts import Role
from quorate.sql.typed.restrictions import restrictions_of
from quorate.sql.typed.scopes import Scope
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.tree_search import walk


def push_conditions(origin: nodes.FromItem | nodes.Join | None, where: nodes.Term | None, scope: Scope) -> bool:
    """Put narrower queries into `Unit.subqueries`. Return whether there are any, so that FROM is compiled again."""
    unit = scope.unit
    if Role.EFFECT not in unit.facts.roles and not unit.has_locking_clause:
        return False
    is_changed = False
    for source in scope.sources:
        query = unit.subqueries.get(id(source.item))
        if query is None or not _acts_on_each_row(query, scope):
            continue
        assert origin and source.item, "a subquery is an item of FROM"
        conditions = []
        for condition in restrictions_of(source.item, origin, where, scope):
            marks = map(unit.facts.mark, unit.facts.find(condition, Role.COLUMN))
            used = {own.source for one in marks if one.level <= scope.level for own in one.origins}
            if used == {source} and _is_movable(condition, query, scope):
                conditions.append(condition)
        if conditions:
            unit.subqueries[id(source.item)] = _narrowed(query, conditions, scope)
            is_changed = True
    return is_changed


def _is_movable(condition: nodes.Term, target: nodes.Query, scope: Scope) -> bool:
    """A subquery in a condition moves with it if it runs only once, and its tables are the same in the new place."""
    facts = scope.unit.facts
    common = {folded(one.name) for one in walk([scope.unit.tree, target]) if isinstance(one, nodes.CommonTable)}
    common.update(name for outer in scope.chain() for name in outer.common)
    for node in walk(condition):
        match node:
            case nodes.Quantified(right=nodes.Subquery(use="value")):  # PostgreSQL makes a join of it
                return False
            case nodes.Subquery() if facts.column_levels(node, scope.level):
                return False
            case nodes.FromItem(str(name)) if folded(name) in common:
                return False
    return not facts.has(condition, Role.VOLATILE)


def _acts_on_each_row(query: nodes.Query, scope: Scope) -> bool:
    """A sorted subquery also locks its rows itself if the clause is that of a query around it."""
    if scope.unit.facts.has(query, Role.EFFECT):
        return True
    queries = (one for one in walk(query) if isinstance(one, nodes.Query))
    return scope.unit.has_locking_clause and any(one.locking or one.order for one in queries)


def _narrowed(query: nodes.Query, conditions: list[nodes.Term], scope: Scope) -> nodes.Query:
    body = query.body
    if query.limit or query.offset or isinstance(body, nodes.ValueRows):
        return query
    if isinstance(body, nodes.Compound):
        if body.operator == "except":
            return query
        return replace(query, body=replace(body, parts=[_narrowed(one, conditions, scope) for one in body.parts]))
    facts = scope.unit.facts
    for condition in conditions:
        refuse_bounded_window(condition, body, scope)
    moved = [inner for one in conditions if (inner := _inside(one, body, scope))]
    if not moved:
        return query
    if body.group or body.having or facts.has(body.items, Role.AGGREGATE, scope.level + 1):
        return replace(query, body=replace(body, having=_all_of(body.having, moved)))
    if facts.has(body.items, Role.AGGREGATE | Role.FOREIGN):
        return query
    return replace(query, body=replace(body, where=_all_of(body.where, moved)))


def _all_of(condition: nodes.Term | None, others: list[nodes.Term]) -> nodes.Term:
    return nodes.Operation("and", others if condition is None else [condition, *others])


def _inside(condition: nodes.Term, select: nodes.Select, scope: Scope) -> nodes.Term | None:
    """Return a condition on the result of a SELECT in terms of its sources, if that means the same."""
    facts = scope.unit.facts
    copies: dict[int, object] = {}
    for column in facts.find(condition, Role.COLUMN, scope.level):
        place = facts.mark(column).origins[0].place
        assert place is not None, "a subquery has no hidden columns"
        output = scope.unit.outputs[id(select)][place]
        seen = facts.value(column)
        is_alike = (output.value.type, output.value.collation) == (seen.type, seen.collation)
        if not is_alike or facts.has(output.term, Role.VOLATILE | Role.SET):
            return None
        # Only whole partitions can be left out without changing the other rows.
        for keys in scope.unit.partitions[id(select)]:
            if not any(facts.is_same(output.term, key) for key in keys):
                return None
        copies[id(column)] = deepcopy(output.term)
    return deepcopy(condition, copies)
