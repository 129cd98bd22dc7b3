"""Writes a few rows of each table to the scratch database of a rehearsal, as a stream or a dump would.

Both have no search path, and fire no trigger. So this finds what reading the functions misses, such as an operator or
dynamic SQL, and values that the other version prints differently. The materialized views are then refreshed.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from quorate.postgresql.imports import comparison
from quorate.postgresql.imports.copy import Import, listed
from quorate.postgresql.imports.staging import Staging
from quorate.postgresql.moves.derived import views_of
from quorate.postgresql.moves.functions import path_statement, session_path
from quorate.postgresql.moves.link import Link
from quorate.postgresql.moves.obstacles import SOURCE_VERSION_MIN, Obstacle
from quorate.postgresql.moves.record import Scope
from quorate.postgresql.moves.side import Relation, in_scope
from quorate.postgresql.session import SqlFailed, quoted_name

_ROW_COUNT: Final = 10
_ROW_LENGTH_MAX: Final = 100_000
# A check may rely on other rows, or have been added as NOT VALID. So a few rows need not satisfy it.
_VIOLATION: Final = "23"
# A name that is not found, or a missing right. Any other error of a view may come from the rows that it lacks.
_OF_NAMES: Final = "42"
_TABLES: Final = """SELECT nspname, relname, array_agg(attname ORDER BY attnum)
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_attribute ON attrelid = c.oid
WHERE relkind = 'r' AND attnum > 0 AND NOT attisdropped AND attgenerated = '' AND {} GROUP BY 1, 2 ORDER BY 1, 2"""
_USUAL_SCHEMAS: Final = """SELECT nspname FROM pg_namespace n WHERE nspname = 'public'
OR nspname <> 'pg_catalog' AND EXISTS (SELECT FROM pg_extension WHERE extnamespace = n.oid) ORDER BY 1"""
# The functions on which some rows of the catalogs depend, also through an operator or an aggregate.
_CALLED: Final = """WITH RECURSIVE used (catalog, oid) AS (
  SELECT tableoid, oid FROM pg_constraint
  WHERE conrelid = {0} OR contypid IN (SELECT atttypid FROM pg_attribute WHERE attrelid = {0})
  UNION SELECT 'pg_class'::regclass, indexrelid FROM pg_index WHERE indrelid = {0}
  UNION SELECT d.tableoid, d.oid FROM pg_attrdef d JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
  WHERE adrelid = {0} AND attgenerated <> ''
  UNION SELECT tableoid, oid FROM pg_rewrite WHERE ev_class = {0} AND rulename = '_RETURN'
  UNION SELECT 'pg_class'::regclass, {0}
  UNION SELECT coalesce(w.tableoid, refclassid), coalesce(w.oid, refobjid) FROM used
    JOIN pg_depend ON (classid, objid) = (catalog, used.oid)
    LEFT JOIN pg_rewrite w ON refclassid = 'pg_class'::regclass AND ev_class = refobjid AND rulename = '_RETURN'
    WHERE w.oid IS NOT NULL OR refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass))
SELECT p.oid::regprocedure::text FROM used JOIN pg_proc p ON (catalog, used.oid) = (p.tableoid, p.oid)
JOIN pg_language l ON l.oid = prolang WHERE lanname NOT IN ('c', 'internal') ORDER BY 1"""


def rehearse(
    importer: Import, source: Link, staging: Staging, scope: Scope, known: Sequence[Obstacle]
) -> list[Obstacle]:
    """Return the obstacles of the schema, and those that rows meet after the known remedies for functions."""
    of_rows: list[Obstacle] = []

    def write_rows() -> None:
        if source.version >= SOURCE_VERSION_MIN:
            of_rows.extend(_of_rows(source, staging, scope, known))

    return [*map(Obstacle, importer.rehearse(then=write_rows)), *of_rows]


def _of_rows(source: Link, staging: Staging, scope: Scope, known: Sequence[Obstacle]) -> list[Obstacle]:
    staging.control.rows(f"ALTER ROLE {staging.name} SET session_replication_role = replica")
    with Link(source.clients, source.place) as rows, Link(source.clients, staging.place(as_owner=False)) as copy:
        for link in (rows, copy):
            link.run(*comparison.SETTINGS)
        for statement in (statement for obstacle in known for statement in obstacle.statements):
            if statement.startswith("ALTER FUNCTION"):
                copy.run(statement)
        tables = [
            (Relation(schema, name), columns) for schema, name, columns in copy.rows(_TABLES.format(in_scope(scope)))
        ]
        wanted = [(table, columns) for table, columns in tables if str(table) not in scope.empty_tables]
        found = [obstacle for table, columns in wanted for obstacle in _of_table(rows, copy, table, columns)]
        for view in [view for view, has_rows in views_of(rows, scope).items() if has_rows]:
            refresh = f"REFRESH MATERIALIZED VIEW {view.sql}"
            if (error := _error_of(copy, refresh)) is not None and error.state.startswith(_OF_NAMES):
                found.append(_of_refusal(rows, copy, view, refresh, f"the refresh of {view} fails in {error}"))
        return found


def _of_table(source: Link, copy: Link, table: Relation, columns: list[str]) -> Iterator[Obstacle]:
    literals = ", ".join(f"format('%L', {quoted_name(column)})" for column in columns)
    texts = f"SELECT '(' || array_to_string(ARRAY[{literals}], ', ') || ')' AS text FROM ONLY {table.sql}"
    query = f"SELECT text FROM ({texts} LIMIT {_ROW_COUNT}) AS rows WHERE length(text) < {_ROW_LENGTH_MAX}"
    try:
        rows = source.column(query)
    except SqlFailed as cause:
        if not cause.state:
            raise
        yield Obstacle(f"the rows of {table} cannot be read: {cause}")
        return
    if not rows:
        return
    names = ", ".join(map(quoted_name, columns))
    insert = f"INSERT INTO {table.sql} ({names}) OVERRIDING SYSTEM VALUE VALUES {', '.join(rows)}"
    if (error := _error_of(copy, insert)) is None:
        if sorted(copy.column(query)) != sorted(rows):
            yield Obstacle(f"the cluster reads or prints some values of {table} differently, so no copy would be equal")
    elif not error.state.startswith(_VIOLATION):
        yield _of_refusal(source, copy, table, insert, f"a copy of some rows of {table} fails in {error}")


def _error_of(copy: Link, *statements: str) -> SqlFailed | None:
    try:
        copy.run(*statements)
    except SqlFailed as cause:
        if not cause.state:
            raise
        return cause
    return None


def _of_refusal(source: Link, copy: Link, relation: Relation, statement: str, text: str) -> Obstacle:
    """Give the functions of a table or view a search path, and see whether that helps."""
    path = [*session_path(source), relation.schema, *copy.column(_USUAL_SCHEMAS)]
    functions = copy.column(_CALLED.format(relation.oid_sql))
    remedies = [path_statement(function, path) for function in functions]
    if remedies and _error_of(copy, *remedies, statement) is None:
        return Obstacle(f"{text}. A copy has no search path. Give one to {listed(functions)}", remedies)
    return Obstacle(text)
