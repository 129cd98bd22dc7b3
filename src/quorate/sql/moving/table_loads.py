"""Fills one of our tables from PostgreSQL, in transactions that write pages.

A transaction rewrites every page of an index that it touches. So each one adds half as many rows as the table has,
which keeps all writes together proportional to its size. Indexes that enforce nothing are built at the end.

Each commit stores the digest of the rows so far. A later run has another snapshot. It keeps those rows only if the
table there begins with the same ones, so the result always is the snapshot of the last run.
"""

import contextlib
import itertools
import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

import apsw

from quorate.sql.databases import Database
from quorate.sql.moving.blueprints import PROGRESS_TABLE, MoveReport
from quorate.sql.moving.rows import RowCodec, RowDigest, chunks
from quorate.sql.moving.server import PostgresServer
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.index_texts import HELPER
from quorate.sqlbase.core import folded, formats, quoted
from quorate.sqlbase.syntax.schema_model import TableDefinition

FIRST_ROW_COUNT: Final = 20_000
CREATE_PROGRESS: Final = f"""CREATE TABLE IF NOT EXISTS {PROGRESS_TABLE}
(name text PRIMARY KEY, row_count int DEFAULT 0, total text DEFAULT '0', indexes text DEFAULT '{{}}')"""


@contextlib.contextmanager
def writing(database: Database) -> Iterator[apsw.Connection]:
    """Lend the engine within a transaction that has the whole database."""
    database.execute("BEGIN IMMEDIATE")
    with database, database._using() as engine:
        yield engine


@dataclass
class TableLoad:
    """One table. The connection has no isolation level, and does not check foreign keys."""

    database: Database
    catalog: Catalog
    table: TableDefinition
    codec: RowCodec
    query: str
    estimated_count: int
    report: MoveReport

    def run(self, server: PostgresServer) -> int:
        """Copy and verify the rows, and return their number."""
        name = self.table.name
        query = f"SELECT row_count, total FROM {PROGRESS_TABLE} WHERE name = ?"
        [(count, total)] = self.database.execute(query, (name,))
        sent = self._copy_after(server, RowDigest(count, int(total))) or self._copy_after(server, RowDigest())
        assert sent is not None, "every table begins with no rows"
        with self.database._using() as engine, contextlib.closing(engine.execute(self.codec.select)) as rows:
            found = self._digest("verifying", map(self.codec.line, rows), sent.row_count)
        if found != sent:
            with writing(self.database) as engine:
                self._save(engine, RowDigest())
        sent.verify(name, found)
        return sent.row_count

    def _digest(self, verb: str, lines: Iterable[bytes], count: int) -> RowDigest:
        digest = RowDigest()
        for chunk in chunks(lines):
            digest = digest.plus(chunk)
            self.report.progress(f"{verb} {self.table.name}", digest.row_count, count)
        return digest

    def _copy_after(self, server: PostgresServer, kept: RowDigest) -> RowDigest | None:
        """Return the digest of all rows; None if the table does not begin with the kept ones."""
        with server.lines(self.query) as lines:
            if self._digest("comparing", itertools.islice(lines, kept.row_count), kept.row_count) != kept:
                self.report.note(f"{self.table.name} has changed since the last run, and is copied again")
                for _ in lines:  # to cancel the query would end the snapshot
                    pass
                return None
            if kept.row_count:
                self.report.note(f"{self.table.name}: keeping {kept.row_count:,} rows of the last run")
            while True:
                limit, before = max(FIRST_ROW_COUNT, kept.row_count // 2), kept.row_count
                with writing(self.database) as engine, self._without_triggers(engine):
                    if not before:
                        self._start(engine)
                    for chunk in chunks(itertools.islice(lines, limit)):
                        engine.executemany(self.codec.insert, self.codec.rows(chunk))
                        kept = kept.plus(chunk)
                        self.report.progress(f"copying {self.table.name}", kept.row_count, self.estimated_count)
                    self._save(engine, kept)
                    if kept.row_count < before + limit:
                        self._build_indexes(engine)
                        return kept

    @contextlib.contextmanager
    def _without_triggers(self, engine: apsw.Connection) -> Iterator[None]:
        """The effects of the application's triggers are among the copied rows already. After an error, roll back."""
        attached = self.catalog.attached(self.table.name, "trigger")
        triggers = [
            one for one in attached if one.name.startswith(formats.GUARD_PREFIX) or not HELPER.fullmatch(one.name)
        ]
        for one in triggers:
            engine.execute(f"DROP TRIGGER {quoted(one.name)}")
        # Old rows need not satisfy a check that is NOT VALID, and SQLite can only ignore all checks.
        engine.pragma("ignore_check_constraints", any(one.check and not one.is_valid for one in self.table.constraints))
        yield
        for one in triggers:
            engine.execute(one.sql)

    def _save(self, engine: apsw.Connection, digest: RowDigest) -> None:
        update = f"UPDATE {PROGRESS_TABLE} SET row_count = ?, total = ? WHERE name = ?"
        engine.execute(update, (digest.row_count, str(digest.total), self.table.name))

    def _start(self, engine: apsw.Connection) -> None:
        indexes = {
            one.name: self.catalog.by_name[folded(one.name)].sql for one in self.table.indexes if not one.is_unique
        }
        for name in indexes:
            engine.execute(f"DROP INDEX {quoted(name)}")
        update = f"UPDATE {PROGRESS_TABLE} SET indexes = json_patch(indexes, ?) WHERE name = ?"
        engine.execute(update, (json.dumps(indexes), self.table.name))
        engine.execute(f"DELETE FROM {quoted(self.table.name)}")

    def _build_indexes(self, engine: apsw.Connection) -> None:
        indexes = engine.execute(f"SELECT indexes FROM {PROGRESS_TABLE} WHERE name = ?", (self.table.name,)).get
        for name, definition in json.loads(indexes).items():
            self.report.progress(f"building the index {name}", 0, 0)
            engine.execute(definition)
        engine.execute(f"UPDATE {PROGRESS_TABLE} SET indexes = '{{}}' WHERE name = ?", (self.table.name,))
