"""Refuses the calls in a write whose functions would see other rows than in PostgreSQL.

There, a volatile function sees all that its statement has done so far, and a stable one sees none of that. Here, the
new values of all rows are computed before the first change, and RETURNING and ON CONFLICT between the changes.
"""

from collections.abc import Iterable
from typing import NamedTuple

from quorate.sql.typed.calls import role_of
from quorate.sql.typed.effects import read_tables, written_tables
from quorate.sql.typed.facts import Role
from quorate.sql.typed.routines import program
from quorate.sql.typed.routines.fragments import Fragment, expression
from quorate.sql.typed.routines.grammar import program_of
from quorate.sql.typed.routines.reach import Reach, parts_of, reach_of
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.scopes import Scope
from quorate.sql.typed.terms import names_one_row
from quorate.sql.typed.volatility import volatility_of_view
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.routine_model import FunctionDefinition, TriggerDefinition
from quorate.sqlbase.syntax.tree_search import walk


class _TableUses(NamedTuple):
    """The tables of some functions, with those of the triggers and actions that follow from their writes."""

    touched: set[str]
    written: set[str]


def _uses_of(names: Iterable[str], catalog: Catalog) -> _TableUses:
    return _uses_in(_bodies(names, catalog), catalog)


def _bodies(names: Iterable[str], catalog: Catalog) -> list[program.Block]:
    functions = catalog.routines.functions
    return [program_of(functions[name]) for name in names if name in functions]  # a trigger may call a built-in one


def _uses_in(blocks: list[program.Block], catalog: Catalog) -> _TableUses:
    routines = catalog.routines
    read: set[str] = set()
    written: set[str] = set()
    fired: set[str] = set()
    found = list(blocks)
    for block in found:
        reach = reach_of(block, routines)
        if reach.has_unknown_tables:
            return _TableUses(set(catalog.by_name), set(catalog.by_name))
        read |= read_tables(reach.tables, [], catalog)
        for change in reach.changes:
            for table, verb in written_tables(change, catalog):
                written.add(table)
                names = {one.function for one in routines.fired_by(table, verb)}
                found.extend(_bodies(names - fired, catalog))
                fired |= names
    return _TableUses(read | written, written)


def _before_triggers(change: nodes.Change, catalog: Catalog) -> list[TriggerDefinition]:
    target = folded(str(change.target.origin))
    verbs = {verb for table, verb in written_tables(change, catalog) if table == target}
    return [one for verb in verbs for one in catalog.routines.fired_by(target, verb) if one.timing == "before"]


def _has_one_row(change: nodes.Change, scope: Scope) -> bool:
    match change.rows:
        case nodes.Query(nodes.ValueRows([_])):
            return True
        case nodes.Query(nodes.Select(items, None)):
            return not has_set(items)
    return change.where is not None and names_one_row(change.where, scope)


def has_set(tree: object) -> bool:
    """Return whether some terms call a function that returns a set, outside of their subqueries."""
    found = walk(tree, lambda node: isinstance(node, nodes.Query))
    return any(isinstance(one, nodes.FunctionCall) and role_of(folded(one.name)) == "set" for one in found)


def check_visibility(
    change: nodes.Change, call: nodes.FunctionCall, function: FunctionDefinition, scope: Scope, catalog: Catalog
) -> None:
    """Raise an error if it matters when a call runs."""
    own = _uses_of([folded(function.name)], catalog)
    triggers = _before_triggers(change, catalog)
    if any(one is call for one in walk([change.returning, change.conflicts])):
        changed = {table for table, _ in written_tables(change, catalog)}
        advice = "call it in a statement of its own"
        if function.volatility == "volatile":  # it follows the triggers of its row in both systems
            triggers = []
    elif function.volatility != "volatile":
        return
    elif _has_one_row(change, scope):
        changed = set()
        advice = "call it in a statement of its own"
        triggers = [one for one in triggers if not one.is_for_rows]
    else:
        changed = {folded(str(change.target.origin))}
        advice = "declare it STABLE, or write one row at a time"
    fired = _uses_of((one.function for one in triggers), catalog)
    if shared := own.touched & (changed | fired.written) or own.written & fired.touched:
        raise unsupported(f'a call of {function.name}(), which uses "{min(shared)}" while this write does too,', advice)


def check_stable_triggers(change: nodes.Change, triggers: list[TriggerDefinition], catalog: Catalog) -> None:
    """Raise an error if a trigger or its condition has a stable function that would see a part of the write."""
    functions = catalog.routines.functions
    names = {one.function for one in triggers}
    called = names.union(*(expression(one.condition).calls for one in triggers if one.condition))
    for name in sorted(called & functions.keys()):
        if functions[name].volatility != "volatile":
            changed = {table for table, _ in written_tables(change, catalog)}
            changed |= _uses_of(names - {name}, catalog).written
            if shared := _uses_of([name], catalog).touched & changed:
                what = f'a trigger with the stable function {name}(), which reads "{min(shared)}" while that changes,'
                raise unsupported(what, "declare it VOLATILE")


def volatility_with_views(reach: Reach, catalog: Catalog) -> Role:
    """Return the roles of the volatile functions in some code, and in the views that it reads."""
    roles = reach.volatility
    for relation in filter(None, map(catalog.relation, reach.tables)):
        roles |= volatility_of_view(relation, catalog)
    return roles


def check_loop(query: Fragment, body: list[program.Instruction], catalog: Catalog) -> None:
    """Raise an error if it matters that all rows of FOR are computed before its first pass, and not in batches."""
    if isinstance(query.tree, nodes.Change):
        return
    routines = catalog.routines
    stored = query.calls & routines.functions.keys()
    own = _uses_of((name for name in stored if routines.functions[name].volatility == "volatile"), catalog)
    has_effects = own.written or Role.EFFECT in volatility_with_views(reach_of(query, routines), catalog)
    if has_effects and any(isinstance(one, program.Jump) and one.kind != "continue" for one in parts_of(body)):
        raise unsupported("EXIT or RETURN in a loop whose query has effects", "call that function in the loop")
    if own.touched:
        passes = _uses_in([program.Block([], body)], catalog)
        if shared := own.touched & passes.written or own.written & passes.touched:
            what = f'a function in the query of FOR that uses "{min(shared)}" while the loop does too,'
            raise unsupported(what, "declare it STABLE, or call it in the loop")
