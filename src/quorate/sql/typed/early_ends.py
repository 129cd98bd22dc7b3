"""Refuses the queries in which PostgreSQL would stop reading rows with effects, and SQLite would compute them all.

Only the strict rules refuse them. Without these, the effects may happen for further rows.
"""

from collections.abc import Iterator
from enum import Enum
from typing import Final

from quorate.sql.typed.calls import role_of
from quorate.sql.typed.facts import Role
from quorate.sql.typed.scopes import Scope
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.strict_rules import has_strict_rules
from quorate.sqlbase.syntax.tree_search import children_of, walk

# PostgreSQL knows that these only grow, so it ends a partition at the first row above a bound.
_GROWING: Final = ("row_number", "rank", "dense_rank", "count")
_OPPOSITES: Final = {"<": ">=", "<=": ">", ">": "<=", ">=": "<", "<>": "="}


class _Demand(Enum):
    """How many of its rows PostgreSQL takes from a query."""

    ALL = "all"
    SOME = "some"


def is_partly_read(table: nodes.CommonTable, statement: object) -> bool:
    """Return whether no use of a table of WITH needs all its rows."""
    return _demand_for(table, statement) is _Demand.SOME


def partial_reading(table: nodes.CommonTable) -> Exception:
    """Return the error for such a table that would be computed whole."""
    return unsupported(
        f'reading only some rows of "{table.name}", which has a function with effects, in this way',
        "select the rows first, and call the function in the outer query",
    )


def _demand_for(table: nodes.CommonTable, statement: object) -> _Demand | None:
    demands = set(_demands(statement, _Demand.ALL, table, statement))
    return next((one for one in _Demand if one in demands), None)


def _demands(node: object, demand: _Demand, table: nodes.CommonTable, statement: object) -> Iterator[_Demand]:
    """Yield what each use of a table below a node reads. A use that may never run cannot prove that all is read."""
    certain = children_of(node)
    optional: list[object] = []
    match node:
        case nodes.FromItem(str(name), "") if folded(name) == folded(table.name):
            yield demand
        case nodes.CommonTable():
            order = [id(one) for one in walk(statement)]
            is_later = order.index(id(node)) > order.index(id(table))
            if not is_later or (own := _demand_for(node, statement)) is None:
                return
            demand = own
        case nodes.Query() if _reads_all(node):
            demand = _Demand.ALL
        case nodes.Query() if node.limit or _has_bounded_numbers(node, statement):
            demand = _Demand.SOME
        case nodes.Compound(_, [first, *others]) if demand is _Demand.SOME:
            certain = [first]
            optional = [others]
        case nodes.Quantified(_, left, nodes.Subquery(query, "value")):
            certain = [left, query]
            demand = _Demand.ALL  # for IN, PostgreSQL makes a hash table of all rows
            if not node.is_membership or _names_outer_table(query):
                demand = _Demand.SOME
        case nodes.Join(nodes.FromItem(str(one)), nodes.FromItem(str(other))) if folded(one) == folded(other):
            if node.using or _equates_tables(node.condition):
                demand = _Demand.ALL
        case nodes.Subquery(query, "exists"):
            certain = [query.common, query.body]  # its order is ignored
            if _has_aggregate(query.body):
                demand = _Demand.ALL
            elif not (isinstance(query.body, nodes.Select) and _equates_tables(query.body.where)):
                demand = _Demand.SOME
        case nodes.Select(where=nodes.Constant(False)):
            demand = _Demand.SOME
        case nodes.Subquery():
            demand = _Demand.ALL
        case nodes.Case() | nodes.Operation("and" | "or") | nodes.FunctionCall("coalesce"):
            optional = certain
            certain = []
    for child in certain:
        yield from _demands(child, demand, table, statement)
    if optional and _Demand.SOME in _demands(optional, demand, table, statement):
        yield _Demand.SOME


def _own_calls(body: object) -> list[nodes.FunctionCall]:
    found = walk(body, lambda node: isinstance(node, nodes.Query))
    return [one for one in found if isinstance(one, nodes.FunctionCall)]


def _has_aggregate(body: object) -> bool:
    names = [folded(one.name) for one in _own_calls(body)]
    return any(one in ("count", "min", "max") or role_of(one) == "aggregate" for one in names)


