"""Compiles INSERT, UPDATE and DELETE."""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.sql.typed import sequences
from quorate.sql.typed.fast.casts import fast_assigned
from quorate.sql.typed.fast.columns import table_source
from quorate.sql.typed.namespaces import Source
from quorate.sql.typed.operands import Value, assigned
from quorate.sql.typed.pushdown import push_conditions
from quorate.sql.typed.queries import compile_common
from quorate.sql.typed.returning import compile_returning, reads_changed_table
from quorate.sql.typed.row_notes import DUPLICATE_ID, IS_UNTOUCHED
from quorate.sql.typed.scopes import MARK, Scope
from quorate.sql.typed.sources import compile_origin, stored_table
from quorate.sql.typed.spelled_json import unless_unchanged
from quorate.sql.typed.terms import at_most_one, compile_filter
from quorate.sqlbase.core import ROWID_NAMES, TERMS_PREFIX, folded, quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import literal, unsupported
from quorate.sqlbase.syntax.relations import Effects, Relation, TypedColumn
from quorate.sqlbase.syntax.strict_rules import has_strict_rules
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import DYNAMIC, sql_error

_INTERNAL_TABLE: Final = re.compile(rf"{sequences.TABLE}|{TERMS_PREFIX}\d+_.+")
_PLAIN_SEQUENCE: Final = re.compile(r"""\bpg_nextval\('(?:public\.)?"?(\w{1,63})"?'\)""", re.ASCII)
_DEFAULT: Final = nodes.Operation("default", [])


class StepPlan(NamedTuple):
    """What `steps.py` has to do around a statement. Even without any of this, it notes the written rows."""

    effects: Effects
    # The query for RETURNING.
    returning: str = ""
    # Whether that query has columns of FROM or USING. Then each row of the statement begins with its rowid.
    has_matches: bool = False


class CompiledChange(NamedTuple):
    """A statement, and the columns that it returns."""

    text: str
    columns: list[Value]
    # The exclusion constraints whose violations it has to skip, which SQLite cannot do. If there are any, the text
    # inserts one row. This query gives the rows, and their values count as parameters after those of the statement.
    skipped: tuple[str, ...]
    source: str
    steps: StepPlan | None


def refuse_internal_table(name: str, *, is_typed: bool) -> None:
    """Raise an error for a write to the table of the sequences, or to one with the terms of an index."""
    if not is_typed and _INTERNAL_TABLE.fullmatch(name):
        raise sql_error("42501", f'permission denied: "{name}" is an internal table, which can only be read')


def compile_change(change: nodes.Change, outer: Scope, effects: Effects) -> CompiledChange:
    """Compile a statement."""
    table, name = stored_table(change.target, outer)
    refuse_internal_table(table.name, is_typed=table.is_typed)
    if table.is_materialized:
        raise sql_error("42809", f'cannot change materialized view "{table.name}"')
    _refuse_default_ids(change.assignments, table)
    skipped = _skipped_exclusions(change, table)
    if skipped:  # each row is then a statement of its own
        if effects.stale_in_returning:
            raise reads_changed_table()
        effects = Effects()
    copies = _copies_for_conflicts(change, effects)
    prefix, outer = compile_common([*change.common, *copies], outer)
    alias = change.target.alias or table.name
    target = name + f" AS {quoted(alias)}" * bool(change.target.alias)
    scope = outer.inner(table_source(table, alias, alias, outer.unit))
    verb = f"{change.verb} {change.resolution}".upper().strip()
    origin, conditions = from_and_where(change, scope)
    if push_conditions(change.origin, change.where, scope):
        scope = outer.inner(scope.sources[0])
        origin, conditions = from_and_where(change, scope)
    returning = compile_returning(change, scope, effects, prefix)
    # SQLite fills an item of WITH at its first use. These uses come before the first change.
    counts = [f"SELECT count(*) FROM ({outer.rows(one.query).text()})" for one in copies]
    conditions += [f"({query}) >= 0" for query in (*counts, *returning.note_common)]
    where = f" WHERE {' AND '.join(conditions)}" if conditions else ""
    source = ""
    if change.verb == "insert":
        filled, rows = new_rows(change, table, outer)
        if skipped:
            marks = (f"{MARK}{number}{MARK}" for number, _ in enumerate(filled, len(scope.unit.types)))
            source, rows = f"{prefix}SELECT * FROM ({rows})", f"VALUES ({', '.join(marks)})"
        if where:
            rows = f"SELECT * FROM ({rows}){where}"
        text = f"{verb} INTO {target} {_listed(filled)} {rows}{_conflicts(change, table, scope, skipped, effects)}"
    elif change.verb == "delete":
        if returning.note_match:
            where = f" WHERE (SELECT {returning.note_match}{origin}{where})"
        elif origin:
            where = f" WHERE EXISTS (SELECT 1{origin}{where})"
        text = f"DELETE FROM {target}{where}"
    else:
        seen_count = len(scope.unit.tables)
        assignments = _assignments(change.assignments, table, alias, scope)
        if returning.note_match:  # SQLite computes all assignments to a column, and stores the last
            columns = _columns(table, [name for names, _ in change.assignments for name in names])
            column = min(columns, key=lambda one: one.is_generated)
            assignments = f"{quoted(column.name)} = {returning.note_match}, {assignments}"
        # With FROM, SQLite computes all new values first. Otherwise a subquery would see those of earlier rows.
        origin = origin or " FROM (SELECT 1)" * (len(scope.unit.tables) > seen_count or bool(prefix))
        text = f"{verb} {target} SET {assignments}{origin}{where}"
    steps = None
    if returning.query:
        steps = StepPlan(effects, returning.query, has_matches=bool(returning.note_match))
    elif effects.acts_late or effects.triggers or (_checked_rowid(effects) and _upserts_several_rows(change)):
        steps = StepPlan(effects)
    return CompiledChange(prefix + text + returning.clause, returning.columns, skipped, source, steps)


