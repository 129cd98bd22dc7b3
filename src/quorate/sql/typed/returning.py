"""Compiles RETURNING.

SQLite's own knows only the changed table, and its subqueries see the rows that were changed so far. Where that is not
enough, the write returns its rows as they are, and a second query computes the result from them (`steps.py`).
"""

import sqlite3
from collections.abc import Sequence
from typing import NamedTuple

from quorate.sql.typed.facts import Role
from quorate.sql.typed.namespaces import Source
from quorate.sql.typed.operands import Value, column_value
from quorate.sql.typed.queries import compile_items
from quorate.sql.typed.row_notes import NOTE_MATCH, NOTE_ROW, NOTED_NUMBERS, NOTED_VALUE, RESULT
from quorate.sql.typed.scopes import Scope
from quorate.sqlbase.core import quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.relations import Effects, Relation, TypedColumn
from quorate.sqlbase.syntax.tree_search import named_tables, walk


class Returning(NamedTuple):
    """The result of a write."""

    columns: list[Value]
    # The end of the write.
    clause: str = ""
    # The second query; and the call that the write has to make for each match in FROM or USING, if that query needs it.
    query: str = ""
    note_match: str = ""
    # Queries that the write has to run first. They note the rows of items of WITH, and return a count.
    note_common: Sequence[str] = ()


def reads_changed_table() -> Exception:
    """Return the error for a write whose RETURNING cannot be shown the earlier rows."""
    return unsupported("a subquery in RETURNING that reads the changed table", "run it as a statement of its own")


def compile_returning(change: nodes.Change, scope: Scope, effects: Effects, common: str) -> Returning:
    """Compile the clause. The scope has the changed table and then the other sources; `common` is the compiled WITH."""
    if not change.returning:
        return Returning([])
    target = scope.sources[0]
    table = target.relation
    assert table is not None, "a write has a table"
    # Here SQLite knows the table only by its own name.
    changed = Source(target.name, [_changed_value(one, table) for one in table.columns.values()], table, table.name)
    seen_count = len(scope.unit.tables)
    alone = Scope(scope.unit, scope.outer, [changed])
    columns = _of_changed_table(change, alone)
    if change.origin and _overlooks_source(change, alone, scope):
        columns = None
    if columns is None or effects.stale_in_returning:
        second = _by_second_query(change, scope, changed, effects, needs_matches=columns is None)
        if _is_locking(change.common) or scope.unit.facts.has(change.common, Role.VOLATILE | Role.FOREIGN):
            return _with_noted_common(second, change, scope)
        return second._replace(query=common + second.query)
    if table in scope.unit.tables[seen_count:]:
        raise reads_changed_table()
    return Returning(columns, " RETURNING " + ", ".join(f"{one.sql} AS {quoted(one.name)}" for one in columns))


def _changed_value(column: TypedColumn, table: Relation) -> Value:
    value = column_value(column, table.name)
    if column.type.name in ("float4", "float8"):
        # SQLite stores 1.0 as 1, and in RETURNING it does not always convert that back.
        return value.renamed(f"iif(typeof({value.sql}) IN ('integer', 'real'), CAST({value.sql} AS REAL), {value.sql})")
    return value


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


def _overlooks_source(change: nodes.Change, alone: Scope, whole: Scope) -> bool:
    """Return whether the name of a column of FROM or USING was taken for a variable, the rowid or another case."""
    facts = whole.unit.facts
    for node in facts.find(change.returning, Role.COLUMN):
        is_bare = isinstance(node, nodes.Reference) and not node.table and facts.mark(node).level <= whole.level
        if is_bare and whole.exact_columns(node.column) and not alone.exact_columns(node.column):
            return whole.unit.heeds_case
    return False


def _is_locking(tree: object) -> bool:
    return any(isinstance(one, nodes.Query) and one.locking for one in walk(tree))


def _with_noted_common(second: Returning, change: nodes.Change, scope: Scope) -> Returning:
    """Pass the items of WITH on to the second query. Computed again, they could have other rows."""
    assert scope.outer is not None, "it has the items"
    named = named_tables(change.returning)
    items = []
    notes = []
    for name, (alias, columns) in scope.outer.common.items():
        if name in named:
            places = range(len(columns))
            note = f"{NOTE_ROW}('{alias}', number, {', '.join(f'_{at}' for at in places)})"
            notes.append(f"SELECT count({note}) FROM (SELECT row_number() OVER () - 1 AS number, * FROM {alias})")
            values = ", ".join(f"{NOTED_VALUE}('{alias}', key, {at}) AS _{at}" for at in places)
            items.append(f"{alias} AS MATERIALIZED (SELECT {values} FROM json_each({NOTED_NUMBERS}('{alias}')))")
    if not items:
        return second
    return second._replace(query=f"WITH {', '.join(items)} {second.query}", note_common=notes)


def _by_second_query(
    change: nodes.Change, scope: Scope, changed: Source, effects: Effects, *, needs_matches: bool
) -> Returning:
    """Each row of that query has what the write returns, and then what it has noted of the match."""
    if _is_locking(change.returning):
        raise unsupported("FOR UPDATE in this RETURNING", "lock the rows in WITH")
    passed: list[str] = []

    def passed_on(column: Value) -> Value:
        passed.append(column.sql)
        return column.renamed(f"{NOTED_VALUE}('{RESULT}', {RESULT}.key, {len(passed) - 1})")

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
    query = f"SELECT {', '.join(one.sql for one in columns)} FROM json_each({NOTED_NUMBERS}('{RESULT}')) AS {RESULT}"
    return Returning(columns, clause, query, note_match)
