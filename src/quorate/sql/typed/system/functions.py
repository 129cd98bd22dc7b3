"""The functions that describe an object by its OID. As in PostgreSQL, an unknown OID gives NULL."""

from functools import partial

from quorate.sql.databases.store import store_of
from quorate.sql.typed.schema.index_texts import HELPER
from quorate.sql.typed.system.aliases import is_hidden
from quorate.sql.typed.system.definitions import DefinitionTexts
from quorate.sql.typed.system.layouts import system_tables
from quorate.sql.typed.system.objects import NAMESPACES, OWNER_OID, PUBLIC, TABLE, TEMPORARY, PgRelation
from quorate.sql.typed.system.snapshot import CatalogSnapshot, catalog_function
from quorate.sql.typed.system.view_texts import view_text
from quorate.sqlbase.core import quoted
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.schema_model import IndexPart
from quorate.sqlbase.values import dumped, sql_error


@catalog_function("pg_table_is_visible")
def _is_table_visible(snapshot: CatalogSnapshot, oid: int) -> bool | None:
    relation = snapshot.objects.by_oid.get(oid)
    if relation is None:
        return None
    return relation.schema != "information_schema" and not is_hidden(snapshot, "regclass", oid)


def _is_visible(kind: str, snapshot: CatalogSnapshot, oid: int) -> bool | None:
    return not is_hidden(snapshot, f"reg{kind}", oid) if snapshot.rows(f"pg_{kind}", "oid", oid) else None


for _kind, _table in {"type": "type", "function": "proc", "collation": "collation", "opclass": "opclass"}.items():
    catalog_function(f"pg_{_kind}_is_visible")(partial(_is_visible, _table))


@catalog_function("pg_relation_is_publishable")
def _is_publishable(snapshot: CatalogSnapshot, oid: int) -> bool | None:
    relation = snapshot.objects.by_oid.get(oid)
    return None if relation is None else (relation.kind, relation.schema) == (TABLE, PUBLIC)


@catalog_function("current_schemas")
def _current_schemas(snapshot: CatalogSnapshot, with_implicit: int) -> str:
    names = [TEMPORARY if one == "pg_temp" else one for one in snapshot.settings.search_path.schemas]
    if with_implicit:
        names = [one for one in (TEMPORARY, "pg_catalog") if one not in names] + names
    return dumped([name for name in names if name in snapshot.objects.schemas])


@catalog_function("pg_my_temp_schema")
def _temporary_schema(snapshot: CatalogSnapshot) -> int:
    return NAMESPACES[TEMPORARY] if TEMPORARY in snapshot.objects.schemas else 0


@catalog_function("pg_get_userbyid")
def _user_name(snapshot: CatalogSnapshot, oid: int) -> str:
    if oid == OWNER_OID:
        return snapshot.settings.user
    return str(snapshot.row("pg_roles", "oid", oid).get("rolname", f"unknown (OID={oid})"))


@catalog_function("pg_encoding_to_char")
def _encoding_name(_snapshot: CatalogSnapshot, number: int) -> str:
    if (name := {-1: "", 0: "SQL_ASCII", 6: "UTF8"}.get(number)) is None:
        raise unsupported(f"the encoding {number}")
    return name


@catalog_function("col_description")
def _column_comment(snapshot: CatalogSnapshot, oid: int, number: int) -> str | None:
    rows = snapshot.rows("pg_description", "objoid", oid)
    return next((row["description"] for row in rows if row["objsubid"] == number), None)


@catalog_function("obj_description")
def _comment(snapshot: CatalogSnapshot, oid: int, table: str = "") -> str | None:
    found = snapshot.row("pg_description", "objoid", oid)
    if table and (table not in system_tables() or system_tables()[table].oid != found.get("classoid")):
        return None
    return _column_comment(snapshot, oid, 0)


