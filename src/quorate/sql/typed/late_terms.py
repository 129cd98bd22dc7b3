"""Makes SQLite compute the terms that may fail after the plain conditions, as PostgreSQL does because of their cost.

In `kind = 'n' AND val::int = 1`, the first condition protects the second. But SQLite begins with the conditions whose
columns are in the index that it reads. Only those with a correlated subquery always come last, in the order of the
text. So such a term is put into a subquery, unless an index may have it: SQLite finds an index by its expression.
"""

import contextlib
import sqlite3
from collections.abc import Iterable, Iterator
from typing import Final

from quorate.sql.typed.facts import Role
from quorate.sql.typed.namespaces import Origin
from quorate.sql.typed.operands import Value
from quorate.sql.typed.scopes import Scope
from quorate.sql.typed.volatility import relations_below
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.syntax.reader import Reader
from quorate.sqlbase.syntax.relations import Relation
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import BOOL, TEXT

_ARITHMETIC: Final = ("+", "-", "*", "/", "%", "^")
_NEVER_FAILING: Final = (
    *("coalesce", "nullif", "greatest", "least", "lower", "upper", "length", "btrim", "concat", "replace", "left"),
    *("right", "unaccent", "to_tsvector", "json_typeof", "jsonb_typeof", "date_trunc", "timezone"),
    *("count", "min", "max", "sum", "avg"),
)
IMMOVABLE: Final = Role.AGGREGATE | Role.WINDOW | Role.SET | Role.FOREIGN | Role.VOLATILE
"""What may have another meaning in a subquery."""


def may_fail(term: object) -> bool:
    """Return whether a node itself raises an error for some values."""
    if isinstance(term, nodes.Cast):
        return term.type.name != TEXT.name
    if isinstance(term, nodes.FunctionCall):
        return folded(term.name) not in _NEVER_FAILING
    return isinstance(term, nodes.Operation) and term.name in _ARITHMETIC


def computed_columns(expressions: Iterable[str]) -> frozenset[str]:
    """Return the folded names of the columns that are inside the terms of some expressions that may fail."""
    terms: list[nodes.Term] = []
    for text in filter(None, expressions):
        with contextlib.suppress(sqlite3.Error):  # it has SQLite's syntax, so no typed query repeats it
            terms += filter(may_fail, walk(Parser(text).expression(), may_fail))
    return frozenset(folded(one.column) for one in walk(terms) if isinstance(one, nodes.Reference))


def _is_connective(node: object) -> bool:
    return isinstance(node, nodes.Operation) and node.name in ("and", "or")


def _has_connective_in_index(table: Relation) -> bool:
    texts = (text for index in table.indexes for text in index.expressions)
    return any(word in ("and", "or") for text in texts for word in Reader(text).words)


def may_have_late_terms(all_nodes: list[object]) -> bool:
    """Return whether some queries have a condition, and a term with a column that may fail."""
    has_condition = any(isinstance(one, nodes.Select) and one.where for one in all_nodes)
    has_condition = has_condition or any(map(_is_connective, all_nodes))
    return has_condition and any(isinstance(one, nodes.Reference) for one in walk(list(filter(may_fail, all_nodes))))


def needs_protection(terms: list[nodes.Term], scope: Scope) -> bool:
    """Return whether some operands of AND or OR may fail for a row, and no schema depends on their text."""
    if scope.unit.is_stored:
        return False
    failing = list(filter(may_fail, walk(terms, may_fail)))
    names = {folded(one.column) for one in walk(failing) if isinstance(one, nodes.Reference)}
    tables = filter(_has_connective_in_index, scope.unit.tables)
    return bool(names.difference(*(table.computed_in_indexes for table in tables)))


def late_terms(term: nodes.Term, scope: Scope) -> Iterator[nodes.Term]:
    """Yield the outermost parts of a compiled term that have to wait for the plain conditions."""
    unit = scope.unit
    is_view = unit.is_stored and isinstance(unit.tree, nodes.Query)  # its text has to fit later indexes
    if is_view or id(term) in unit.facts.replaced:
        return
    if may_fail(term) and _can_wait(term, scope):
        yield term
        return
    parts: list[nodes.Term] = []
    match term:
        case nodes.Operation(_, operands) | nodes.FunctionCall(_, operands):
            parts = operands
        case nodes.Cast(operand) | nodes.Collate(operand) | nodes.Quantified(left=operand):
            parts = [operand]
        case nodes.Case(subject, branches, otherwise):
            parts = [one for pair in [(subject, otherwise), *branches] for one in pair if one]
    for part in parts:
        if not isinstance(part, nodes.Parameter | nodes.Constant | nodes.Reference):
            yield from late_terms(part, scope)


def delayed(value: Value) -> Value:
    """Return a value that makes each condition on it one of the last."""
    native = value.native and value.native.within("(SELECT {})")
    return value.renamed(f"(SELECT {value.sql})")._replace(native=native)


def _can_wait(term: nodes.Term, scope: Scope) -> bool:
    facts = scope.unit.facts
    columns = facts.find(term, Role.COLUMN, scope.level)
    if not columns or not facts.is_compiled(term) or facts.has(term, IMMOVABLE):
        return False
    value = facts.value(term)
    is_column = value.sql == facts.value(columns[0]).sql  # as after a cast that changes nothing
    is_search = value.type == BOOL and value.call is not None  # an index of terms may serve it
    if is_column or is_search:
        return False
    return not all(_may_be_indexed(origin, scope) for one in columns for origin in facts.mark(one).origins)


def _may_be_indexed(column: Origin, scope: Scope) -> bool:
    table = column.source.relation
    if table and not table.query:
        return column.place is not None and list(table.columns)[column.place] in table.computed_in_indexes
    relations = scope.unit.relations
    assert relations is not None, "only a statement has views and subqueries"
    return any(one.computed_in_indexes for named in scope.unit.tables for one in relations_below(named, relations))