def from_and_where(change: nodes.Change, scope: Scope) -> tuple[str, list[str]]:
    """Return FROM or USING, and the conditions."""
    origin = f" FROM {compile_origin(change.origin, scope)}" if change.origin else ""
    conditions = [compile_filter(change.where, scope)] if change.where else []
    return origin, conditions


def _refuse_default_ids(assignments: nodes.Assignments, table: Relation) -> None:
    for names, term in assignments:
        for column, value in zip(_columns(table, names), nodes.fields_of(term), strict=False):
            if value == _DEFAULT and column.identity and column.default == "NULL":
                raise unsupported(f'SET "{column.name}" = DEFAULT', "use nextval(pg_get_serial_sequence(...))")


def _skipped_exclusions(change: nodes.Change, table: Relation) -> tuple[str, ...]:
    if any(one.assignments and one.constraint in table.exclusions for one in change.conflicts):
        raise sql_error("42809", "ON CONFLICT DO UPDATE is not supported with exclusion constraints")
    named = {one.constraint for one in change.conflicts if not one.assignments and not one.keys}
    return tuple(name for name in table.exclusions if named & {name, ""})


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
            texts.append(column.default if term == _DEFAULT else fast_assigned(scope.value(term), column))
        if term != _DEFAULT:
            _check_writable(column)
    return texts


def _check_writable(column: TypedColumn) -> None:
    if column.is_generated or column.identity == "always":
        raise sql_error("428C9", f'column "{column.name}" is generated, and can only be set to DEFAULT')


def new_rows(change: nodes.Change, table: Relation, scope: Scope) -> tuple[list[TypedColumn], str]:
    """Return the columns that an INSERT fills, and a query for their stored values."""
    query, names = change.rows, change.target.column_names
    columns = _columns(table, names) if names else list(table.columns.values())
    if change.overrides_identity:
        columns = [one._replace(identity=one.identity and "by default") for one in columns]
    if query is None:  # SQLite allows no ON CONFLICT after DEFAULT VALUES
        query = nodes.Query(nodes.ValueRows([[_DEFAULT] * len(columns)]))
    if query.is_bare and isinstance(query.body, nodes.ValueRows):
        columns = columns if names else columns[: len(query.body.rows[0])]
        if len(query.body.rows) == 1 and table.is_typed and _needs_order(query.body, table, scope):
            return _row_in_order(query.body.rows[0], columns, table, scope)
        others = _left_out(table, columns, query, scope)
        texts = ", ".join(
            f"({', '.join(_stored(row, columns, scope) + [one.default for one in others])})" for row in query.body.rows
        )
        return [one for one in columns + others if not one.is_generated], f"VALUES {texts}"
    rows = scope.rows(query).wrapped()
    columns = columns if names else columns[: len(rows.columns)]
    _check_counts(rows.columns, columns)
    for column in columns:
        _check_writable(column)
    others, values = _left_out(table, columns, query, scope), list(map(assigned, rows.columns, columns))
    return columns + others, f"{rows.text(values + [one.default for one in others])} WHERE 1"


