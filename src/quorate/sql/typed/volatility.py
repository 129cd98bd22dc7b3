"""Makes SQLite call the volatile functions in an expression as often as PostgreSQL does."""

import contextlib
import sqlite3
from collections.abc import Callable, Iterator
from functools import lru_cache

from quorate.sql.typed.facts import Role, volatility_of
from quorate.sql.typed.operands import Value
from quorate.sql.typed.overlaps import overlap_of
from quorate.sql.typed.scopes import UNLIMITED, Rows, Scope, Unit
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.syntax.relations import Relation, Relations
from quorate.sqlbase.syntax.tree_search import walk


def volatility_of_view(view: Relation, relations: Relations) -> Role:
    """Return the roles of the volatile functions in a view, and in the views that it names."""
    roles = Role.NONE
    for node in nodes_of_view(view, relations):
        if isinstance(node, nodes.FunctionCall):
            roles |= volatility_of(folded(node.name))
    return roles


def nodes_of_view(view: Relation, relations: Relations) -> Iterator[object]:
    """Yield the nodes in the source of a view, and in those of the views that it names."""
    for one in relations_below(view, relations):
        yield from nodes_of_source(one.query)


def relations_below(first: Relation, relations: Relations) -> list[Relation]:
    """Return a table or view, and all that it reads."""
    found = [first]
    seen = {folded(first.name)}
    for relation in found:
        for node in nodes_of_source(relation.query):
            match node:
                case nodes.FromItem(str(name)) if folded(name) not in seen:
                    seen.add(folded(name))
                    if inner := relations.relation(folded(name)):
                        found.append(inner)
    return found


@lru_cache(256)
def nodes_of_source(query: str) -> tuple[object, ...]:
    """Return the nodes in the source of one view."""
    # The compiled text of a view keeps working if only the release that defined it can parse its source.
    with contextlib.suppress(sqlite3.ProgrammingError, sqlite3.NotSupportedError):
        return tuple(walk(Parser(query).query())) if query else ()
    return ()


def may_be_copied(query: nodes.Query, unit: Unit) -> bool:
    """Return whether a joined query could meet UNION ALL. SQLite then repeats it in each part of that union."""
    others = _with_views(list(walk(unit.tree, lambda node: node is query)), unit)
    return any(map(is_union_all, others)) and not keeps_unions_apart(unit)


def is_union_all(node: object) -> bool:
    """Return whether a node is a compound query that SQLite can merge into a join."""
    return isinstance(node, nodes.Compound) and node.operator == "union all"


def keeps_unions_apart(unit: Unit) -> bool:
    """Return whether SQLite must not merge UNION ALL, because LIMIT may end a join with a source that has effects."""
    own = list(walk(unit.tree))
    if not any(isinstance(one, nodes.Query) and one.limit for one in own):
        return False
    sources = [one for one in own if isinstance(one, nodes.Join | nodes.CommonTable)]
    calls = (one for one in _with_views(list(walk(sources)), unit) if isinstance(one, nodes.FunctionCall))
    return any(Role.EFFECT in volatility_of(folded(one.name)) for one in calls)


def _with_views(some: list[object], unit: Unit) -> list[object]:
    """Return some nodes, and those of the views that they name."""
    found = list(some)
    common = {folded(one.name) for one in walk(unit.tree) if isinstance(one, nodes.CommonTable)}
    names = [folded(one.origin) for one in some if isinstance(one, nodes.FromItem) and isinstance(one.origin, str)]
    for name in names:
        if unit.relations and name not in common and (view := unit.relations.relation(name)):
            found += nodes_of_view(view, unit.relations)
    return found


def unsafe_operands(term: nodes.Term, scope: Scope) -> list[nodes.Term]:
    """Return the volatile operands of a compiled term that SQLite would not compute exactly once with it."""
    facts = scope.unit.facts
    operands: list[nodes.Term] = []
    match term:
        case nodes.FunctionCall(name, arguments) if folded(name) in ("greatest", "least"):
            operands = arguments
        case nodes.Quantified(right=nodes.Subquery(use="value")):
            return []
        case nodes.Quantified(_, left, nodes.Subquery(use="array")):  # it is never NULL, so the text has it once
            operands = nodes.fields_of(left)
        case nodes.Quantified(_, left, array):
            operands = [*nodes.fields_of(left), array]
        case nodes.Operation("in", [_, *items]):
            fields = [one for item in items for one in nodes.fields_of(item)]
            operands = [one for one in fields if facts.has_for_each_row(one, Role.RANDOM | Role.EFFECT, scope.level)]
        case nodes.Operation("&&", [nodes.FunctionCall() as first, nodes.FunctionCall() as second]):
            if overlap_of(term.operands):
                operands = first.arguments + second.arguments
    return [one for one in operands if facts.has(one, Role.VOLATILE)]


def with_operands_first(
    term: nodes.Term, operands: list[nodes.Term], scope: Scope, compile_rest: Callable[[], Value]
) -> Value:
    """Return a subquery that computes some operands of a term, and then the term from their results."""
    facts = scope.unit.facts
    alias = scope.unit.new_alias()
    values = [facts.value(one) for one in operands]
    scope.move_into_subquery(term)
    for place, (operand, value) in enumerate(zip(operands, values, strict=True)):
        facts.replaced[id(operand)] = value.renamed(f"{alias}._{place}")
    result = compile_rest()
    for operand in operands:
        del facts.replaced[id(operand)]
    # SQLite runs a subquery only once for the whole statement, unless it names a column from outside.
    inner = Rows(values).text([one.sql for one in values] + scope.row_columns()[:1])
    return result.renamed(f"(SELECT {result.sql} FROM ({inner}{UNLIMITED}) AS {alias})")


def short_circuit(word: str, texts: list[str]) -> str:
    """Return AND or OR that stops at the operand which decides it. Outside of a condition, SQLite computes all."""
    decisive, neutral = (0, 1) if word == "and" else (1, 0)
    result = texts[0]
    for text in texts[1:]:
        cases = f"WHEN {decisive} THEN {decisive} WHEN {neutral} THEN NOT NOT {text} ELSE NULL {word.upper()} {text}"
        result = f"(CASE NOT NOT {result} {cases} END)"
    return result


def in_turn(conditions: list[str]) -> str:
    """Return a filter that tests each condition only if those before it hold. The planner cannot take it apart."""
    refusals = "".join(f" WHEN {one} IS NOT TRUE THEN 0" for one in conditions)
    return f"(CASE{refusals} ELSE 1 END)"
