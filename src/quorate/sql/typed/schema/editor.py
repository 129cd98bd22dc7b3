"""Changes the stored schema for one definition, with locks on the tables that it concerns.

SQLite can alter little. But where the stored rows stay valid, the text of a definition may simply be replaced
(sqlite.org/lang_altertable.html, section 8). That takes the same time for a table of any size. SQLite then parses
the whole schema once: it forgets a single table only in DROP TABLE, which frees the rows too.
"""

import sqlite3
from collections.abc import Callable, Iterable
from functools import cached_property, partial
from typing import Any, Final, Protocol, TypeVar

import apsw

from quorate.base.common.commands import needs_format
from quorate.sql.concurrent.driver import Driver
from quorate.sql.concurrent.known_listings import DefinitionWatch, current_listing
from quorate.sql.concurrent.temporary_tables import BEGINNING, writes_only_temporary
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.typed.schema.catalog import Catalog, Hints
from quorate.sql.typed.schema.later_forms import form_of_format_3
from quorate.sql.typed.schema.recreation import SchemaEdits, is_large, maybe_recreate
from quorate.sql.typed.schema.stored import read_table, table_text
from quorate.sql.typed.temporary_sequences import TemporarySequences
from quorate.sqlbase.core import (
    DEFERS,
    SchemaListing,
    Tokens,
    folded,
    formats,
    messages,
    quoted,
)
from quorate.sqlbase.syntax.routine_model import unstorable_call
from quorate.sqlbase.syntax.schema_model import TableDefinition
from quorate.sqlbase.syntax.schema_texts import with_note
from quorate.sqlbase.values import UNSTORABLE, sql_error, uncertain

T = TypeVar("T")

ENTRIES: Final = "SELECT type, name, tbl_name, rootpage, coalesce(sql, '') FROM {}.sqlite_schema"
_KEYS: Final = """SELECT list.name, part.name, part.desc, lower(part.coll)
    FROM pragma_index_list(?) AS list, pragma_index_xinfo(list.name) AS part
    WHERE origin <> 'c' AND part.key ORDER BY 1, seqno"""


class DefinitionSite(Protocol):
    """What definitions need of a typed connection."""

    temporary_sequences: TemporarySequences
    # Set by a definition that has stored the rows of a query.
    selected_count: int

    @property
    def collation(self) -> str:
        """That of new text columns which name none."""
        ...

    @property
    def is_strict(self) -> bool:
        """False under the released engine names, whose programs may rely on what PostgreSQL refuses."""
        ...

    @property
    def time_zone(self) -> str:
        """That of the session; empty for UTC."""
        ...

    def define(self, text: str) -> None:
        """Run a definition of a sequence."""
        ...

    @property
    def driver(self) -> Driver:
        """It has an open transaction, and a savepoint that an error rolls back to."""
        ...

    def run(self, sql: str, parameters: Any = ()) -> list[Any]:
        """Run a statement of SQLite, with the locks that the driver finds for it."""
        ...

    def with_short_names(self, text: str, *, is_plain: bool = True) -> str:
        """See `long_names.py`."""
        ...

    def routines(self) -> Any:
        """Return a `RoutineRuntime`."""
        ...

    def catalog(self) -> Catalog:
        """Return the current schema."""
        ...


def _has_temporary(engine: apsw.Connection) -> bool:
    if engine.db_filename("temp") is None:
        return False
    return bool(engine.execute("SELECT 1 FROM temp.sqlite_schema LIMIT 1").fetchall())


def shown_catalog(space: Workspace, hints: Hints | None) -> Catalog:
    """Return the schema that a connection shows, with its temporary tables."""
    listing = current_listing(space)
    if not _has_temporary(space.engine):
        return Catalog(listing, hints)
    temporary = SchemaListing.read(space.engine, "temp")
    catalog = Catalog([*listing.rows.values(), *temporary.rows.values()], hints)
    catalog.temporary_names = frozenset(temporary.by_name)
    return catalog


