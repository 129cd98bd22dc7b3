"""Turns a statement with PostgreSQL's meaning into one for SQLite."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from quorate.sql.typed.changes import StepPlan, compile_change
from quorate.sql.typed.facts import Role
from quorate.sql.typed.fast.columns import wants_fast_forms
from quorate.sql.typed.namespaces import ROW_PLACE, Source
from quorate.sql.typed.operands import Value, assigned
from quorate.sql.typed.queries import compile_query
from quorate.sql.typed.scopes import MARK, Scope, StoredFunctions, Unit
from quorate.sql.typed.terms import compile_term
from quorate.sql.typed.whole_rows import refuse_rows
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.relations import Effects, Relation, Relations, TypedColumn
from quorate.sqlbase.values import TEXT, UNKNOWN, SqlType


class Compiled(NamedTuple):
    """A statement for SQLite."""

    text: str
    columns: list[TypedColumn]
    # The number of the parameter for each of its question marks.
    order: list[int]
    # See `Unit`.
    pinned: dict[tuple[int, Callable[[Any], Any]], Any]
    # See `Facts`.
    equalities: dict[tuple[int, int], bool]
    # What the compiler has learned about the tree.
    unit: Unit
    # See `CompiledChange`.
    skipped: tuple[str, ...] = ()
    source: "Compiled | None" = None
    steps: StepPlan | None = None
    # See `Statement`.
    has_effects: bool = False
    # See `fast/aggregates.py`.
    has_lists: bool = False


def compile_expression(
    text: str,
    relation: Relation,
    *,
    target: TypedColumn | None = None,
    row: str = "",
    relations: Relations | None = None,
    allows_subqueries: bool = False,
    functions: StoredFunctions | None = None,
) -> Value:
    """Compile an expression of a definition. With a target, its text is what that column stores."""
    term = (parser := Parser(text)).expression()
    parser.expect_end()
    unit = Unit(relations or relation, compile_term, compile_query, is_stored=True, allows_subqueries=allows_subqueries)
    unit.functions = functions
    value = Scope(unit, None, [Source.of(relation, relation.name, row)]).value(term)
    return value if target is None else Value(assigned(value, target), target.type)


def compile_statement(text: str, relations: Relations, rows: Mapping[str, Relation] | None = None) -> Compiled:
    """Compile a statement of a definition. The rows are NEW and OLD of a trigger."""
    found = compile_tree(Parser(text).statement(), relations, (), (), rows, is_stored=True)
    if found.skipped:
        raise unsupported("skipping the conflicts of an exclusion constraint in a trigger", "use WHERE NOT EXISTS")
    return found


def compile_tree(
    tree: nodes.Query | nodes.Change,
    relations: Relations,
    types: Sequence[SqlType | None],
    values: Sequence[Any],
    rows: Mapping[str, Relation] | None = None,
    effects: Effects | None = None,
    *,
    is_stored: bool = False,
    allows_lists: bool = False,
) -> Compiled:
    """Compile a statement for parameters of some types. See `Unit`."""
    if isinstance(tree, nodes.Change) and tree.insert:
        raise unsupported("INSERT inside WITH in this place")
    unit = Unit(relations, compile_term, compile_query, types, values, tree=tree, is_stored=is_stored)
    unit.allows_lists = allows_lists
    scope = Scope(unit, None, [Source.of(relation, name, name) for name, relation in (rows or {}).items()])
    for source in scope.sources:
        source.needs_name = True
    return compile_in(scope, tree, effects or Effects())


def compile_in(scope: Scope, tree: nodes.Query | nodes.Change, effects: Effects) -> Compiled:
    """Compile a statement in its outermost scope."""
    unit = scope.unit
    unit.has_fast_forms = wants_fast_forms(tree, unit)
    if isinstance(tree, nodes.Change):
        text, columns, skipped, query, steps = compile_change(tree, scope, effects)
    else:
        columns = (found := scope.rows(tree)).columns
        names = [one.name for one in columns]
        text = found.subquery(names) if unit.is_stored else found.text(names=names)
        skipped, query = (), ""
        steps = None
    refuse_rows(columns)
    if any(one.name == ROW_PLACE for one in columns) and _uses_row_place(unit):
        raise unsupported("ctid as a column of a result", "use the primary key")
    shown = [
        TypedColumn(
            one.name,
            TEXT if one.type == UNKNOWN else one.type,
            None,
            one.collation,
            "",
            is_varchar=one.is_varchar,
            announced=one.announced,
            table_column=one.table_column,
        )
        for one in columns
    ]
    return _unmarked(text, shown, unit)._replace(
        skipped=skipped, source=_unmarked(query, [], unit) if query else None, steps=steps
    )


def _uses_row_place(unit: Unit) -> bool:
    references = (one for one in unit.facts.find(unit.tree, Role.COLUMN) if getattr(one, "column", "") == ROW_PLACE)
    return any(origin.place is None for one in references for origin in unit.facts.mark(one).origins)


def _unmarked(text: str, columns: list[TypedColumn], unit: Unit) -> Compiled:
    pieces = text.split(MARK)
    return Compiled(
        "?".join(pieces[::2]),
        columns,
        list(map(int, pieces[1::2])),
        unit.pinned,
        unit.facts.equalities,
        unit,
        has_effects=_has_effects(unit),
        has_lists=unit.has_lists,
    )


def _has_effects(unit: Unit) -> bool:
    """See `Statement`. An INSERT that reads nothing has the same effects on every version."""
    tree = unit.tree
    if isinstance(tree, nodes.Change) and tree.verb == "insert" and not tree.conflicts and len(unit.tables) == 1:
        return False
    return Role.EFFECT in unit.facts.roles