def _needs_order(tree: object, table: Relation, scope: Scope) -> bool:
    """Return whether new values may depend on each other through a sequence."""
    if _may_share_sequence(table):
        return True
    names = (folded(one.name) for one in walk(tree) if isinstance(one, nodes.FunctionCall))
    return any(one in ("nextval", "currval", "lastval") or scope.unit.is_stored_function(one) for one in names)


def _may_share_sequence(table: Relation) -> bool:
    """Return whether a default may use the sequence of another one. A name that is not plain can mean any."""
    defaults = " ".join(one.default for one in table.columns.values())
    call_count = defaults.count("pg_nextval")
    names = set(_PLAIN_SEQUENCE.findall(folded(defaults)))
    return "pg_currval" in defaults or call_count > max(1, len(names))


def in_table_order(assignments: nodes.Assignments, table: Relation, scope: Scope) -> nodes.Assignments:
    """Return them in the order in which PostgreSQL computes them, if that may matter."""
    if not _needs_order(assignments, table, scope):
        return assignments
    places = {name: place for place, name in enumerate(table.columns)}
    return sorted(assignments, key=lambda one: places.get(folded(one[0][0]), 0))


def _row_in_order(
    terms: list[nodes.Term], named: list[TypedColumn], table: Relation, scope: Scope
) -> tuple[list[TypedColumn], str]:
    """PostgreSQL computes the values and the defaults of a single row in the order of the table's columns."""
    _check_counts(terms, named)
    pairs: dict[str, tuple[TypedColumn, nodes.Term]] = {one.name: (one, _DEFAULT) for one in table.columns.values()}
    pairs |= {column.name: (column, term) for column, term in zip(named, terms, strict=True)}
    columns, values = zip(*pairs.values(), strict=True)
    return [one for one in columns if not one.is_generated], f"VALUES ({', '.join(_stored(values, columns, scope))})"


def _left_out(table: Relation, given: Sequence[TypedColumn], rows: nodes.Query, scope: Scope) -> list[TypedColumn]:
    """Return the columns whose defaults follow the values of each row. SQLite may compute all rows before its own."""
    others = [one for one in table.columns.values() if one not in given]
    numbered = [one for one in others if "pg_nextval" in one.default or "pg_currval" in one.default]
    if numbered and not _needs_order(rows, table, scope):
        numbered = []
    return [one for one in others if one.has_old_default or one in numbered]


def _assignments(assignments: nodes.Assignments, table: Relation, alias: str, scope: Scope) -> str:
    _columns(table, [name for names, _ in assignments for name in names])
    texts = []
    for names, term in in_table_order(assignments, table, scope):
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


def _upserts_several_rows(change: nodes.Change) -> bool:
    if change.rows is None or not any(one.assignments for one in change.conflicts):
        return False
    return not isinstance(change.rows.body, nodes.ValueRows) or len(change.rows.body.rows) > 1


def _checked_rowid(effects: Effects) -> str:
    """Return the name by which an upsert finds a row that it has written, or "" if it may write that again.

    A subquery in ON CONFLICT would not see the first write, so with one it never may.
    """
    return effects.rowid if has_strict_rules() or effects.stale_in_conflicts else ""


def _copies_for_conflicts(change: nodes.Change, effects: Effects) -> list[nodes.CommonTable]:
    """Return items for WITH that hide the changed tables, so that ON CONFLICT does not see the earlier rows."""
    if not _upserts_several_rows(change):
        return []
    copies = []
    for name in effects.stale_in_conflicts:
        query = nodes.Query(nodes.Select([(nodes.Star(), "")], nodes.FromItem(name)))
        copies.append(nodes.CommonTable(name, [], "materialized", query, may_recurse=False, is_copy=True))
    return copies


