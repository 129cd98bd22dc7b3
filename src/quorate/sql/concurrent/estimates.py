"""Keeps the statistics of SQLite's planner current, without writing to the database.

Before a statement whose plan depends on them, the client samples the tables in the version that the statement reads.
All its connections share the result. As nothing is stored, this needs no lock and no right to write, conflicts with
no transaction, and does not concern other clients.
"""

import sqlite3
from collections.abc import Collection
from typing import Final, NamedTuple

import apsw

from quorate.kernel import seconds
from quorate.kernel.errors import QuorateError
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.concurrent.tree_samples import TreeSample, sample_trees
from quorate.sql.concurrent.workspace import Workspace
from quorate.sqlbase.core import BLOCK_BYTES, Head, SchemaEntry, btrees, folded

# With less content than this, beyond the first page of each table and index, any plan will do.
_CONTENT_BYTES_MIN: Final = 256 << 10
_GROWTH_BYTES_MIN: Final = 64 << 10
_AGE_MAX: Final = seconds(60)
_PAGE_SIZE: Final = slice(16, 18)
_FREE_PAGE_COUNT: Final = slice(36, 40)
_STATISTICS_TABLES: Final = ("sqlite_stat4", "sqlite_stat1")


def _used_bytes(head: Head) -> int:
    return head.size_bytes - int.from_bytes(head.header[_FREE_PAGE_COUNT]) * BLOCK_BYTES


class _Rows(NamedTuple):
    """What sqlite_stat1 and sqlite_stat4 should say about a table; nothing if the stored rows are good."""

    counts: list[tuple[str, str | None, str]]
    samples: list[tuple[str, str | None, str, str, str, bytes]]


