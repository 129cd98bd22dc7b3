"""The rows of `sqlite_schema`, arranged so that work on one table does not go over the others."""

import copy
from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

import apsw

from quorate.sqlbase.core.tokens import folded

_ROWS: Final = "SELECT rowid, type, name, tbl_name, rootpage, coalesce(sql, '') FROM {}.sqlite_schema"


class SchemaEntry(NamedTuple):
    """A row of `sqlite_schema`."""

    kind: str
    name: str
    table: str
    root_page: int
    sql: str


class SchemaListing:
    """One version of a schema. It never changes, so threads share it. Names are folded, and rowids ascend."""

    def __init__(self, rows: Iterable[tuple[int, SchemaEntry]]) -> None:
        self.rows: dict[int, SchemaEntry] = {}
        # Tables, views and indexes.
        self.by_name: dict[str, SchemaEntry] = {}
        # A table or view, with its indexes and triggers.
        self.by_table: dict[str, dict[int, SchemaEntry]] = {}
        # All but the application's stored tables and indexes: views, triggers, virtual tables and Quorate's own.
        self.special: dict[int, SchemaEntry] = {}
        self.text_length = 0
        self._table_texts: dict[int, str] = {}
        self._add(rows)

    @classmethod
    def read(cls, engine: apsw.Connection, database: str = "main") -> "SchemaListing":
        """Return the one that an engine shows."""
        return cls((row[0], SchemaEntry(*row[1:])) for row in engine.execute(_ROWS.format(database)))

    def _add(self, rows: Iterable[tuple[int, SchemaEntry]]) -> None:
        for rowid, entry in rows:
            self.rows[rowid] = entry
            self.by_table.setdefault(folded(entry.table), {})[rowid] = entry
            self.text_length += len(entry.sql)
            if entry.kind != "trigger":
                self.by_name[folded(entry.name)] = entry
            if entry.kind == "table":
                self._table_texts[rowid] = folded(entry.sql)
            if not entry.root_page or entry.name.startswith("quorate_"):
                self.special[rowid] = entry

    def renewed(self, engine: apsw.Connection, tables: Collection[str]) -> "SchemaListing":
        """Return the main schema of an engine, which differs from this one only in some keys of `by_table`."""
        if not tables:
            return self
        query = f"{_ROWS.format('main')} WHERE tbl_name COLLATE NOCASE IN ({', '.join('?' * len(tables))})"
        current = {row[0]: SchemaEntry(*row[1:]) for row in engine.execute(query, list(tables))}
        new = copy.copy(self)
        new.rows = self.rows.copy()
        new.by_name = self.by_name.copy()
        new.by_table = self.by_table.copy()
        new.special = self.special.copy()
        new._table_texts = self._table_texts.copy()
        for table in tables:
            for rowid, old in new.by_table.pop(table, {}).items():
                new._remove(rowid, old, current.get(rowid))
        new._add(current.items())
        if any(self.rows.get(rowid, one).table != one.table for rowid, one in current.items()):
            return SchemaListing(new.rows.items())  # a renamed table keeps its place in each order
        return new

    def _remove(self, rowid: int, old: SchemaEntry, successor: SchemaEntry | None) -> None:
        """Leave the keys that the successor will take, because that keeps their order."""
        self.text_length -= len(old.sql)
        if successor is None:
            del self.rows[rowid]
        elif (successor.kind, successor.name) == (old.kind, old.name):
            return
        self.special.pop(rowid, None)
        self._table_texts.pop(rowid, None)
        if old.kind != "trigger":
            del self.by_name[folded(old.name)]

    @property
    def has_virtual_table(self) -> bool:
        """Whether a module of SQLite may cache rows."""
        return any(one.kind == "table" and not one.root_page for one in self.special.values())

    def mentioning(self, name: str, *kinds: str) -> list[SchemaEntry]:
        """Return the tables, or else the views and triggers, whose definition may contain a name."""
        # Quotes in a name are doubled in the text of a definition.
        word = folded(name) if name.isidentifier() else ""
        if kinds == ("table",):
            return [self.rows[rowid] for rowid, text in self._table_texts.items() if word in text]
        assert {"view", "trigger"}.issuperset(kinds), "only these are all special"
        return [one for one in self.special.values() if one.kind in kinds and word in folded(one.sql)]
