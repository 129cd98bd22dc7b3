"""Compiles a statement that has variables, calls stored functions, or fires triggers."""

from collections.abc import Sequence
from contextlib import nullcontext
from itertools import count
from typing import Any, NamedTuple

from quorate.sql.typed.compiler import Compiled, compile_in
from quorate.sql.typed.effects import effects_of
from quorate.sql.typed.local_times import with_literals_in
from quorate.sql.typed.queries import compile_query
from quorate.sql.typed.routines.bindings import Bindings, WholeRows, add_variables, late_mark, refuse_ambiguous
from quorate.sql.typed.routines.common_inserts import plan_with_insert
from quorate.sql.typed.routines.function_calls import EarlyCall, FunctionCalls
from quorate.sql.typed.routines.write_plans import WritePlan, plan_write, triggers_of
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.scopes import Scope, Unit
from quorate.sql.typed.terms import compile_term
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.relations import Relations
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import SqlType


class RoutinePlan(NamedTuple):
    """What `runtime.py` has to do around a statement, or in its place."""

    # See `FunctionCalls`.
    early_calls: list[EarlyCall]
    late_places: list[int]
    write: WritePlan | None
    # Whether it needs the current version: for a table, or because the application calls a function.
    reads_content: bool

    @property
    def has_several_steps(self) -> bool:
        """Whether it is more than one statement for the driver."""
        return bool(self.early_calls or self.late_places or self.write)


def needs_routines(tree: nodes.Query | nodes.Change, catalog: Catalog) -> bool:
    """Return whether a statement of the application calls stored functions or writes its rows one by one."""
    if isinstance(tree, nodes.Change) and tree.insert:
        return True
    if not catalog.routines:
        return False
    if isinstance(tree, nodes.Change) and triggers_of(tree, catalog):
        return True
    calls = (one for one in walk(tree) if isinstance(one, nodes.FunctionCall))
    return any(folded(one.name) in catalog.routines.functions for one in calls)


def compile_with_routines(
    tree: nodes.Query | nodes.Change,
    relations: Relations,
    catalog: Catalog,
    types: Sequence[SqlType | None],
    values: Sequence[Any],
    bindings: Bindings | None,
    *,
    allows_lists: bool = False,
) -> tuple[Compiled, RoutinePlan]:
    """Like `compile_tree`. Only a statement inside a routine has bindings, and then it has no other parameters."""
    variables = bindings or Bindings()
    tree = WholeRows(variables).expanded(tree)
    scope = Scope(Unit(relations, compile_term, compile_query, types, values, tree=tree))
    marks = map(late_mark, count(len(types)))
    add_variables(variables, scope, marks)
    calls = FunctionCalls(tree, catalog, marks)
    scope.unit.functions = calls
    scope.unit.allows_lists = allows_lists and isinstance(tree, nodes.Query)
    effects = effects_of(tree, catalog)
    with nullcontext() if variables.zone is None else with_literals_in(variables.zone):
        compiled = compile_in(scope, tree, effects)
    write = None
    if isinstance(tree, nodes.Change) and tree.insert:
        write = plan_with_insert(tree, scope, catalog, marks)
    elif isinstance(tree, nodes.Change) and triggers_of(tree, catalog):
        if effects.triggers:
            what = f'this write, which fires trigger functions and also "{effects.triggers[0].name}",'
            raise unsupported(what, "give that trigger a function too")
        write = plan_write(tree, scope, catalog, marks)
    if bindings is not None:
        refuse_ambiguous(bindings, tree, scope)
    if compiled.skipped:
        raise unsupported("skipping the conflicts of an exclusion constraint with functions or triggers", "name a key")
    if calls.is_used and isinstance(tree, nodes.Query):  # SQLite must not call them while the application fetches rows
        compiled = compiled._replace(has_effects=True)
    reads_content = bindings is None or bool(scope.unit.tables)
    return compiled, RoutinePlan(calls.early_calls(scope), calls.late_places(scope), write, reads_content)