@catalog_function("pg_get_constraintdef")
def _constraint_text(snapshot: CatalogSnapshot, oid: int, is_pretty: int = 0) -> str | None:
    if (found := snapshot.objects.constraints.get(oid)) is None:
        return None
    return DefinitionTexts(snapshot.objects, found.relation, is_pretty=bool(is_pretty)).constraint(found.definition)


@catalog_function("pg_get_indexdef")
def _index_text(snapshot: CatalogSnapshot, oid: int, number: int = 0, is_pretty: int = 0) -> str | None:
    if (relation := snapshot.objects.by_oid.get(oid)) is None or relation.index is None:
        return None
    texts = DefinitionTexts(snapshot.objects, relation, is_pretty=bool(is_pretty))
    if number == 0:
        return texts.index()
    parts = (*relation.index.parts, *map(IndexPart, relation.index.include))
    return texts.key(parts[number - 1]) if 1 <= number <= len(parts) else ""


@catalog_function("pg_index_column_has_property")
def _has_property(snapshot: CatalogSnapshot, oid: int, number: int, name: str) -> bool | None:
    relation = snapshot.objects.by_oid.get(oid)
    if relation is None or relation.index is None or not 1 <= number <= len(relation.index.parts):
        return None
    part = relation.index.parts[number - 1]
    direction, nulls = ("desc", "first") if part.is_descending else ("asc", "last")
    if name.lower() not in ("orderable", "asc", "desc", "nulls_first", "nulls_last"):
        raise unsupported(f'the property "{name:.50}" of an index')
    return relation.index.method == "btree" and name.lower() in ("orderable", direction, f"nulls_{part.nulls or nulls}")


@catalog_function("pg_get_viewdef")
def _view_text(snapshot: CatalogSnapshot, oid: int, is_pretty: int = 0) -> str | None:
    relation = snapshot.objects.by_oid.get(oid)
    return None if relation is None else view_text(snapshot.objects.catalog, relation, is_pretty=bool(is_pretty))


# -- sizes --------


def _size_bytes(snapshot: CatalogSnapshot, relation: PgRelation, name: str) -> int:
    """Count the pages of a tree, which reads them all."""
    schema = "temp" if relation.schema == TEMPORARY else "main"
    return sum(size for (size,) in snapshot.run("SELECT pgsize FROM dbstat(?, 1) WHERE name = ?", (schema, name)))


@catalog_function("pg_relation_size", "pg_table_size")
def _own_size(snapshot: CatalogSnapshot, oid: int) -> int | None:
    if (relation := snapshot.objects.by_oid.get(oid)) is None:
        return None
    names = [relation.name]
    for entry in snapshot.objects.catalog.entries if relation.index else ():
        if (helper := HELPER.fullmatch(entry.name)) and helper[1] == relation.name:
            names.append(entry.name)
        elif entry.table == relation.table.name and not entry.sql and relation.constraint:  # SQLite has named it
            columns = tuple(row[2] for row in snapshot.run(f"PRAGMA index_info({quoted(entry.name)})"))
            if columns == relation.constraint.columns:
                names.append(entry.name)
    return sum(_size_bytes(snapshot, relation, name) for name in names)


@catalog_function("pg_indexes_size")
def _indexes_size(snapshot: CatalogSnapshot, oid: int) -> int | None:
    if (relation := snapshot.objects.by_oid.get(oid)) is None:
        return None
    return sum(_own_size(snapshot, one.oid) or 0 for one in relation.dependents)


@catalog_function("pg_total_relation_size")
def _total_size(snapshot: CatalogSnapshot, oid: int) -> int | None:
    size = _own_size(snapshot, oid)
    return None if size is None else size + (_indexes_size(snapshot, oid) or 0)


@catalog_function("pg_database_size")
def _database_size(snapshot: CatalogSnapshot, name: str) -> int:
    if not snapshot.rows("pg_database", "datname", name):
        raise sql_error("3D000", f'database "{name}" does not exist')
    own = snapshot.session.store.pages
    return snapshot.session.runner.run(store_of(own.db, own.keys.name, name).pages.read_head()).size_bytes
