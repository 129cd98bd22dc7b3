"""Keeps a plain file equal to a database, and fetches only the pages of tables that have changed.

The pages themselves cannot be copied, because indexes are sorted by collations that other programs lack. So the file
is an ordinary database in WAL mode, and each update is one transaction of it. Readers never wait for that.

The file lists the subtrees of each table whose rows it has. If it lists one, then it also lists all below it, and its
rows with those rowids are the rows in those pages, with the tags that it lists too. An update first forgets the pages
with new tags, and all above them. It then walks down from each root, and copies the leaves that are not listed. The
rule holds after every step. So an update whose version has expired goes on with a later one, and keeps its work.
"""

import contextlib
import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Final, cast

import apsw

from quorate.kernel.errors import HistoryCollected, UsageError
from quorate.sql.databases import Database
from quorate.sql.files import check_target, snapshot
from quorate.sql.plain.schema import PlainObject, create, drop, plain_objects
from quorate.sql.plain.table_pages import Subtree, children, overflow_pages
from quorate.sqlbase.core import BLOCK_BYTES, FANOUT, Head, block_count, quoted, tag_at

_MARK: Final = b"QuoM"
# The height of a leaf is 0. Pages that count as a part of a leaf have -1.
_STATE: Final = f"""
PRAGMA application_id = {int.from_bytes(_MARK)};
CREATE TABLE IF NOT EXISTS _quorate_objects (name text PRIMARY KEY, kind text, source text);
CREATE TABLE IF NOT EXISTS _quorate_tags (run integer PRIMARY KEY, tag blob, tags blob);
CREATE TABLE IF NOT EXISTS _quorate_pages (page integer PRIMARY KEY, low int, high int, name text, height int);
CREATE INDEX IF NOT EXISTS _quorate_spans ON _quorate_pages (name, height, high);
"""
# Subtrees of one height do not overlap. So only the first one that reaches the end of a span can go beyond it.
_FORGET: Final = """DELETE FROM _quorate_pages WHERE name = ?1 AND height = ?2 AND low <= ?4 AND high BETWEEN ?3 AND
coalesce((SELECT min(high) FROM _quorate_pages WHERE name = ?1 AND height = ?2 AND high >= ?4), ?4)"""
_HEIGHT: Final = "SELECT height FROM _quorate_pages WHERE page = ? AND low = ? AND high = ? AND name = ?"


