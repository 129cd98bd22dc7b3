"""Copies one snapshot of a PostgreSQL database into one of ours."""

import sqlite3
from collections.abc import Iterator
from functools import partial
from typing import Any, Final

from quorate.base.common.sql_errors import DatabaseError
from quorate.kernel.errors import UsageError
from quorate.sql.databases import Database
from quorate.sql.moving.blueprints import PROGRESS_TABLE, Blueprint, MoveReport, SchemaBuilder
from quorate.sql.moving.drift import printed_schema
from quorate.sql.moving.id_positions import keep_position
from quorate.sql.moving.meanings import Meanings
from quorate.sql.moving.our_schema import our_blueprint, our_catalog
from quorate.sql.moving.rows import RowCodec, their_value
from quorate.sql.moving.sequence_names import name_our_sequence
from quorate.sql.moving.server import PostgresServer, connected
from quorate.sql.moving.table_loads import CREATE_PROGRESS, TableLoad, writing
from quorate.sql.moving.their_schema import row_sources, stored_functions, their_blueprint
from quorate.sql.typed import sequences
from quorate.sql.undo.positions import advance_to, read_positions
from quorate.sqlbase.core import TYPED_SOURCE, Tokens, quoted
from quorate.sqlbase.syntax.schema_model import ColumnDefinition

_CACHE_KIB: Final = 65_536
_IS_FAR: Final = "isfinite({0}) AND {0} NOT BETWEEN '0001-01-01' AND '9999-12-31 23:59:59.999999'"
# The values that PostgreSQL has and we lack.
_MISSING_VALUES: Final = {
    **dict.fromkeys(("float4", "float8"), ("NaN", "{0} = 'NaN'")),
    **dict.fromkeys(("date", "timestamp", "timestamptz"), ("a year outside of 1 to 9999", _IS_FAR)),
    "numeric": ("NaN or infinity", "{0} * 0 = 'NaN'"),
    "interval": ("infinity", "NOT isfinite({0})"),
}


def import_postgresql(
    url: str,
    typed: Database,
    database: Database,
    report: MoveReport,
    *,
    replace: bool,
    is_partial: bool,
    may_differ: bool,
) -> dict[str, int]:
    """Copy a database, or go on with an earlier copy, and return the number of rows of each table.

    Both connections are to the target: one with PostgreSQL's dialect, and one without an isolation level.
    """
    with connected(url, "ISOLATION LEVEL REPEATABLE READ READ ONLY") as server:
        if not (sources := row_sources(server.run)):
            raise UsageError("the current schema of the PostgreSQL database has no tables; check its name in the URL")
        # A snapshot does not protect against TRUNCATE and ALTER TABLE.
        server.run(f"LOCK {', '.join(source for source, _ in sources.values())} IN ACCESS SHARE MODE")
        plan = their_blueprint(server.run)
        typed.execute("BEGIN IMMEDIATE")
        with typed:
            loads = _prepare(
                server, plan, typed, database, report, replace=replace, is_partial=is_partial, may_differ=may_differ
            )
        database._file.install_library()
        database.execute(f"PRAGMA cache_size = -{_CACHE_KIB}")
        counts = {}
        try:
            for load in loads:
                counts[load.table.name] = count = load.run(server)
                report.note(f"{load.table.name}: {count:,} rows, verified")
            with typed:
                plan.refresh_views(partial(_attempt, typed, set()), report)
            _finish(plan, database, report, replace=replace)
        except BaseException:
            place = next((f" in {load.table.name}" for load in loads if load.table.name not in counts), "")
            report.note(f"the import has stopped{place}, and the database is incomplete; the same command resumes it")
            raise
        return counts


def _attempt(typed: Database, functions: set[str], text: str) -> str:
    # SQLite may have another function of the same name. PostgreSQL prints a call without a space.
    tokens = Tokens(text, TYPED_SOURCE)
    called = functions.intersection(tokens.name(at - 1) for at in tokens.closing if tokens.texts[at] == "(")
    if called and tokens[1] not in ("function", "trigger", "constraint"):
        return f"it calls the stored function {min(called)}"
    try:
        typed.execute(text)
    except sqlite3.Error as error:
        if (
            isinstance(error, sqlite3.OperationalError)
            and getattr(error, "sqlstate", "") != "55000"  # it needs a refresh or an upgrade
            and getattr(error, "sqlite_errorcode", 0) != sqlite3.SQLITE_ERROR
        ):
            raise
        return str(error)
    return ""