def _conflicts(change: nodes.Change, table: Relation, scope: Scope, skipped: Sequence[str], effects: Effects) -> str:
    conflicts = [one for one in change.conflicts if one.constraint not in skipped]
    if not _upserts_several_rows(change):
        return "".join(conflict_clause(one, table, scope, "") for one in conflicts)
    seen_count = len(scope.unit.tables)
    text = "".join(conflict_clause(one, table, scope, _checked_rowid(effects)) for one in conflicts)
    # A name with a schema, such as public.items, is not hidden by its copy.
    if any(one is table or folded(one.name) in effects.stale_in_conflicts for one in scope.unit.tables[seen_count:]):
        raise unsupported("a subquery in ON CONFLICT that reads the changed table", "insert one row at a time")
    return text


def conflict_clause(conflict: nodes.OnConflict, table: Relation, scope: Scope, rowid: str) -> str:
    """With the name of the rowid, the clause fails for a row that the statement has already written."""
    target = _conflict_target(conflict, table, scope)
    beside_id = _keys_beside_id(conflict, table)
    if beside_id and (scope.unit.is_stored or not conflict.assignments):
        what = "ON CONFLICT on a generated id and other columns, with DO NOTHING or in a trigger,"
        raise unsupported(what, "name only the id")
    if not conflict.assignments:
        return f" ON CONFLICT {target} DO NOTHING"
    existing = scope.sources[0]
    references = (one for one in walk([conflict.assignments, conflict.where]) if isinstance(one, nodes.Reference))
    if existing.name == "excluded" and any(folded(one.table) == "excluded" for one in references):
        raise sql_error("42P09", 'table reference "excluded" is ambiguous; give the table an alias')
    scope = scope.inner(_proposed_row(table))
    condition = compile_filter(conflict.where, scope) if conflict.where else ""
    if rowid:
        condition = f"CASE WHEN {IS_UNTOUCHED}({quoted(existing.qualifier)}.{rowid}) THEN {condition or 1} END"
    if beside_id:
        id_name = table.columns[table.key[0]].name
        target = f"({quoted(id_name)})"
        equal = " AND ".join(f"{quoted(existing.qualifier)}.{one} = excluded.{one}" for one in map(quoted, beside_id))
        failure = f"{DUPLICATE_ID}({literal(table.name)}, {literal(id_name)})"
        condition = f"CASE WHEN {equal} THEN {condition or 1} ELSE {failure} END"
    where = f" WHERE {condition}" if condition else ""
    assignments = _assignments(conflict.assignments, table, existing.name, scope)
    return f" ON CONFLICT {target} DO UPDATE SET {assignments}{where}"


def _keys_beside_id(conflict: nodes.OnConflict, table: Relation) -> list[str]:
    """Return the other columns of a target such as (tenant, id), if the id is the rowid.

    SQLite finds no index for such a target. But only the row with that id can match it.
    """
    names = frozenset(folded(one.column) if isinstance(one, nodes.Reference) else "" for one in conflict.keys)
    names = table.composite_keys.get(conflict.constraint, names)
    has_id = len(table.key) == 1 and table.key[0] in names and table.columns[table.key[0]].identity
    return sorted(names.difference(table.key)) if has_id and names in table.composite_keys.values() else []


def _proposed_row(table: Relation) -> Source:
    """Return `excluded`. It is in no index, and SQLite does not give it the collations of the columns."""
    columns = {name: one._replace(stored_collation="") for name, one in table.columns.items()}
    proposed = Source.of(table._replace(columns=columns, term_indexes=()), "excluded", "excluded")
    proposed.needs_name = True
    return proposed


def _conflict_target(conflict: nodes.OnConflict, table: Relation, outer: Scope) -> str:
    if conflict.constraint:
        if conflict.constraint not in table.conflict_targets:
            raise sql_error("42704", f'table "{table.name}" has no immediate unique constraint "{conflict.constraint}"')
        return table.conflict_targets[conflict.constraint]
    scope = outer.inner(Source.of(table._replace(term_indexes=()), outer.sources[0].name, ""))
    keys = [scope.unit.inlined(one.stored or one.ordered, object) for one in map(scope.value, conflict.keys)]
    listed = table.null_targets.get(frozenset(keys)) or f"({', '.join(keys)})"
    condition = compile_filter(conflict.key_condition, scope) if conflict.key_condition else ""
    for own_condition in (scope.unit.inlined(condition, object), ""):
        if stored := table.stored_targets.get((frozenset(keys), own_condition)):
            return stored
    where = f" WHERE {condition}" if condition else ""
    return scope.unit.inlined((listed + where) * bool(keys), object)