class Mirror:
    """One file. The connection must have no isolation level, and needs only the right to read."""

    def __init__(self, database: Database, path: Path, *, replace: bool = False) -> None:
        # The views that the file lacks.
        self.left_out: list[str] = []
        self._database, self._path, self._head = database, path, Head()
        self._schema, self._objects = b"", list[PlainObject]()
        self._page_bytes = self._usable_bytes = 0
        with self._writing():
            if not _is_mirror(path):
                check_target(path, replace=replace)
                path.resolve().unlink(missing_ok=True)
            self._file = apsw.Connection(str(path.resolve()))
            self._file.set_busy_timeout(60_000)
            self._file.execute(_STATE)
            for name, value in {"journal_mode": "wal", "synchronous": "normal", "journal_size_limit": 1 << 26}.items():
                self._file.pragma(name, cast("str | int", value))

    def close(self) -> None:
        """Close the file."""
        self._file.close()

    @contextlib.contextmanager
    def _writing(self) -> Iterator[None]:
        try:
            yield
        except (OSError, apsw.Error, UnicodeDecodeError) as cause:
            raise UsageError(f"{self._path} cannot be written: {cause}") from cause

    def update(self) -> bool:
        """Bring the file to the latest commit, and return whether there was a new one. An error changes nothing."""
        with snapshot(self._database):
            if self._database._file.view.head.tag == self._head.tag:
                return False
        with self._writing():
            self._file.execute("BEGIN IMMEDIATE")
            try:
                while (head := self._attempt()) is None:
                    pass
                self._file.execute("COMMIT")
            finally:
                if self._file.in_transaction:
                    self._file.execute("ROLLBACK")
        self._head = head
        return True

    def _attempt(self) -> Head | None:
        """Return the version that the file now has; None if it has expired meanwhile."""
        database = self._database
        try:
            with snapshot(database), database._using() as engine:
                head = database._file.view.head
                if not head.size_bytes:
                    raise UsageError(f"the database {database.name!r} was dropped; {self._path} keeps its last state")
                self._page_bytes = engine.pragma("page_size")
                self._usable_bytes = self._page_bytes - head.header[20]
                if head.schema != self._schema:
                    (self._objects, self.left_out), self._schema = plain_objects(engine), head.schema
                self._forget_changed(head)
                self._update_objects()
        except (HistoryCollected, sqlite3.OperationalError) as error:
            if isinstance(error, HistoryCollected) or isinstance(error.__cause__, HistoryCollected):
                return None
            raise
        return head

    def _forget_changed(self, head: Head) -> None:
        file, session = self._file, self._database._file.session
        pages, runs = session.store.pages, range(-(-block_count(head.size_bytes) // FANOUT))
        known = {row[0]: row[1] for row in file.execute("SELECT run, tag FROM _quorate_tags")}
        # The tag of a run does not cover its latest writes.
        unsettled = {number // FANOUT for number in head.recent}
        for run, tag in session.runner.run(pages.tags(head, 1, runs)).items():
            if known.get(run) == tag and run not in unsettled:
                continue
            old = file.execute("SELECT tags FROM _quorate_tags WHERE run = ?", (run,)).get
            new = session.runner.run(pages.tags(head, 0, range(run * FANOUT, (run + 1) * FANOUT)))
            for block in (number for number, one in new.items() if old and tag_at(old, number) != one):
                ends = [(block * BLOCK_BYTES + offset) // self._page_bytes + 1 for offset in (0, BLOCK_BYTES - 1)]
                for *tree, name, height in list(
                    file.execute("SELECT * FROM _quorate_pages WHERE page BETWEEN ? AND ?", ends)
                ):
                    self._forget(name, Subtree(*tree), height)
            row = (run, None if run in unsettled else tag, b"".join(new.values()))
            file.execute("REPLACE INTO _quorate_tags VALUES (?, ?, ?)", row)

    def _forget(self, name: str, tree: Subtree, height: int) -> None:
        """Forget the subtrees that overlap one, from a height upwards."""
        while True:
            self._file.execute(_FORGET, (name, height, tree.low, tree.high))
            if height >= 0 and not self._file.changes():
                return
            height += 1

    def _update_objects(self) -> None:
        # A new column or default changes rows without a write of their pages.
        file = self._file
        wanted = {
            one.name: f"{one.definition} {one.entry and one.entry.sql} {self._page_bytes}" for one in self._objects
        }
        present = {name for (name,) in file.execute("SELECT name FROM sqlite_schema")}
        for name, kind, source in list(file.execute("SELECT * FROM _quorate_objects")):
            if wanted.get(name) != source or name not in present:
                drop(file, kind, name)
                file.execute("DELETE FROM _quorate_objects WHERE name = ?", (name,))
                file.execute("DELETE FROM _quorate_pages WHERE name = ?", (name,))
        present = {
            name for (name,) in file.execute("SELECT name FROM sqlite_schema JOIN _quorate_objects USING (name)")
        }
        for one in self._objects:
            if one.name not in present:
                create(file, one.kind, one.name, one.definition)
                file.execute("REPLACE INTO _quorate_objects VALUES (?, ?, ?)", (one.name, one.kind, wanted[one.name]))
            if one.entry is not None:
                self._walk(one, Subtree(one.entry.root_page))

    def _read(self, number: int) -> bytes:
        return self._database._file.xRead(self._page_bytes, (number - 1) * self._page_bytes)[: self._usable_bytes]

    def _walk(self, table: PlainObject, tree: Subtree) -> int:
        """Make the rows of a subtree current, and return its height. A table without rowids counts as one leaf."""
        height: int | None = self._file.execute(_HEIGHT, (*tree, table.name)).get
        if height is not None and height >= 0:
            return height
        page = self._read(tree.page)
        height = max((self._walk(table, child) + 1 for child in children(page, tree) if table.rowid), default=0)
        self._forget(table.name, tree, height or -1)
        if not height:
            self._copy_leaf(table, tree, page)
        self._file.execute("REPLACE INTO _quorate_pages VALUES (?, ?, ?, ?, ?)", (*tree, table.name, height))
        return height

    def _copy_leaf(self, table: PlainObject, tree: Subtree, page: bytes) -> None:
        source, parts = self._database.engine, overflow_pages(page, self._read)
        where, bounds = (f"WHERE {quoted(table.rowid)} BETWEEN ? AND ?", tree[1:]) if table.rowid else ("", ())
        self._file.execute(f"DELETE FROM {quoted(table.name)} {where}", bounds)
        # Without the limit, SQLite would fetch the next leaf to see that its rows are beyond the bounds.
        table.copy_rows(source, self._file, where and f"{where} LIMIT {int.from_bytes(page[3:5])}", bounds)
        if not table.rowid:
            parts = (number for (number,) in source.execute("SELECT pageno FROM dbstat WHERE name = ?", (table.name,)))
        rows = [(number, tree.low, tree.high, table.name) for number in parts]
        self._file.executemany("REPLACE INTO _quorate_pages VALUES (?, ?, ?, ?, -1)", rows)


def _is_mirror(path: Path) -> bool:
    """An empty file counts too: the sqlite3 shell leaves one if it comes first."""
    if not path.is_file():
        return False
    with contextlib.closing(apsw.Connection(str(path.resolve()), apsw.SQLITE_OPEN_READWRITE)) as file:
        file.set_busy_timeout(5000)
        with contextlib.suppress(apsw.NotADBError, apsw.CorruptError):
            return not path.stat().st_size or bool(file.pragma("application_id") == int.from_bytes(_MARK))
    return False
