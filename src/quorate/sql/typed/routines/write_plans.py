"""Compiles the pieces of a write that fires triggers. See `triggered_writes.py`.

Rows have the form in which their table stores them. The pieces take them as parameters, after those of the statement.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import tee
from typing import NamedTuple

from quorate.sql.typed import changes
from quorate.sql.typed.effects import read_tables, written_tables
from quorate.sql.typed.facts import Role
from quorate.sql.typed.namespaces import Source
from quorate.sql.typed.operands import Value, assigned
from quorate.sql.typed.queries import compile_common, compile_items
from quorate.sql.typed.returning import reads_changed_table
from quorate.sql.typed.routines.grammar import program_of
from quorate.sql.typed.routines.reach import reach_of
from quorate.sql.typed.routines.row_checks import RowCheck, unseen_checks
from quorate.sql.typed.routines.variables import value_of
from quorate.sql.typed.routines.visibility import check_stable_triggers
from quorate.sql.typed.row_notes import NOTE_MATCH
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.identities import rowid_column
from quorate.sql.typed.scopes import UNLIMITED, Scope
from quorate.sql.typed.sources import stored_table
from quorate.sql.typed.terms import at_most_one, compile_filter
from quorate.sqlbase.core import folded, quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import literal, unsupported
from quorate.sqlbase.syntax.relations import Relation, TypedColumn
from quorate.sqlbase.syntax.routine_model import TriggerDefinition
from quorate.sqlbase.syntax.tree_search import named_tables
from quorate.sqlbase.values import sql_error

ROWID = "_rowid_"
NEXT_ID = "next id"
"""What a new row has in place of an id that is to be generated. A NULL was given by the statement."""


class WritePlan(NamedTuple):
    """The pieces."""

    table: Relation
    verb: str
    # For INSERT it gives the new rows. Otherwise it locks the rows, and gives for each its rowid, its columns, the
    # values of SET, and the columns of FROM or USING that `returning` takes after the row.
    source: str
    # The folded columns after SET.
    assigned: tuple[str, ...] = ()
    returning: str = ""
    alias: str = ""
    # ON CONFLICT for one row. In place of an update, it locks the row that it finds, and passes that to NOTE_MATCH.
    conflict: str = ""
    # For DO UPDATE: it takes the proposed row and that rowid, and gives what the source of an update would give.
    conflict_source: str = ""
    # Whether the source reads any table, and whether it has effects.
    reads_tables: bool = True
    has_effects: bool = False
    # Whether RETURNING or ON CONFLICT may read one.
    reads_late: bool = False
    checks: Sequence[RowCheck] = ()
    # The number of columns of the source.
    width: int = 0
    # The INSERT in its WITH. A row of the source then has whether it belongs to that, its columns, and the own ones.
    insert: "WritePlan | None" = None


def triggers_of(change: nodes.Change, catalog: Catalog) -> list[TriggerDefinition]:
    """Return the triggers that a write or its referential actions may fire."""
    routines = catalog.routines
    if not routines.triggers or change.target.schema not in ("", "main", "temp"):
        return []
    if change.resolution and routines.on_table(str(change.target.origin)):
        raise unsupported(f"{change.resolution.upper()} on a table whose triggers call functions", "use ON CONFLICT")
    return [one for table, event in written_tables(change, catalog) for one in routines.fired_by(table, event)]


def plan_write(change: nodes.Change, outer: Scope, catalog: Catalog, marks: Iterator[str]) -> WritePlan:
    """Compile a write, which the compiler has already accepted as a whole."""
    _check_late_reads(change, catalog)
    check_stable_triggers(change, triggers_of(change, catalog), catalog)
    table, name = stored_table(change.target, outer)
    seen_count = len(outer.unit.tables)
    prefix, outer = compile_common(change.common, outer)
    alias = change.target.alias or table.name
    scope = outer.inner(Source.of(table, alias, alias))
    origin, conditions = changes.from_and_where(change, scope)
    marks, conflict_marks = tee(marks)
    early_count = len(scope.unit.tables)
    returning, carried = _returning(change, table, scope, marks)
    reads_late = len(scope.unit.tables) > early_count
    checks = [one for one in unseen_checks(change, catalog) if one.table == table.name]
    plan = WritePlan(table, change.verb, "", returning=returning, alias=alias, checks=checks)
    target = f"{name} AS {quoted(alias)}"
    if change.verb == "insert":
        plan = plan._replace(
            source=prefix + _whole_new_rows(change, _with_open_ids(table, catalog), outer), width=len(table.columns)
        )
        plan = plan._replace(reads_tables=len(outer.unit.tables) > seen_count)
        if change.conflicts:
            early_count = len(scope.unit.tables)
            plan = _with_conflict(plan, change.conflicts[0], scope, conflict_marks)
            reads_late |= len(scope.unit.tables) > early_count
    else:
        values = _new_values(change.assignments, table, scope)
        tables = f"{origin}, {target}" if origin else f" FROM {target}"
        # To wait for the inserter of a child with the weaker lock would be a deadlock if that updates the row.
        referenced = {folded(name) for _, key in catalog.referrers(table.name) for name in key.parent_columns}
        strength = "UPDATE" if change.verb == "delete" or referenced & values.keys() else "NO KEY UPDATE"
        query = f"{_selected(alias, [*values.values(), *carried])}{tables} WHERE {' AND '.join(conditions) or 1}"
        plan = plan._replace(source=f"{prefix}{query} FOR {strength} OF {quoted(alias)}", assigned=tuple(values))
        plan = plan._replace(width=1 + len(table.columns) + len(values) + len(carried))
    return plan._replace(has_effects=Role.EFFECT in scope.unit.facts.roles, reads_late=reads_late)


def _check_late_reads(change: nodes.Change, catalog: Catalog) -> None:
    """RETURNING and ON CONFLICT must see the state before the statement, but are computed with each row."""
    if change.resolution or len(change.conflicts) > 1:
        raise unsupported("this clause of SQLite in a write that fires triggers with functions")
    names = named_tables([change.returning, change.conflicts])
    if names & {folded(one.name) for one in change.common}:
        raise unsupported("an item of WITH in RETURNING or ON CONFLICT of a write that fires triggers")
    if not (read := read_tables(names, [], catalog)):
        return
    table = str(change.target.origin)
    routines = catalog.routines
    functions = [routines.functions.get(one.function) for one in routines.on_table(table) if one.timing == "before"]
    if folded(table) in read or any(one and reach_of(program_of(one), routines).writes for one in functions):
        raise reads_changed_table()


def _selected(alias: str, values: Sequence[str]) -> str:
    return "SELECT " + ", ".join([f"{quoted(alias)}.{ROWID}", f"{quoted(alias)}.*", *values])


def _row_source(name: str, table: Relation, marks: Iterator[str]) -> Source:
    return Source(name, [value_of(one, next(marks)) for one in table.columns.values()], qualifier=name)


def _returning(change: nodes.Change, table: Relation, scope: Scope, marks: Iterator[str]) -> tuple[str, list[str]]:
    carried: list[str] = []

    def carry(column: Value) -> Value:
        carried.append(column.sql)
        return column.renamed(next(marks))

    if not change.returning:
        return "", carried
    second = Scope(scope.unit, scope.outer, [_row_source(scope.sources[0].name, table, marks)])
    second.namespaces += [one.with_values(carry) for one in scope.namespaces[1:]]
    return "SELECT " + ", ".join(one.sql for one in compile_items(change.returning, second)), carried


def _with_open_ids(table: Relation, catalog: Catalog) -> Relation:
    """Return a table whose ids have the default NEXT_ID. They take NULL if a trigger may still replace that."""
    definition = catalog.describe(table.name)
    columns = dict(table.columns)
    if definition and (key := rowid_column(definition)):
        columns[folded(key.name)] = columns[folded(key.name)]._replace(default=literal(NEXT_ID))
    if any(one.timing == "before" and one.is_for_rows for one in catalog.routines.fired_by(table.name, "insert")):
        columns = {name: one._replace(identity="") for name, one in columns.items()}
    return table._replace(columns=columns)


def _whole_new_rows(change: nodes.Change, table: Relation, scope: Scope) -> str:
    filled, rows = changes.new_rows(change, table, scope)
    names = {one.name: f"_{place}" for place, one in enumerate(filled)}
    values = ", ".join(names.get(one.name, one.default) for one in table.columns.values())
    given = f"WITH quorate_given ({', '.join(names.values())}) AS ({rows}) SELECT * FROM quorate_given{UNLIMITED}"
    return f"SELECT {values} FROM ({given})"


def _new_values(assignments: nodes.Assignments, table: Relation, scope: Scope) -> dict[str, str]:
    values = {}
    for names, term in changes.in_table_order(assignments, table, scope):
        columns = [_column(table, name) for name in names]
        if len(names) > 1 and isinstance(term, nodes.Subquery):
            rows = at_most_one(scope.rows(term.query)).plain()
            if scope.unit.facts.has(term, Role.VOLATILE):
                raise unsupported("a volatile subquery for several columns in a write that fires triggers")
            for column, value in zip(columns, rows.columns, strict=True):
                values[folded(column.name)] = f"({rows.text([assigned(value, column)])})"
        else:
            for column, field in zip(columns, nodes.fields_of(term), strict=True):
                is_default = field == nodes.Operation("default", [])
                values[folded(column.name)] = column.default if is_default else assigned(scope.value(field), column)
    return values


def _column(table: Relation, name: str) -> TypedColumn:
    if folded(name) not in table.columns:
        raise sql_error("42703", f'column "{name}" of relation "{table.name}" does not exist')
    return table.columns[folded(name)]


def _with_conflict(plan: WritePlan, conflict: nodes.OnConflict, scope: Scope, marks: Iterator[str]) -> WritePlan:
    table = plan.table
    if not conflict.assignments:
        return plan._replace(conflict=changes.conflict_clause(conflict, table, scope, ""))
    note = nodes.FunctionCall(NOTE_MATCH, [nodes.Reference(plan.alias, ROWID)])
    unused: nodes.Assignments = [
        ([name], nodes.Operation("default", [])) for names, _ in conflict.assignments for name in names
    ]
    probe = replace(conflict, assignments=unused, where=nodes.Operation("not", [note]))
    proposed = _row_source("excluded", table, marks)
    proposed.needs_name = True
    inner = scope.inner(proposed)
    values = _new_values(conflict.assignments, table, inner)
    condition = compile_filter(conflict.where, inner) if conflict.where else "1"
    rest = f"FROM {quoted(table.name)} AS {quoted(plan.alias)} WHERE {ROWID} = {next(marks)} AND {condition}"
    return plan._replace(
        conflict=changes.conflict_clause(probe, table, scope, ""),
        conflict_source=f"{_selected(plan.alias, list(values.values()))} {rest}",
        assigned=tuple(values),
    )