def _reads_all(query: nodes.Query) -> bool:
    """Return whether a query reads all its input before it returns a row."""
    body = query.body
    if isinstance(body, nodes.Select):
        sorts = any(one.window and (one.window.order or one.window.partition) for one in _own_calls(body))
        return bool(query.order or sorts or body.group or body.is_distinct or body.distinct_on or _has_aggregate(body))
    return bool(query.order) or (isinstance(body, nodes.Compound) and body.operator != "union all")


def _names_outer_table(query: nodes.Query) -> bool:
    own = [one.alias or one.origin for one in walk(query) if isinstance(one, nodes.FromItem)]
    return any(isinstance(one, nodes.Reference) and one.table not in ("", *own) for one in walk(query))


def _equates_tables(condition: nodes.Term | None) -> bool:
    """Return whether two tables may be compared for equality, which PostgreSQL does with a hash table of all rows."""
    for part in nodes.conjuncts_of(condition) if condition else ():
        match part:
            case nodes.Operation("=", [nodes.Reference(one), nodes.Reference(other)]) if one != other or not one:
                return True
    return False


def _without_cast(term: nodes.Term) -> nodes.Term:
    """PostgreSQL drops a cast of a row number to its own type."""
    return term.term if isinstance(term, nodes.Cast) and term.type.name == "int8" else term


def _bounded_columns(condition: object) -> Iterator[nodes.Reference]:
    """Yield the column for which a condition gives an upper bound that no row changes."""
    match condition:
        case nodes.Operation("not", [nodes.Operation(name, operands)]) if name in _OPPOSITES:
            condition = nodes.Operation(_OPPOSITES[name], operands)
    if isinstance(condition, nodes.Operation) and len(condition.operands) == 2:
        left, right = map(_without_cast, condition.operands)
        for column, bound, operators in ((left, right, ("<", "<=", "=", "in")), (right, left, (">", ">=", "="))):
            is_fixed = not any(
                isinstance(one, nodes.Reference) for one in walk(bound, lambda node: isinstance(node, nodes.Subquery))
            )
            if isinstance(column, nodes.Reference) and condition.name in operators and is_fixed:
                yield column


def _growing_window(term: nodes.Term, select: nodes.Select) -> nodes.Window | None:
    term = _without_cast(term)
    if not isinstance(term, nodes.FunctionCall) or term.window is None or folded(term.name) not in _GROWING:
        return None
    window = term.window
    base = select.windows.get(window.base, window)
    return nodes.Window(partition=base.partition, order=window.order or base.order)


def _has_bounded_numbers(query: nodes.Query, statement: object) -> bool:
    """Return whether a query numbers its rows, and some condition has a bound for a column of that name."""
    select = query.body
    if not isinstance(select, nodes.Select) or query is statement:
        return False
    names = {alias or "row_number" for term, alias in select.items if _growing_window(term, select)}
    return any(column.column in names for node in walk(statement) for column in _bounded_columns(node))


def has_bounded_numbers(statement: object) -> bool:
    """Return whether a bound on a window function can end some query of a statement."""
    queries = (one for one in walk(statement) if isinstance(one, nodes.Query) and not _reads_all(one))
    return any(_has_bounded_numbers(one, statement) for one in queries)


def refuse_bounded_window(condition: nodes.Term, select: nodes.Select, scope: Scope) -> None:
    """Raise an error if a condition on the result of a compiled SELECT makes PostgreSQL skip some of its effects."""
    if not has_strict_rules():
        return
    facts = scope.unit.facts
    for column in _bounded_columns(condition):
        place = facts.mark(column).origins[0].place
        assert place is not None, "a subquery has no hidden columns"
        window = _growing_window(scope.unit.outputs[id(select)][place].term, select)
        if window is None:
            continue
        has_sorted_input = any(isinstance(one, nodes.Query) and one.order for one in walk(select.origin))
        reads_all = window.partition or (window.order and not has_sorted_input)
        if facts.has(select.items if reads_all else select, Role.EFFECT):
            raise unsupported(
                f'a function with effects below a filter on the window function "{column.column}"',
                "call it in the query that has the filter",
            )


def refuse_limited_window(query: nodes.Query, select: nodes.Select, scope: Scope) -> None:
    """Raise an error if LIMIT ends a window over rows with effects. SQLite reads one row ahead."""
    if (
        has_strict_rules()
        and scope.has_window
        and query.limit
        and not _reads_all(query)
        and scope.unit.facts.has([select.origin, select.where], Role.EFFECT)
    ):
        raise unsupported("LIMIT after a window function on rows with effects", "put LIMIT into a subquery")