class _Estimate(NamedTuple):
    """Those rows, when they were found, and the size of the table with its indexes."""

    rows: _Rows
    head: Head
    taken_ns: int
    size_bytes: int

    def holds_for(self, head: Head, now_ns: int) -> bool:
        if head.schema != self.head.schema:
            return False
        if head.tag == self.head.tag:
            return True
        # Any growth of the database may be that of this table.
        growth_bytes = abs(_used_bytes(head) - _used_bytes(self.head))
        return now_ns - self.taken_ns < _AGE_MAX and growth_bytes < max(self.size_bytes // 2, _GROWTH_BYTES_MIN)


class Estimates:
    """The part of one connection. Tables have their folded names."""

    def __init__(self, space: Workspace) -> None:
        self._space = space
        self._wanted: set[str] = set()
        # What SQLite has. It forgets that whenever it reads the schema again.
        self._loaded: dict[str, _Rows] = {}
        self._loaded_schema = (b"", 0)

    def want(self, tables: Collection[str], head: Head, tx: RowTransaction | None) -> bool:
        """Note the tables of a statement, and return whether to `refresh` now. Otherwise a later statement does it.

        Loading ends SQLite's transaction, which must therefore have nothing to lose. And a transaction that may
        repeat its queries at the commit keeps its plans, because another order of rows would look like a conflict.
        """
        space = self._space
        if head.size_bytes < _CONTENT_BYTES_MIN or space.engine.authorizer is not None:
            return False
        self._wanted.update(tables)
        if not self._wanted or space.log or space.pending or space.has_definitions or space.temporary.has_changes:
            return False
        return tx is None or not (tx.writes_pages or tx.results)

    def refresh(self) -> None:
        """Give SQLite current statistics for the wanted tables of the shown version."""
        space = self._space
        names = sorted(self._wanted)
        self._wanted.clear()
        was_in_transaction = space.engine.in_transaction
        try:
            self._renew(names)
        except (apsw.Error, sqlite3.Error, QuorateError, *btrees.MALFORMED) as error:
            # The statement can do without. If the cause concerns it too, it will meet that itself.
            self._loaded = {}
            cause = space.file.take_failure() or error
            if isinstance(cause, apsw.InterruptError) or not isinstance(cause, Exception):
                raise cause from None
        if was_in_transaction:
            space.move(space.head)

    def _renew(self, names: list[str]) -> None:
        space = self._space
        content_bytes = space.head.size_bytes - len(space.planner.schema.entries) * BLOCK_BYTES
        if content_bytes < _CONTENT_BYTES_MIN or int.from_bytes(space.head.header[_PAGE_SIZE]) != BLOCK_BYTES:
            return
        if self._loaded_schema != (space.head.schema, space.definition_count):
            self._loaded_schema = (space.head.schema, space.definition_count)
            self._loaded = {}
        known = self._current(names)
        if any(known[name].rows != self._loaded.get(name, _Rows([], [])) for name in names):
            self._loaded = {name: one.rows for name, one in known.items() if one.head.schema == space.head.schema}
            self._load()

    def _current(self, names: list[str]) -> dict[str, _Estimate]:
        """Return the estimates of the client, after renewing those of some tables if they are due."""
        session = self._space.session
        head = self._space.head
        now_ns = session.store.presence.now()
        known: dict[str, _Estimate] = session.store.estimates
        due = [name for name in names if name not in known or not known[name].holds_for(head, now_ns)]
        if not due:
            return known
        stored = self._space.planner.schema.entries.values()
        entries = [one for one in stored if one.root_page and folded(one.table) in due]
        trees = sample_trees(
            (one.root_page for one in entries),
            lambda numbers: session.runner.run(session.store.pages.blocks(head, numbers)),
        )
        # A copy, because other threads read it.
        known = {name: one for name, one in known.items() if one.head.schema == head.schema}
        for name in due:
            own = {one: trees[one.root_page] for one in entries if folded(one.table) == name}
            known[name] = _Estimate(self._rows_of(own), head, now_ns, sum(tree.size_bytes for tree in own.values()))
        session.store.estimates = known
        return known

    def _rows_of(self, trees: dict[SchemaEntry, TreeSample]) -> _Rows:
        rows = _Rows([], [])
        if not all(self._is_analyzed(entry, tree) for entry, tree in trees.items()):
            for entry, tree in trees.items():
                index = entry.name if tree.is_index else None
                counts, samples = tree.estimates()
                rows.counts.append((entry.table, index, counts))
                rows.samples.extend((entry.table, index, *one) for one in samples)
        return rows

    def _is_analyzed(self, entry: SchemaEntry, tree: TreeSample) -> bool:
        """Return whether ANALYZE has stored its exact figures for a tree of about this size."""
        if "sqlite_stat1" not in self._space.planner.schema.entries:
            return False
        column = "idx" if entry.kind == "index" else "tbl"
        query = f"SELECT coalesce(max(CAST(stat AS INTEGER)), 0) FROM main.sqlite_stat1 WHERE {column} = ?"
        [(count,)] = self._space.engine.execute(query, (entry.name,))
        return bool(count / 1.5 <= tree.row_count <= count * 1.5)

    def _load(self) -> None:
        """SQLite takes statistics only from its tables. So write them there, and then discard the changed pages.

        It must not notice that, or it would read the schema again and forget them. Hence this drops the tables that
        it has created, restores the number of the schema, and commits in SQLite instead of rolling back.
        """
        space = self._space
        engine = space.engine
        created = [name for name in _STATISTICS_TABLES if name not in space.planner.schema.entries]
        counts = [row for rows in self._loaded.values() for row in rows.counts]
        samples = [row for rows in self._loaded.values() for row in rows.samples]
        space.reset()
        with space.without_effects(is_needed=False):
            try:
                engine.execute("BEGIN")
                version = engine.pragma("schema_version")
                engine.execute("ANALYZE main.sqlite_schema")  # creates the tables
                for name in _STATISTICS_TABLES:
                    if name not in created:
                        engine.executemany(f"DELETE FROM main.{name} WHERE tbl = ?", {row[:1]: 0 for row in counts})
                engine.executemany("INSERT INTO main.sqlite_stat1 VALUES (?, ?, ?)", counts)
                engine.executemany("INSERT INTO main.sqlite_stat4 VALUES (?, ?, ?, ?, ?, ?)", samples)
                engine.execute("ANALYZE main.sqlite_schema")  # reads them
                for name in created:
                    engine.execute(f"DROP TABLE main.{name}")
                engine.pragma("schema_version", version + 1)  # SQLite remembers one less than it is told
                space.take_changes(space.session.store.pages.new_tag())
            finally:
                space.reset()