def current_notes(catalog: Catalog, name: str) -> SchemaEdits:
    """Return the edits that bring the notes of a table and its indexes up to date, if SQLite has renamed a column."""
    entry = catalog.by_name[folded(name)]
    if not read_table(entry.sql)[1] or (table := catalog.describe(name)) is None:
        return {}
    edits = {entry: entry._replace(sql=f"CREATE TABLE {table_text(table)}")}
    for index in table.all_indexes:
        old = catalog.by_name[folded(index.name)]
        edits[old] = old._replace(sql=with_note(old.sql, index.name, index))
    return edits


class Editor:
    """See the module. Its statements run without triggers and foreign keys, and take no locks of their own."""

    def __init__(self, site: DefinitionSite, text: str) -> None:
        assert site.driver.tx is not None, "the caller has begun one"
        self.site, self.tx, self.engine = site, site.driver.tx, site.driver.space.engine
        first = site.catalog()
        self._text, self._hints = text, first.hints
        self._catalog: Catalog | None = first
        self._first_schema = self.tx.space.head.schema
        self._is_temporary = False

    def guarded(self, work: Callable[[], T]) -> T:
        """Do some work within the limits of the connection."""
        self.site.driver.clock.start(is_schema_change=True)
        return self.site.driver.guarded(self._text, work)

    def query(self, sql: str, parameters: Any = ()) -> list[Any]:
        """Run a statement that leaves the schema as it is."""
        try:
            return self.guarded(lambda: self.engine.execute(sql, parameters, can_cache=False).fetchall())
        except apsw.SQLError as error:
            if str(error).startswith("no such function"):
                self.refuse_stored_functions(sql)
            raise

    def run(self, sql: str, parameters: Any = (), edited: Iterable[str] = ()) -> list[Any]:
        """Run any statement. One that writes to `sqlite_schema` names the tables that it has `edited` there."""
        if not self.tx.writes_pages:
            assert self._is_temporary, "`lock` comes first"
            if self.guarded(lambda: writes_only_temporary(self.engine, sql, parameters)):
                self.tx.space.temporary.has_changes = True
            else:
                self.lock(keys=[messages.DATABASE])
        return self._change(partial(self.query, sql, parameters), edited)

    def _change(self, work: Callable[[], T], edited: Iterable[str] = ()) -> T:
        space = self.tx.space
        watch = DefinitionWatch(space, edited)
        try:
            with space.without_effects(), watch.watching():
                result = work()
        finally:
            self._catalog = None
        self.guarded(watch.renew_listing)
        return result

    def define_sequence(self, text: str) -> None:
        """Run a definition of a sequence that may change the defaults of tables."""
        self._catalog = None
        self.site.define(text)

    def run_with(self, switch: int, sql: str, parameters: Any = (), edited: Iterable[str] = ()) -> None:
        """Run a statement while an option of SQLite is on."""
        before = self.engine.config(switch, -1)
        self.engine.config(switch, 1)
        try:
            self.run(sql, parameters, edited)
        finally:
            self.engine.config(switch, before)

    @property
    def catalog(self) -> Catalog:
        """The schema with the changes so far."""
        if self._catalog is None:
            self._catalog = self.guarded(partial(shown_catalog, self.tx.space, self._hints))
        return self._catalog

    def schema_of(self, name: str) -> str:
        """Return "temp" or "main"."""
        has_any = self.engine.db_filename("temp") is not None
        return "temp" if has_any and self.query("SELECT 1 FROM temp.sqlite_schema WHERE name = ?", (name,)) else "main"

    # -- locks --------

    def lock(self, *tables: str, keys: Iterable[str] = ()) -> None:
        """Wait for the writers of some tables, and keep others out. The first call may show a later schema."""
        tx, space = self.tx, self.tx.space
        if self.engine.pragma("query_only"):
            raise sql_error("25006", "attempt to write a readonly database")
        names = [entry.name for name in tables if (entry := self.catalog.by_name.get(folded(name)))]
        keys = list(keys)
        concerned = [*tables, *map(messages.table_of, keys)]
        if concerned and not tx.writes_pages and all(self.schema_of(name) == "temp" for name in concerned):
            self.begin_temporary()
            return
        wanted = dict.fromkeys([*names, *(name + messages.REFERENCES for name in names), *keys], messages.WRITE)
        is_first = not tx.writes_pages
        if is_first and space.head.format < 2:  # fails while nodes may still return to a release without format 2
            self.guarded(lambda: tx.locks.ask(messages.LockRequest()))
        count = space.definition_count
        self.guarded(lambda: tx.lock_for_definition(wanted))
        if is_first and (space.head.schema != self._first_schema or space.definition_count != count):
            self._catalog = None
        if is_first and len(names) < len(tables):
            self.lock(*tables)

    def lock_definition_of(self, name: str) -> None:
        """Like `lock`, for a change of a table or index that lets its writers go on."""
        if self.schema_of(name) == "temp":
            self.begin_temporary()
        else:
            self.lock()

    def begin_temporary(self) -> None:
        """In place of `lock`, for what only this connection sees."""
        if self.engine.pragma("query_only"):
            raise sql_error("25006", "attempt to write a readonly database")
        self._is_temporary = True
        self.guarded(self.tx.space.finish_queries)
        if self.tx.branch is not None:
            self.tx.space.temporary.keep_image(BEGINNING)

    def find(self, name: str, *kinds: str) -> TableDefinition:
        """Return a table, or something of the given kinds."""
        if (table := self.catalog.describe(name)) is None:
            raise sql_error("42P01", f'relation "{name}" does not exist')
        if table.kind not in (kinds := kinds or ("table",)):
            raise sql_error("42809", f'"{name}" is not an ordinary {kinds[0]}')
        return table

    def refuse_materialized(self, *names: str) -> None:
        """Raise an error if a name is that of a materialized view, which `find` takes for a table."""
        for table in filter(None, map(self.catalog.describe, names)):
            if table.materialized_query:
                raise sql_error("42809", f'"{table.name}" is not a table, but a materialized view')

    def require_free(self, name: str, *, is_temporary: bool = False) -> None:
        """Raise an error if a table, view or index has a name."""
        if entry := self.catalog.by_name.get(folded(name)):
            error = sql_error("42P07", f'relation "{name}" already exists')
            is_same = entry.name == name and is_temporary == (folded(name) in self.catalog.temporary_names)
            raise error if is_same else uncertain(error)

    # -- the format --------

    @cached_property
    def has_library(self) -> bool:
        """Whether the database has at least format 2. An empty one gets it now."""
        [(mark,)] = self.query("PRAGMA main.application_id")
        if not mark and all(one.table.startswith(("sqlite_", "quorate_sequence")) for one in self.catalog.entries):
            self.run(f"PRAGMA main.application_id = {formats.TYPED_MARK}")
            return True
        return mark in formats.MARKED_FORMATS

    @property
    def has_format_3(self) -> bool:
        """Whether earlier clients already refuse the database."""
        return self.query("PRAGMA main.application_id") == [(formats.EXTENDED_MARK,)]

    def require_format_3(self, what: str) -> None:
        """Raise the format in this transaction, for something that earlier clients would skip or misread."""
        if self._is_temporary and self.has_format_3:
            return
        self.lock()
        if not self.has_library:
            raise _needs_upgrade(what)
        if self.has_format_3:
            return
        # Earlier nodes cannot read it either, so none of them may remain or return.
        if self.guarded(self.tx.space.session.cluster_format) < 5:
            raise sql_error("55000", needs_format(what, 5).text)
        self.run(f"PRAGMA main.application_id = {formats.EXTENDED_MARK}")

    def storable(self, definition: str) -> str:
        """Return a definition, unless other clients of this database may lack its functions or collations."""
        self.refuse_stored_functions(definition)
        if form := form_of_format_3(definition):
            self.require_format_3(form)
        if self.has_library and not any(name in definition for name in UNSTORABLE):
            return definition
        tokens = Tokens(definition)
        for place in range(len(tokens)):
            word = tokens.name(place) if tokens[place - 1] == "collate" else tokens[place] * (tokens[place + 1] == "(")
            if word in UNSTORABLE:
                raise sql_error("0A000", f"{word.removeprefix('pg_')} is supported in statements, but not in a schema")
            if word.startswith(("pg_", DEFERS)) and not self.has_library:
                raise _needs_upgrade(word)
        return definition

    def refuse_stored_functions(self, definition: str) -> None:
        """Raise an error if a compiled definition calls one."""
        functions = self.catalog.routines.functions
        tokens = Tokens(definition if functions else "")
        for place in range(1, len(tokens)):
            is_call = tokens[place].startswith('"') and tokens.text(place + 1, place + 2) == "("
            if is_call and tokens.name(place) in functions:
                raise unstorable_call(tokens.name(place))

    # -- changes in place --------

    @property
    def avoids_parses(self) -> bool:
        """Whether `recreation.py` and `native_changes.py` apply."""
        return is_large(self.catalog) and self.engine.authorizer is None and not _has_temporary(self.engine)

    def edit(self, edits: SchemaEdits) -> None:
        """Replace names and texts in one schema, with at most one parse. All rows stay as they are."""
        recreate = partial(maybe_recreate, self.engine, self.catalog, edits)
        if not (self.tx.writes_pages and self.avoids_parses and self._change(partial(self.guarded, recreate))):
            self._overwrite(edits)
        for old, new in edits.items():
            if old.kind == "table" and old.name != new.name and "sqlite_sequence" in self.catalog.by_name:
                self.run("UPDATE main.sqlite_sequence SET name = ? WHERE name = ?", (new.name, old.name))

    def _overwrite(self, edits: SchemaEdits) -> None:
        schema = self.schema_of(next(iter(edits)).name)
        [(version,)] = self.query(f"PRAGMA {schema}.schema_version")
        update = f"UPDATE {schema}.sqlite_schema SET name = ?, tbl_name = ?, sql = ? WHERE name = ? AND type = ?;"
        values: list[str | None] = []
        for old, new in edits.items():
            values += [new.name, new.table, new.sql or None, old.name, old.kind]
        tables = [one.table for one in (*edits, *edits.values())]
        self.run_with(apsw.SQLITE_DBCONFIG_WRITABLE_SCHEMA, update * len(edits), values, tables)
        # The query makes SQLite read the schema again. After `writable_schema = RESET`, a rollback would not.
        self.run(f"PRAGMA {schema}.schema_version = {version + 1}; SELECT 1 FROM {schema}.sqlite_schema LIMIT 0")

    def rewrite(self, old_name: str, definition: str, *, name: str = "", kind: str = "") -> None:
        """Replace the text of a definition, and for an index also its name."""
        if kind == "trigger":  # a temporary one comes last, and hides its namesake
            old = [one for one in self.catalog.special if (one.kind, one.name) == (kind, old_name)][-1]
        else:
            old = self.catalog.by_name[folded(old_name)]
        self.edit({old: old._replace(name=name or old.name, sql=definition)})

    def rewrite_table(self, table: TableDefinition) -> None:
        """Replace the definition of a table whose rows and native keys stay as they are."""
        self.settle(table.name)
        text = self.storable(table_text(table))
        if f"CREATE TABLE {text}" != self.catalog.by_name[folded(table.name)].sql:
            keys = self.query(_KEYS, (table.name,))
            self.rewrite(table.name, f"CREATE TABLE {text}")
            if self.query(_KEYS, (table.name,)) != keys:
                raise sql_error("0A000", f'the keys of "{table.name}" cannot be kept; copy its rows into a new table')

    def settle(self, name: str) -> None:
        """Store the `current_notes` of a table."""
        if edits := current_notes(self.catalog, name):
            self.edit(edits)

    def has_row(self, table: str, condition: str = "1", *, skipped: int = 0) -> bool:
        """Return whether more than some number of rows satisfy a condition."""
        return bool(self.query(f"SELECT 1 FROM {quoted(table)} WHERE {condition} LIMIT 1 OFFSET {skipped}"))


def _needs_upgrade(word: str) -> sqlite3.Error:
    return sql_error(
        "55000",
        f"this definition needs {word}, which a database of SQL format 1 cannot store; when all its clients have this "
        "version, run `manage.py quorate_upgrade` in a Django project, or else `quorate sql URL --upgrade`",
    )
