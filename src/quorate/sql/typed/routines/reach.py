"""Finds out what a routine may do, with the functions that it calls."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from quorate.sql.typed.facts import Role, volatility_of
from quorate.sql.typed.routines import program
from quorate.sql.typed.routines.fragments import Fragment
from quorate.sql.typed.routines.grammar import program_of
from quorate.sql.typed.routines.model import StoredRoutines
from quorate.sql.typed.tree_search import children_of


@dataclass(slots=True)
class Reach:
    """It may say too much, because it looks at all branches and takes each name after FROM for a table."""

    tables: set[str] = field(default_factory=set)
    calls: set[str] = field(default_factory=set)
    volatility: Role = Role.NONE
    # Whether it writes or locks, so that it cannot run inside a statement of SQLite.
    writes: bool = False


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
    while waiting:
        for part in parts_of(waiting.pop()):
            if isinstance(part, program.Utility | program.DynamicSql):
                reach.writes = True
            elif isinstance(part, Fragment):
                reach.writes |= part.needs_locks
                reach.tables |= part.tables
                waiting += [
                    program_of(routines.functions[name]) for name in (part.calls - calls) & routines.functions.keys()
                ]
                calls |= part.calls
    for name in calls:
        reach.volatility |= volatility_of(name)
    # The queries after a lock need snapshots of their own.
    if reach.tables and any("advisory" in name for name in calls):
        reach.writes = True
    return reach
