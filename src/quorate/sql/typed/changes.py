"""Compiles INSERT, UPDATE and DELETE."""

import sqlite3
from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.sql.typed import nodes
from quorate.sql.typed.operands import Value, assigned
from quorate.sql.typed.queries import compile_common, compile_items
from quorate.sql.typed.relations import Relation, TypedColumn
from quorate.sql.typed.scopes import MARK, Scope, Source
from quorate.sql.typed.sources import compile_origin, stored_table
from quorate.sql.typed.spelled_json import unless_unchanged
from quorate.sql.typed.syntax import unsupported
from quorate.sql.typed.terms import at_most_one, compile_filter
from quorate.sqlcore import ROWID_NAMES, folded, quoted
from quorate.sqlvalues import DYNAMIC, sql_error

_DEFAULT: Final = nodes.Operation("default", [])


class CompiledChange(NamedTuple):
    """A statement, and the columns that it returns."""

    text: str
    columns: list[Value]
    # The exclusion constraints whose violations it has to skip, which SQLite cannot do. If there are any, the text
    # inserts one row. This query gives the rows, and their values count as parameters after those of the statement.
    skipped: tuple[str, ...]
    source: str


def compile_change(change: nodes.Change, outer: Scope) -> CompiledChange:
    """Compile a statement."""
    prefix, outer = compile_common(change.common, outer)
    table, name = stored_table(change.target, outer)
    alias = change.target.alias or table.name
    target = name + f" AS {quoted(alias)}" * bool(change.target.alias)
    scope, verb = outer.inner(Source.of(table, alias, alias)), f"{change.verb} {change.resolution}".upper().strip()
    skipped, source = _skipped_exclusions(change, table), ""
    if change.verb == "insert":
        filled, rows = _new_rows(change, table, outer)
        if skipped:
            marks = (f"{MARK}{number}{MARK}" for number, _ in enumerate(filled, len(scope.unit.types)))
            source, rows = f"{prefix}SELECT * FROM ({rows})", f"VALUES ({', '.join(marks)})"
        text = f"{verb} INTO {target} {_listed(filled)} {rows}"
        seen_count, body = len(scope.unit.tables), change.rows and change.rows.body
        text += "".join(_conflict(one, table, scope) for one in change.conflicts if one.constraint not in skipped)
        if table in scope.unit.tables[seen_count:] and not (isinstance(body, nodes.ValueRows) and len(body.rows) == 1):
            raise unsupported("a subquery in ON CONFLICT that reads the changed table", "insert one row at a time")
    else:
        origin = f" FROM {compile_origin(change.origin, scope)}" if change.origin else ""
        where = f" WHERE {compile_filter(change.where, scope)}" if change.where else ""
        if change.verb == "delete":
            text = f"DELETE FROM {target}" + (f" WHERE EXISTS (SELECT 1{origin}{where})" if origin else where)
        else:
            seen_count = len(scope.unit.tables)
            assignments = _assignments(change.assignments, table, alias, scope)
            # With FROM, SQLite computes all new values first. Otherwise a subquery would see those of earlier rows.
            origin = origin or " FROM (SELECT 1)" * (len(scope.unit.tables) > seen_count or bool(prefix))
            text = f"{verb} {target} SET {assignments}{origin}{where}"
    # Here SQLite knows the table only by its own name.
    columns = _returned(change, outer.inner(Source.of(table, alias, table.name))) if change.returning else []
    text += " RETURNING " * bool(columns) + ", ".join(f"{one.sql} AS {quoted(one.name)}" for one in columns)
    return CompiledChange(prefix + text, columns, skipped, source)


def _skipped_exclusions(change: nodes.Change, table: Relation) -> tuple[str, ...]:
    if any(one.assignments and one.constraint in table.exclusions for one in change.conflicts):
        raise sql_error("42809", "ON CONFLICT DO UPDATE is not supported with exclusion constraints")
    named = {one.constraint for one in change.conflicts if not one.assignments and not one.keys}
    return tuple(name for name in table.exclusions if named & {name, ""})


def _returned(change: nodes.Change, scope: Scope) -> list[Value]:
    seen_count = len(scope.unit.tables)
    try:
        columns = compile_items(change.returning, scope)
    except sqlite3.Error as error:
        if change.origin and getattr(error, "sqlstate", "") == "42P01":
            raise unsupported("RETURNING of another table's columns", "return them with a subquery") from error
        raise
    if scope.sources[0].relation in scope.unit.tables[seen_count:]:  # it would see the changes, unlike in PostgreSQL
        raise unsupported("a subquery in RETURNING that reads the changed table", "run it as a statement of its own")
    return columns


def _columns(table: Relation, names: Sequence[str]) -> list[TypedColumn]:
    columns = []
    for name in names:
        column = table.columns.get(folded(name))
        if (
            column is None
            and folded(name) not in ROWID_NAMES
            and any(one.type != DYNAMIC for one in table.columns.values())
        ):
            raise sql_error("42703", f'column "{name}" of relation "{table.name}" does not exist')
        columns.append(column or TypedColumn(name, DYNAMIC))
    if len({one.name for one in columns}) < len(columns):
        raise sql_error("42701", f"a column is given more than once among {', '.join(names)}")
    return columns