def _prepare(
    server: PostgresServer,
    plan: Blueprint,
    typed: Database,
    database: Database,
    report: MoveReport,
    *,
    replace: bool,
    is_partial: bool,
    may_differ: bool,
) -> list[TableLoad]:
    """Create what is missing, and find all that would fail later."""

    def run(text: str, parameters: Any = ()) -> list[Any]:
        with typed._using():
            return list(typed._typed.run(text, parameters))

    attempt = partial(_attempt, typed, stored_functions(server.run))
    meanings = Meanings(server.run)
    meanings.keep_order_of_bytes(plan)
    meanings.compare_database(plan)
    builder = SchemaBuilder(plan, our_blueprint(run, our_catalog(run, plan)), attempt)
    builder.create_tables(partial(name_our_sequence, typed._typed, attempt))
    builder.define(plan.after_tables)
    builder.check_migrations(server.run, run)
    sources = sorted(row_sources(server.run).items())
    created = our_catalog(run, plan)
    for name, (source, _) in sources:
        if table := created.describe(name):
            meanings.notes += keep_position(server.run, plan, source, table, attempt)
    catalog, loads = our_catalog(run, plan), []
    for name, (source, count) in sources:
        table = catalog.describe(name)
        if table is None or table.name != name or not (pairs := builder.shared_columns(table)):
            continue
        if table.kind != "table" or table.materialized_query:
            builder.obstacles.append(f"{name} is not a table in the target")
        report.progress(f"checking {name}", 0, 0)
        builder.obstacles += _unfit_values(server, name, source, pairs)
        meanings.compare_columns(name, source, pairs)
        order = ", ".join(f"t.{quoted(key)}" for key in plan.tables[name].primary_key)
        query = (
            f"SELECT {', '.join(their_value(*pair) for pair in pairs)} FROM {source} t {order and 'ORDER BY'} {order}"
        )
        codec = RowCodec(name, [ours for _, ours in pairs])
        loads.append(TableLoad(database, catalog, table, codec, query, count, report))
    printed = printed_schema(lambda text: typed.execute(text).fetchall())
    builder.compare_definitions(printed_schema(server.run), printed)
    run(CREATE_PROGRESS)
    begin = f"INSERT OR IGNORE INTO {PROGRESS_TABLE} (name) VALUES (?) RETURNING 1"
    new = [load.table.name for load in loads if run(begin, (load.table.name,))]
    builder.check_unused(name for name in new if not replace and run(f"SELECT 1 FROM {quoted(name)} LIMIT 1"))
    builder.differences += meanings.differences
    for text in meanings.notes:
        report.note(f"note: {text}")
    builder.conclude(report, new, is_partial=is_partial, may_differ=may_differ)
    return loads


def _unfit_values(
    server: PostgresServer, table: str, source: str, pairs: list[tuple[ColumnDefinition, ColumnDefinition]]
) -> Iterator[str]:
    """Describe the values that would not arrive unchanged."""
    tests = {}
    for theirs, ours in pairs:
        name, start = quoted(theirs.name), f"column {theirs.name} of {table} has"
        if theirs.type != ours.type:
            changes = f"{name}::{ours.type}::{theirs.type}::text <> {name}::text"
            if reason := server.attempt(f"SELECT count({changes}) FROM {source}"):
                yield f"{start} the type {theirs.type}, but {ours.type} in the target: {reason}"
                continue
            tests[f"{start} a value that the target's type {ours.type} would change"] = changes
        value = f"{name}::{ours.type}"
        if ours.type.element.name in _MISSING_VALUES:
            what, test = _MISSING_VALUES[ours.type.element.name]
            in_array = f"EXISTS (SELECT FROM unnest({value}) element WHERE {test.format('element')})"
            tests[f"{start} {what}"] = in_array if ours.type.is_array else test.format(value)
        if ours.type.is_array:
            tests[f"{start} an array that does not begin at 1"] = rf"array_dims({value}) ~ '\[(?!1:)'"
        if theirs.is_nullable and not ours.is_nullable:
            tests[f"{start} NULL, which the target forbids"] = f"{name} IS NULL"
    if tests:
        [counts] = server.run(
            f"SELECT {', '.join(f'count(*) FILTER (WHERE {one})' for one in tests.values())} FROM {source}"
        )
        yield from (f"{what} (rows: {count:,})" for what, count in zip(tests, counts, strict=True) if count)


def _finish(plan: Blueprint, database: Database, report: MoveReport, *, replace: bool) -> None:
    """Check the foreign keys, also of tables that only the target has, and move the sequences."""
    with writing(database) as engine:

        def run(text: str, parameters: Any = ()) -> list[Any]:
            return engine.execute(text, parameters).fetchall()

        target = our_blueprint(run, catalog := our_catalog(run, plan))
        for table in filter(None, map(catalog.describe, target.tables)):
            report.progress(f"checking the foreign keys of {table.name}", 0, 0)
            excused = {(one.parent, one.columns) for one in table.constraints if not one.is_valid}
            for parent, key in run("SELECT DISTINCT parent, fkid FROM pragma_foreign_key_check(?)", (table.name,)):
                columns = run(
                    'SELECT "from" FROM pragma_foreign_key_list(?) WHERE id = ? ORDER BY seq', (table.name, key)
                )
                if (parent, tuple(name for (name,) in columns)) not in excused:
                    raise DatabaseError(
                        f"rows of {table.name} refer to rows that {parent} lacks; delete or correct them"
                    )
        used = read_positions(engine)
        for column, row in plan.positions_in(target):
            if row.name:
                sequences.move(run, row.name, row.last, row.is_called)
            elif column and "sqlite_sequence" in catalog.by_name:
                sequences.set_last_id(run, column[0], row.last - (not row.is_called))
        if replace:  # waiting jobs may refer to the replaced rows
            called = {name: row for name, row in used.sequences.items() if row.is_called and not row.cycles}
            advance_to(engine, used._replace(sequences=called))
        run(f"DROP TABLE {PROGRESS_TABLE}")
