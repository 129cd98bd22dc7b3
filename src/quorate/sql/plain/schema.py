"""The schema of a plain file. It has the rows, keys and simple indexes, and nothing that computes or checks a value."""

import contextlib
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import apsw
from apsw.ext import query_info

from quorate.sql.plain.views import plain_view
from quorate.sql.typed.exported_decimals import EXACT
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.columns import OF_SQLITE
from quorate.sql.typed.schema.editor import ENTRIES
from quorate.sql.typed.schema.identities import rowid_column
from quorate.sqlbase.core import ROWID_NAMES, TERMS_PREFIX, SchemaEntry, Tokens, folded, quoted
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, TableDefinition, listed

_AS_NUMBER: Final = {"numeric": "CAST({0} AS NUMERIC)", "interval": "pg_date_part('epoch', {0}, 'interval')"}


class PlainObject(NamedTuple):
    """A table, virtual table, index or view of a plain file."""

    name: str
    kind: str
    definition: str
    # For a table: its entry in the database, a name of its rowid if it has one, and the SQL that gives each column.
    entry: SchemaEntry | None = None
    rowid: str = ""
    values: dict[str, str] = {}  # noqa: RUF012  (never changed)

    def copy_rows(self, source: apsw.Connection, file: apsw.Connection, where: str = "", bounds: Any = ()) -> None:
        """Copy some rows of a table. A row of the file with the same key is outdated, and goes."""
        rows = source.execute(f"SELECT {', '.join(self.values.values())} FROM {quoted(self.name)} {where}", bounds)
        marks = ", ".join("?" * len(self.values))
        with contextlib.closing(rows):
            file.executemany(f"REPLACE INTO {quoted(self.name)} {listed(self.values)} VALUES ({marks})", rows)


def catalog_of(engine: apsw.Connection) -> Catalog:
    """Return the schema that an engine sees."""
    return Catalog(map(SchemaEntry._make, engine.execute(ENTRIES.format("main"))))


def as_number(column: ColumnDefinition) -> str:
    """Return SQL with `{0}` for a column that needs EXACT, or else the empty text."""
    return _AS_NUMBER.get(column.type.name, "") if column.is_typed and column.stored.declared == "text" else ""


def _can_read(engine: apsw.Connection, columns: str, table: str) -> bool:
    try:
        query_info(engine, f"SELECT {columns} FROM {quoted(table)}")
    except apsw.SQLError:
        return False
    return True


def _table(source: apsw.Connection, entry: SchemaEntry, table: TableDefinition) -> PlainObject:
    alias, items, values, exact = rowid_column(table), [], {}, {}
    for column in table.columns:
        name, stored = quoted(column.name), column.stored
        if stored.is_virtual and not _can_read(source, name, table.name):  # it needs a function of the application
            continue
        declared = {"any": "", "integer": "integer" if column == alias else "int"}.get(
            folded(stored.declared), stored.declared
        )
        if number := as_number(column):
            declared, exact[column.name + EXACT] = "numeric", name
        values[column.name] = number.format(name) or name
        items.append(f"{name} {declared}" + f" COLLATE {stored.collation}" * (stored.collation in OF_SQLITE))
    items += [f"{quoted(name)} text" for name in exact]
    if keys := [quoted(name + EXACT * (name + EXACT in exact)) for name in table.primary_key]:
        items.append(f"PRIMARY KEY ({', '.join(key + ' COLLATE binary' * (alias is None) for key in keys)})")
    items += [
        one.source.removesuffix(" NOT VALID") for one in table.constraints if one.parent and {*one.columns} <= {*values}
    ]
    has_rowid = "rowid" not in table.stored
    rowid = alias.name if alias else next((name for name in ROWID_NAMES if has_rowid and not table.column(name)), "")
    definition = f"CREATE TABLE {quoted(table.name)} ({', '.join(items)})" + " WITHOUT ROWID" * (not has_rowid)
    return PlainObject(
        table.name, "table", definition, entry, rowid, values | exact | ({rowid: quoted(rowid)} if rowid else {})
    )


def _indexes(table: TableDefinition, plain: PlainObject) -> Iterator[PlainObject]:
    """No index is unique, because a mirror replaces the rows in another order than they were changed."""
    simple = (one for one in table.all_indexes if one.method in {"btree", "hash"} and one.parts[0].column)
    names = {one.columns: f"_quorate_{one.name}" for one in table.constraints if one.kind == "unique" and not one.index}
    names |= {one.columns: one.name for one in simple}
    lists = {name: listed(columns) for columns, name in names.items() if {*columns} <= {*plain.values}}
    if not table.primary_key:  # VACUUM changes the rowids of a table without any index
        lists[f"_quorate_rowids_{table.name}"] = "(0 + 0) WHERE 0"
    for name, text in lists.items():
        yield PlainObject(name, "index", f"CREATE INDEX {quoted(name)} ON {quoted(table.name)} {text}")


def _view(entry: SchemaEntry, catalog: Catalog) -> PlainObject | None:
    return PlainObject(entry.name, "view", text) if (text := plain_view(entry.sql, catalog)) else None


def plain_objects(source: apsw.Connection) -> tuple[list[PlainObject], list[str]]:
    """Return what a plain file has, and the names of the views that it cannot have."""
    catalog, objects = catalog_of(source), list[PlainObject]()
    for entry in catalog.entries:
        if entry.kind != "table" or entry.name.startswith(("sqlite_", TERMS_PREFIX)):
            continue
        if entry.root_page and (table := catalog.describe(entry.name)):
            plain = _table(source, entry, table)
            objects += [plain, *_indexes(table, plain)]
        else:
            objects.append(PlainObject(entry.name, "virtual", entry.sql))
    views = {
        entry.name: _view(entry, catalog)
        for name in catalog.names()
        if (entry := catalog.by_name[folded(name)]).kind == "view"
    }
    with contextlib.closing(apsw.Connection(":memory:")) as trial:
        for one in filter(None, [*objects, *views.values()] if views else ()):
            create(trial, one.kind, one.name, one.definition)
        usable = {name: view for name, view in views.items() if view and _can_read(trial, "*", name)}
    return [*objects, *usable.values()], [name for name in views if name not in usable]


def _edit_schema(file: apsw.Connection, statement: str, parameters: Any) -> None:
    version = file.pragma("schema_version")
    file.pragma("writable_schema", "on")
    file.execute(statement, parameters)
    file.pragma("schema_version", version + 1)
    file.pragma("writable_schema", "reset")


def create(file: apsw.Connection, kind: str, name: str, definition: str) -> None:
    """Add an object. A virtual table gets only its entry, because its data is in ordinary tables."""
    if kind == "virtual":
        _edit_schema(file, "INSERT INTO sqlite_schema VALUES ('table', ?1, ?1, 0, ?2)", (name, definition))
    elif Tokens(definition)[0] == "create":  # as when SQLite reads a schema, nothing else in the text runs
        file.execute(query_info(file, definition).first_query)
    else:
        raise apsw.CorruptError(f"{name} has no definition")


def drop(file: apsw.Connection, kind: str, name: str) -> None:
    """Remove an object, if it exists."""
    if kind == "virtual":
        _edit_schema(file, "DELETE FROM sqlite_schema WHERE name = ? AND type = 'table'", (name,))
    else:
        file.execute(f"DROP {kind} IF EXISTS {quoted(name)}")