def _listed(columns: Sequence[TypedColumn]) -> str:
    return f"({', '.join(quoted(one.name) for one in columns)})"


def _check_counts(values: Sequence[object], columns: Sequence[TypedColumn]) -> None:
    if len(values) != len(columns):
        raise sql_error("42601", f"{len(values)} values were given for the columns {_listed(columns)}")


def _stored(terms: Sequence[nodes.Term], columns: Sequence[TypedColumn], scope: Scope) -> list[str]:
    """Return the new values of the columns that are not generated."""
    _check_counts(terms, columns)
    texts = []
    for term, column in zip(terms, columns, strict=True):
        if not column.is_generated:
            texts.append(column.default if term == _DEFAULT else assigned(scope.value(term), column))
        if term != _DEFAULT:
            _check_writable(column)
    return texts


def _check_writable(column: TypedColumn) -> None:
    if column.is_generated or column.identity == "always":
        raise sql_error("428C9", f'column "{column.name}" is generated, and can only be set to DEFAULT')


def _new_rows(change: nodes.Change, table: Relation, scope: Scope) -> tuple[list[TypedColumn], str]:
    query, names = change.rows, change.target.column_names
    columns = _columns(table, names) if names else list(table.columns.values())
    if change.overrides_identity:
        columns = [one._replace(identity=one.identity and "by default") for one in columns]
    if query is None:  # SQLite allows no ON CONFLICT after DEFAULT VALUES
        query = nodes.Query(nodes.ValueRows([[_DEFAULT] * len(columns)]))
    if query.is_bare and isinstance(query.body, nodes.ValueRows):
        columns = columns if names else columns[: len(query.body.rows[0])]
        nulls = _left_out(table, columns)
        texts = ", ".join(
            f"({', '.join(_stored(row, columns, scope) + ['NULL'] * len(nulls))})" for row in query.body.rows
        )
        return [one for one in columns + nulls if not one.is_generated], f"VALUES {texts}"
    rows = scope.rows(query).wrapped()
    columns = columns if names else columns[: len(rows.columns)]
    _check_counts(rows.columns, columns)
    for column in columns:
        _check_writable(column)
    nulls, values = _left_out(table, columns), list(map(assigned, rows.columns, columns))
    return columns + nulls, f"{rows.text(values + ['NULL'] * len(nulls))} WHERE 1"


def _left_out(table: Relation, given: Sequence[TypedColumn]) -> list[TypedColumn]:
    return [one for one in table.columns.values() if one.has_old_default and one not in given]


def _assignments(assignments: nodes.Assignments, table: Relation, alias: str, scope: Scope) -> str:
    _columns(table, [name for names, _ in assignments for name in names])
    texts = []
    for names, term in assignments:
        columns = _columns(table, names)
        if len(names) > 1 and isinstance(term, nodes.Subquery):
            rows = at_most_one(scope.rows(term.query)).plain()
            _check_counts(rows.columns, columns)
            texts.append(f"{_listed(columns)} = ({rows.text(list(map(assigned, rows.columns, columns)))})")
        else:
            terms = term.operands if isinstance(term, nodes.Operation) and term.name == "row" else [term]
            pairs = zip((one for one in columns if not one.is_generated), _stored(terms, columns, scope), strict=True)
            texts += [f"{quoted(one.name)} = {unless_unchanged(one, alias, value)}" for one, value in pairs]
    return ", ".join(texts)


def _conflict(conflict: nodes.OnConflict, table: Relation, scope: Scope) -> str:
    target = _conflict_target(conflict, table, scope)
    if not conflict.assignments:
        return f" ON CONFLICT {target} DO NOTHING"
    proposed = Source.of(table, "excluded", "excluded")
    proposed.needs_name = True
    alias = scope.sources[0].name
    scope = scope.inner(proposed)
    where = f" WHERE {compile_filter(conflict.where, scope)}" if conflict.where else ""
    return f" ON CONFLICT {target} DO UPDATE SET {_assignments(conflict.assignments, table, alias, scope)}{where}"


def _conflict_target(conflict: nodes.OnConflict, table: Relation, outer: Scope) -> str:
    if conflict.constraint:
        if conflict.constraint not in table.conflict_targets:
            raise sql_error("42704", f'table "{table.name}" has no immediate unique constraint "{conflict.constraint}"')
        return table.conflict_targets[conflict.constraint]
    scope = outer.inner(Source.of(table._replace(term_indexes=()), outer.sources[0].name, ""))
    keys = [scope.unit.inlined(one.stored or one.ordered, object) for one in map(scope.value, conflict.keys)]
    listed = table.null_targets.get(frozenset(keys)) or f"({', '.join(keys)})"
    where = f" WHERE {compile_filter(conflict.key_condition, scope)}" if conflict.key_condition else ""
    return scope.unit.inlined((listed + where) * bool(keys), object)
