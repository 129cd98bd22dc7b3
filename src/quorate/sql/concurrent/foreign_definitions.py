"""How a long transaction sees the definitions of others without replaying its own log each time.

A definition or TRUNCATE has no row log, but its record names the tables whose rows it may have changed.
A follower (`following.py`) copies the changed definitions into its own pages, and leaves the rows of all those tables
*missing*. Each statement first names the tables that it needs. If one of them is missing, the transaction replays its
log on the real pages after all, as it does before it commits.

A table that it has needed never becomes missing, so a statement can move on while it runs. In PostgreSQL the
transaction would have locked such a table, and the definition would have waited.
"""

from collections.abc import Iterable
from typing import Final

import apsw

from quorate.sql.concurrent.side_views import side_view
from quorate.sql.databases.sessions import Session
from quorate.sqlbase.core import TERMS_PREFIX, Head, SchemaListing, Tokens, View, folded, formats

STATISTICS: Final = ("sqlite_stat1", "sqlite_stat4")
"""Any definition may change them without a lock."""


def listing_of(session: Session, head: Head) -> SchemaListing:
    """Return the schema of a version that the connection does not show."""
    known = session.store.listing
    if known is None or known[0] != head.schema:
        with side_view(session, View(head)) as engine:
            known = (head.schema, SchemaListing.read(engine))
        session.store.listing = known
    listing: SchemaListing = known[1]
    return listing


def _definitions(listing: SchemaListing) -> set[tuple[str, str]]:
    return {(folded(one.table), one.sql) for one in listing.rows.values() if not one.name.startswith("sqlite_")}


def term_tables(listing: SchemaListing, table: str) -> list[str]:
    """Return the names in the triggers of a table that belong to its term indexes, and so have no locks."""
    triggers = (Tokens(one.sql) for one in listing.by_table.get(table, {}).values() if one.kind == "trigger")
    names = (tokens.name(place) for tokens in triggers for place in range(len(tokens)))
    return [name for name in names if name.startswith(TERMS_PREFIX)]


class SchemaDifference:
    """What has changed between two schemas. Names are folded."""

    def __init__(self, old: SchemaListing, new: SchemaListing) -> None:
        self._old = old
        self.new = new
        self._changed = set() if old is new else _definitions(old) ^ _definitions(new)
        # Tables and views; also for their indexes and triggers.
        self.tables = {table for table, _ in self._changed}

    @property
    def replaced_functions(self) -> set[str]:
        """The stored functions that were changed or dropped."""
        prefix = formats.FUNCTION_PREFIX
        return {one.removeprefix(prefix) for one in self.tables if one.startswith(prefix) and one in self._old.by_name}

    def concerns(self, tables: Iterable[str]) -> bool:
        """Return whether one of some tables has changed, or a table that refers to it."""
        concerned = set(self.tables)
        for _, text in self._changed:
            tokens = Tokens(text)
            concerned.update(tokens.name(at + 1) for at, word in enumerate(tokens.words) if word == "references")
        return not concerned.isdisjoint(map(folded, tables))

    @property
    def can_be_copied(self) -> bool:
        """Whether `copy_to` is possible. Only its module can create a virtual table and the tables with its data."""
        virtual = (one for side in (self._old, self.new) for one in side.special.values() if not one.root_page)
        return not any(one.kind == "table" and folded(one.name) in self.tables for one in virtual)

    def copy_to(self, engine: apsw.Connection) -> None:
        """Give the new schema to an engine that has the old one, and whose pages will never be committed."""
        was_writable = engine.config(apsw.SQLITE_DBCONFIG_WRITABLE_SCHEMA, -1)
        engine.config(apsw.SQLITE_DBCONFIG_WRITABLE_SCHEMA, 1)
        try:  # DROP TABLE would read all pages of the table
            names = [(name,) for name in sorted(self.tables)]
            engine.executemany("DELETE FROM main.sqlite_schema WHERE tbl_name = ? COLLATE NOCASE", names)
        finally:
            engine.config(apsw.SQLITE_DBCONFIG_WRITABLE_SCHEMA, was_writable)
        engine.pragma("schema_version", engine.pragma("schema_version") + 1)
        engine.execute("SELECT 1 FROM main.sqlite_schema LIMIT 0")  # makes SQLite read the schema again
        for _, one in sorted(self.new.rows.items()):
            if one.sql and folded(one.table) in self.tables:
                engine.execute(one.sql, can_cache=False)
