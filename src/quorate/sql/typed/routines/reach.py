"""Finds out what a routine may do, with the functions that it calls."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from quorate.sql.typed.facts import Role, volatility_of
from quorate.sql.typed.routines import program
from quorate.sql.typed.routines.fragments import Fragment, expression
from quorate.sql.typed.routines.grammar import program_of
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.routine_model import StoredRoutines
from quorate.sqlbase.syntax.tree_search import children_of, walk


@dataclass(slots=True)
class Reach:
    """It may say too much, because it looks at all branches and takes each name after FROM for a table."""

    tables: set[str] = field(default_factory=set)
    calls: set[str] = field(default_factory=set)
    volatility: Role = Role.NONE
    # Whether it writes or locks, so that it cannot run inside a statement of SQLite.
    writes: bool = False
    changes: list[nodes.Change] = field(default_factory=list)
    # Whether it has EXECUTE, or a statement such as TRUNCATE.
    has_unknown_tables: bool = False
    has_raise: bool = False


def parts_of(tree: object) -> Iterator[object]:
    """Yield the instructions and fragments in a part of a routine."""
    yield tree
    for child in children_of(tree):
        yield from parts_of(child)


def reach_of(code: program.Block | Fragment, routines: StoredRoutines) -> Reach:
    """Return what some code may do."""
    if code not in routines.reaches:
        routines.reaches[code] = _find_reach(code, routines)
    reach: Reach = routines.reaches[code]
    return reach


def _find_reach(code: program.Block | Fragment, routines: StoredRoutines) -> Reach:
    reach = Reach()
    calls = reach.calls
    waiting = [code]
    has_handler = False
    while waiting:
        for part in parts_of(waiting.pop()):
            if isinstance(part, program.Utility | program.DynamicSql):
                reach.writes = True
                reach.has_unknown_tables = True
            elif isinstance(part, program.Raise):
                reach.has_raise = True
            elif isinstance(part, program.Handler):
                has_handler = True
            elif isinstance(part, Fragment):
                reach.changes += [one for one in walk(part.tree) if isinstance(one, nodes.Change)]
                reach.writes |= part.needs_locks
                reach.tables |= part.tables
                for name in (part.calls - calls) & routines.functions.keys():
                    function = routines.functions[name]
                    waiting.append(program_of(function))
                    waiting += [expression(one.default) for one in function.arguments if one.default]
                calls |= part.calls
    for name in calls:
        reach.volatility |= volatility_of(name)
    # Only a savepoint takes these effects back.
    if has_handler and any(name in ("set_config", "set_limit") or "advisory_xact" in name for name in calls):
        reach.writes = True
    # The queries after a lock need snapshots of their own.
    if reach.tables and any("advisory" in name for name in calls):
        reach.writes = True
    return reach
