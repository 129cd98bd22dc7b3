"""Compiles RETURNING.

SQLite's own knows only the changed table, and its subqueries see the rows that were changed so far. Where that is not
enough, the write returns its rows as they are, and a second query computes the result from them (`steps.py`).
"""

import sqlite3
from typing import NamedTuple

from quorate.sql.typed import nodes
from quorate.sql.typed.namespaces import Source
from quorate.sql.typed.operands import Value
from quorate.sql.typed.queries import compile_items
from quorate.sql.typed.relations import Effects
from quorate.sql.typed.row_notes import NOTE_MATCH, RESULT_NUMBERS, RESULT_VALUE
from quorate.sql.typed.scopes import Scope
from quorate.sql.typed.syntax import unsupported
from quorate.sqlcore import quoted


class Returning(NamedTuple):
    """The result of a write."""

    columns: list[Value]
    # The end of the write.
    clause: str = ""
    # The second query; and the call that the write has to make for each match in FROM or USING, if that query needs it.
    query: str = ""
    note_match: str = ""


def compile_returning(change: nodes.Change, scope: Scope, effects: Effects) -> Returning:
    """Compile the clause. The scope has the changed table, and then the sources of FROM or USING."""
    if not change.returning:
        return Returning([])
    target = scope.sources[0]
    table = target.relation
    assert table is not None, "a write has a table"
    # Here SQLite knows the table only by its own name.
    changed = Source.of(table, target.name, table.name)
    seen_count = len(scope.unit.tables)
    columns = _of_changed_table(change, Scope(scope.unit, scope.outer, [changed]))
    if columns is None or effects.stale_in_returning:
        return _by_second_query(change, scope, changed, effects, needs_matches=columns is None)
    if table in scope.unit.tables[seen_count:]:
        raise unsupported("a subquery in RETURNING that reads the changed table", "run it as a statement of its own")
    return Returning(columns, " RETURNING " + ", ".join(f"{one.sql} AS {quoted(one.name)}" for one in columns))


def _of_changed_table(change: nodes.Change, scope: Scope) -> list[Value] | None:
    """Return the columns, or None if they need the sources of FROM or USING."""
    if change.origin and any(term == nodes.Star() for term, _ in change.returning):
        return None
    try:
        return compile_items(change.returning, scope)
    except sqlite3.Error as error:
        if change.origin and getattr(error, "sqlstate", "") in ("42P01", "42703"):
            return None
        raise


def _by_second_query(
    change: nodes.Change, scope: Scope, changed: Source, effects: Effects, *, needs_matches: bool
) -> Returning:
    """Each row of that query has what the write returns, and then what it has noted of the match."""
    passed: list[str] = []

    def passed_on(column: Value) -> Value:
        passed.append(column.sql)
        return column.renamed(f"{RESULT_VALUE}(quorate_result.key, {len(passed) - 1})")

    if needs_matches:
        if not effects.rowid:
            raise unsupported("RETURNING of another table's columns in this statement", "return them with a subquery")
        passed.append(effects.rowid)
    # The driver learns from the write which tables have to be current.
    passed += [f"EXISTS (SELECT 1 FROM {quoted(name)})" for name in effects.read_by_returning]
    second = Scope(scope.unit, scope.outer, [changed.with_values(passed_on)])
    clause = " RETURNING " + ", ".join(passed)
    note_match = ""
    if needs_matches:
        returned_count = len(passed)
        second.namespaces += [one.with_values(passed_on) for one in scope.namespaces[1:]]
        rowid = f"{quoted(scope.sources[0].qualifier)}.{effects.rowid}"
        note_match = f"{NOTE_MATCH}({', '.join([rowid, *passed[returned_count:]])})"
    columns = compile_items(change.returning, second)
    query = f"SELECT {', '.join(one.sql for one in columns)} FROM json_each({RESULT_NUMBERS}()) AS quorate_result"
    return Returning(columns, clause, query, note_match)
