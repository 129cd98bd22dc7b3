"""Gives views, triggers and tables without rows other definitions by creating them again.

After any other change of a definition, SQLite parses the whole schema. The migrations that build a new database make
thousands of such changes, and their tables are empty.
"""

from collections.abc import Mapping
from typing import Final, TypeAlias

import apsw

from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.stored import read_table
from quorate.sqlbase.core import SchemaEntry, folded, quoted

SchemaEdits: TypeAlias = Mapping[SchemaEntry, SchemaEntry]
"""Entries of a schema, each with the one that replaces it."""

# SQLite parses a smaller schema faster.
_ENTRY_COUNT_MIN: Final = 60
# Each CREATE and DROP searches the schema, so for more tables one parse is faster.
_TABLE_COUNT_MAX: Final = 4


def is_large(catalog: Catalog) -> bool:
    """Return whether it pays to avoid a parse of a schema."""
    return len(catalog.listing.rows) >= _ENTRY_COUNT_MIN


def create_entry(engine: apsw.Connection, entry: SchemaEntry) -> None:
    """Run a stored definition. Raise ExecTraceAbort if its text has several statements."""
    if entry.sql:  # otherwise it is an index that comes with its table
        cursor = engine.cursor()
        cursor.exec_trace = lambda _cursor, first, _parameters: first == entry.sql
        cursor.execute(entry.sql, can_cache=False)


def maybe_recreate(engine: apsw.Connection, catalog: Catalog, edits: SchemaEdits) -> bool:
    """Return False, without a change, if a table has rows, a cursor is open, or the connection lacks a function."""
    entries = _affected_entries(catalog, edits)
    tables = [one for one in entries.values() if one.kind == "table"]
    if len(tables) > _TABLE_COUNT_MAX or any(_has_rows(engine, one) for one in tables):
        return False
    if any(_would_reorder_actions(catalog, one, edits.get(one, one)) for one in tables):
        return False
    was_writable = engine.config(apsw.SQLITE_DBCONFIG_WRITABLE_SCHEMA, -1)
    engine.execute("SAVEPOINT recreation")
    try:
        last_ids = []
        if "sqlite_sequence" in catalog.by_name:
            names = [(one.name,) for one in tables]
            last_ids = engine.executemany("SELECT * FROM sqlite_sequence WHERE name = ?", names).fetchall()
        _recreate(engine, entries, edits)
        engine.executemany("INSERT INTO sqlite_sequence VALUES (?, ?)", last_ids)
    except apsw.SQLError, apsw.LockedError, apsw.ExecTraceAbort:
        engine.execute("ROLLBACK TO recreation; RELEASE recreation")
        return False
    finally:
        engine.config(apsw.SQLITE_DBCONFIG_WRITABLE_SCHEMA, was_writable)
    engine.execute("RELEASE recreation")
    return True


def _affected_entries(catalog: Catalog, edits: SchemaEdits) -> dict[int, SchemaEntry]:
    """Return what has to be created again, by ascending rowids. The triggers of a table thus keep their order."""
    found = {}
    for edited in edits:
        entries = catalog.listing.by_table[folded(edited.table)]
        if edited.kind == "trigger":
            entries = {rowid: one for rowid, one in entries.items() if one.kind == "trigger"}
        found.update(entries)
    return dict(sorted(found.items()))


def _has_rows(engine: apsw.Connection, table: SchemaEntry) -> bool:
    return bool(engine.execute(f"SELECT 1 FROM {quoted(table.name)} LIMIT 1", can_cache=False).fetchall())


def _acting_parents(table: SchemaEntry) -> set[str]:
    keys = read_table(table.sql)[0].constraints
    return {folded(one.parent) for one in keys if not one.on_delete == one.on_update == "no action"}


def _would_reorder_actions(catalog: Catalog, old: SchemaEntry, new: SchemaEntry) -> bool:
    """Return whether a later table has a referential action for the same parent.

    SQLite runs the actions of a parent by the order in which it has parsed the children. A child that is created again
    becomes the last one, but only for this connection. Its deletes could then have other results than those of others.
    """
    parents = _acting_parents(old) | _acting_parents(new)
    if not parents:
        return False
    later = set(catalog.entries[catalog.entries.index(old) + 1 :])
    children = (one for parent in sorted(parents) for one in catalog.mentioning(parent, "table") if one in later)
    return any(one.root_page and parents & _acting_parents(one) for one in children)


def _recreate(engine: apsw.Connection, entries: dict[int, SchemaEntry], edits: SchemaEdits) -> None:
    for old in entries.values():
        if old.kind != "index":
            engine.execute(f"DROP {old.kind} IF EXISTS {quoted(old.name)}", can_cache=False)
    [(last_rowid,)] = engine.execute("SELECT coalesce(max(rowid), 0) FROM sqlite_schema")
    # The entries return to their places, because exports and OIDs follow the order of the schema.
    rowids: dict[object, int] = {}
    for rowid, old in entries.items():
        new = edits.get(old, old)
        create_entry(engine, new)
        rowids[new.kind, new.name] = rowid
    engine.config(apsw.SQLITE_DBCONFIG_WRITABLE_SCHEMA, 1)
    created = engine.execute("SELECT * FROM sqlite_schema WHERE rowid > ?", (last_rowid,)).fetchall()
    if {row[:2] for row in created} != rowids.keys():
        raise apsw.SQLError("the definition has other keys")
    engine.execute("DELETE FROM sqlite_schema WHERE rowid > ?", (last_rowid,))
    insert = "INSERT INTO sqlite_schema (rowid, type, name, tbl_name, rootpage, sql) VALUES (?, ?, ?, ?, ?, ?)"
    engine.executemany(insert, [(rowids[row[:2]], *row) for row in created])
