"""Copies one snapshot of one of our databases into PostgreSQL, in one transaction there."""

import contextlib
from functools import partial
from typing import Any, Final

import apsw
import psycopg

from quorate.base.common.sql_errors import CommitUnknown
from quorate.kernel.errors import UsageError
from quorate.sql.databases import Database
from quorate.sql.files import snapshot
from quorate.sql.moving.blueprints import PROGRESS_TABLE, MoveReport, SchemaBuilder
from quorate.sql.moving.drift import printed_schema
from quorate.sql.moving.meanings import Meanings
from quorate.sql.moving.our_schema import our_blueprint, our_catalog
from quorate.sql.moving.rows import RowCodec, RowDigest, chunks, their_value
from quorate.sql.moving.sequence_names import name_their_sequence
from quorate.sql.moving.server import PostgresServer, connected, in_their_spelling
from quorate.sql.moving.their_schema import row_sources, their_blueprint
from quorate.sqlbase.core import quoted
from quorate.sqlbase.syntax.schema_model import ColumnDefinition

# Statements that take the foreign keys and triggers of some tables out of the way, and those that put them back.
# Foreign keys act in the order of their creation.
_SUSPENSIONS: Final = """WITH copied AS (SELECT unnest(%s::text[])::regclass::oid)
SELECT format('ALTER TABLE %%s DROP CONSTRAINT %%I', conrelid::regclass, conname),
  ARRAY[format('ALTER TABLE %%s ADD CONSTRAINT %%I %%s', conrelid::regclass, conname, pg_get_constraintdef(oid)),
    format('COMMENT ON CONSTRAINT %%I ON %%s IS %%L', conname, conrelid::regclass,
      obj_description(oid, 'pg_constraint'))], oid
FROM pg_constraint WHERE conparentid = 0 AND conislocal AND (contype = 'f' OR contype = 'c' AND NOT convalidated)
  AND (conrelid IN (TABLE copied) OR confrelid IN (TABLE copied))
UNION ALL SELECT format('ALTER TABLE %%s DISABLE TRIGGER %%I', tgrelid::regclass, tgname),
  ARRAY[format('ALTER TABLE %%s ENABLE %%s TRIGGER %%I', tgrelid::regclass,
    CASE tgenabled WHEN 'A' THEN 'ALWAYS' END, tgname)], oid
FROM pg_trigger WHERE NOT tgisinternal AND tgenabled IN ('O', 'A') AND tgrelid IN (TABLE copied) ORDER BY oid"""


def export_postgresql(
    url: str, typed: Database, database: Database, report: MoveReport, *, replace: bool, is_partial: bool
) -> dict[str, int]:
    """Copy a database, and return the number of rows of each table.

    Both connections are to the source: one with PostgreSQL's dialect, and one without an isolation level.
    """
    printed = printed_schema(lambda text: typed.execute(text).fetchall())
    database._file.install_library()
    with connected(url, "READ WRITE") as server, snapshot(database), database._using() as engine:

        def run(text: str, parameters: Any = ()) -> list[Any]:
            return engine.execute(text, parameters).fetchall()

        catalog = our_catalog(run, target := their_blueprint(server.run))
        if PROGRESS_TABLE in catalog.by_name:
            raise UsageError("an import into this database has not finished; run it again first")
        builder = SchemaBuilder(plan := our_blueprint(run, catalog), target, server.attempt)
        builder.create_tables(partial(name_their_sequence, server.run, server.attempt))
        # Indexes and constraints are tried now, and built after the rows are there.
        with server.connection.transaction(force_rollback=True):
            later = [in_their_spelling(text) for text in builder.define(plan.after_tables)]
            builder.compare_definitions(printed, printed_schema(server.run))
        target, sources = their_blueprint(server.run), row_sources(server.run)
        shared = {name: builder.shared_columns(table) for name, table in target.tables.items() if name in plan.tables}
        builder.check_migrations(run, server.run)
        builder.check_unused(
            name for name in shared if not replace and server.run(f"SELECT 1 FROM {sources[name][0]} LIMIT 1")
        )
        builder.conclude(report, shared, is_partial=is_partial)
        for suspend, restore, _ in server.run(_SUSPENSIONS, [list(map(quoted, shared))]):
            server.run(suspend)
            later += restore
        counts = {
            name: _copy(engine, server, name, sources[name][0], pairs, report)
            for name, pairs in shared.items()
            if pairs
        }
        meanings = Meanings(server.run)
        meanings.compare_database(plan)
        for name, pairs in shared.items():
            meanings.compare_columns(name, sources[name][0], [(theirs, ours) for ours, theirs in pairs])
        for text in (
            meanings.differences + meanings.notes
        ):  # nothing is lost, because PostgreSQL can be set up as needed
            report.note(f"note: {text}")
        report.progress("building indexes and constraints", 0, 0)
        for text in ["SET CONSTRAINTS ALL IMMEDIATE", *later, *(f"ANALYZE {quoted(name)}" for name in counts)]:
            server.run(text)
        plan.refresh_views(server.attempt, report)
        for _, row in plan.positions_in(target):
            # After RESTART, a rollback also undoes `setval`.
            server.run(f"ALTER SEQUENCE {quoted(row.name)} RESTART")
            server.run("SELECT setval(%s::regclass, %s, %s)", [quoted(row.name), row.last, bool(row.is_called)])
        try:
            server.run("COMMIT")
        except psycopg.OperationalError as cause:
            raise CommitUnknown(f"PostgreSQL is either unchanged or complete: {cause}") from cause
        return counts


def _copy(
    engine: apsw.Connection,
    server: PostgresServer,
    name: str,
    source: str,
    pairs: list[tuple[ColumnDefinition, ColumnDefinition]],
    report: MoveReport,
) -> int:
    codec, sent, found = RowCodec(name, [ours for ours, _ in pairs]), RowDigest(), RowDigest()
    server.run(f"TRUNCATE {source}")
    try:
        with (
            server.connection.cursor().copy(f"COPY {codec.target} FROM STDIN") as copy,
            contextlib.closing(engine.execute(codec.select)) as rows,
        ):
            for chunk in chunks(map(codec.line, rows)):
                copy.write(b"".join(chunk))
                sent = sent.plus(chunk)
                report.progress(f"copying {name}", sent.row_count, 0)
        with server.lines(f"SELECT {', '.join(their_value(new, old) for old, new in pairs)} FROM {source}") as lines:
            for chunk in chunks(lines):
                found = found.plus(chunk)
                report.progress(f"verifying {name}", found.row_count, sent.row_count)
        sent.verify(name, found)
    except BaseException:
        report.note(f"the export has stopped in {name}, and PostgreSQL is unchanged")
        raise
    report.note(f"{name}: {sent.row_count:,} rows, verified")
    return sent.row_count
