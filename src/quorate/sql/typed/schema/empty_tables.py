"""Gives a table without rows another definition by creating it again.

After any other change of a table, SQLite parses the whole schema. The migrations that build a new database make
thousands of such changes, and their tables are empty.
"""

from typing import Final

import apsw

from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.model import TableDefinition
from quorate.sqlcore import folded, quoted

# SQLite parses a smaller schema faster.
_ENTRY_COUNT_MIN: Final = 60


def suits_recreation(catalog: Catalog, table: TableDefinition) -> bool:
    """Return whether it pays, and cannot change the order in which SQLite runs triggers and cascades."""
    if len(catalog.listing.rows) < _ENTRY_COUNT_MIN or catalog.attached(table.name, "trigger"):
        return False
    return all(one.on_delete == one.on_update == "no action" for one in table.constraints)


def maybe_recreate(engine: apsw.Connection, catalog: Catalog, name: str, definition: str) -> bool:
    """Return False, without a change, if a cursor is open or the connection lacks a function of the table."""
    was_writable = engine.config(apsw.SQLITE_DBCONFIG_WRITABLE_SCHEMA, -1)
    engine.execute("SAVEPOINT recreation")
    try:
        _recreate(engine, catalog, name, definition)
    except (apsw.SQLError, apsw.LockedError):
        engine.execute("ROLLBACK TO recreation; RELEASE recreation")
        return False
    finally:
        engine.config(apsw.SQLITE_DBCONFIG_WRITABLE_SCHEMA, was_writable)
    engine.execute("RELEASE recreation")
    return True


def _recreate(engine: apsw.Connection, catalog: Catalog, name: str, definition: str) -> None:
    last_ids = []
    if "sqlite_sequence" in catalog.by_name:
        last_ids = engine.execute("SELECT * FROM sqlite_sequence WHERE name = ?", (name,)).fetchall()
    engine.execute(f"DROP TABLE {quoted(name)}", can_cache=False)
    [(last_rowid,)] = engine.execute("SELECT coalesce(max(rowid), 0) FROM sqlite_schema")
    for text in (definition, *(one.sql for one in catalog.attached(name, "index"))):
        engine.execute(text, can_cache=False)
    for row in last_ids:
        engine.execute("INSERT INTO sqlite_sequence VALUES (?, ?)", row)
    # The entries return to their places, because exports and OIDs follow the order of the schema.
    rowids = {one.name: rowid for rowid, one in catalog.listing.by_table[folded(name)].items()}
    engine.config(apsw.SQLITE_DBCONFIG_WRITABLE_SCHEMA, 1)
    created = engine.execute("SELECT * FROM sqlite_schema WHERE rowid > ?", (last_rowid,)).fetchall()
    if {row[1] for row in created} != rowids.keys():
        raise apsw.SQLError("the definition has other keys")
    engine.execute("DELETE FROM sqlite_schema WHERE rowid > ?", (last_rowid,))
    insert = "INSERT INTO sqlite_schema (rowid, type, name, tbl_name, rootpage, sql) VALUES (?, ?, ?, ?, ?, ?)"
    engine.executemany(insert, [(rowids[str(row[1])], *row) for row in created])
