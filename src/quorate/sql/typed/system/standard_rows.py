"""The rows of information_schema."""

from collections.abc import Iterator
from functools import cache, partial
from typing import Final

from quorate.sql.typed.schema.columns import INTEGER_BITS
from quorate.sql.typed.system.definitions import DefinitionTexts
from quorate.sql.typed.system.objects import NAMESPACES, PUBLIC, TABLE, TEMPORARY, VIEW, PgRelation, Row, has_default
from quorate.sql.typed.system.snapshot import CatalogSnapshot, database_rows, relation_rows
from quorate.sql.typed.system.view_texts import view_text
from quorate.sql.typed.type_oids import PG_TYPES
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, ConstraintDefinition
from quorate.sqlbase.values import SqlType

_BITS: Final = INTEGER_BITS | {"float4": 24, "float8": 53}
_CHARACTER_BYTES_MAX: Final = 4
_TEXT_BYTES_MAX: Final = 1 << 30
_KEYS: Final = ("primary key", "unique", "foreign key")


def _yes(is_true: object) -> str:
    return "YES" if is_true else "NO"


def full_name(snapshot: CatalogSnapshot, prefix: str, schema: str, name: str) -> Row:
    """Return the three columns by which the standard names an object."""
    return {f"{prefix}_catalog": snapshot.session.store.name, f"{prefix}_schema": schema, f"{prefix}_name": name}


def _table(snapshot: CatalogSnapshot, relation: PgRelation) -> Row:
    return full_name(snapshot, "table", relation.schema, relation.name)


def _is_writable(relation: PgRelation) -> str:
    return _yes(relation.kind == TABLE and relation.schema in (PUBLIC, TEMPORARY))


@database_rows("information_schema.schemata")
def _schemata(snapshot: CatalogSnapshot) -> Iterator[Row]:
    for name in snapshot.objects.schemas:
        yield {"catalog_name": snapshot.session.store.name, "schema_name": name, "schema_owner": snapshot.settings.user}


@relation_rows("information_schema.tables", "table_name")
def _tables(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    if kind := {TABLE: "BASE TABLE", VIEW: "VIEW"}.get(relation.kind):
        if relation.schema == TEMPORARY:
            kind = "LOCAL TEMPORARY"
        yield _table(snapshot, relation) | {"table_type": kind, "is_insertable_into": _is_writable(relation)}


@relation_rows("information_schema.views", "table_name")
def _views(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    if relation.kind == VIEW:
        yield _table(snapshot, relation) | {
            "view_definition": cache(partial(view_text, snapshot.objects.catalog, relation)),
            "is_updatable": "NO",
            "is_insertable_into": "NO",
        }


def _sizes(kind: SqlType) -> Row:
    first, second, *_ = (*kind.modifiers, None, None)
    if kind.name in ("text", "varchar", "bpchar"):
        size_bytes = first * _CHARACTER_BYTES_MAX if first else _TEXT_BYTES_MAX
        return {"character_maximum_length": first, "character_octet_length": size_bytes}
    if kind.name in _BITS:
        scale = 0 if kind.name in INTEGER_BITS else None
        return {"numeric_precision": _BITS[kind.name], "numeric_precision_radix": 2, "numeric_scale": scale}
    if kind.name == "numeric":
        return {"numeric_precision": first, "numeric_precision_radix": 10, "numeric_scale": second}
    if kind.name in ("time", "timestamp", "timestamptz", "interval"):
        return {"datetime_precision": 6 if first is None else first}
    return {"datetime_precision": 0} if kind.name == "date" else {}


def standard_type(snapshot: CatalogSnapshot, oid: int) -> Row:
    """Return the columns that name a type."""
    row = snapshot.row("pg_type", "oid", oid)
    schema = "pg_catalog" if row["typnamespace"] == NAMESPACES["pg_catalog"] else PUBLIC
    if row["typcategory"] == "A":
        kind = "ARRAY"
    else:
        kind = "USER-DEFINED" if schema == PUBLIC else PG_TYPES[row["typname"]].spelling
    return full_name(snapshot, "udt", schema, row["typname"]) | {"data_type": kind}


def _identity(relation: PgRelation, column: ColumnDefinition) -> Row:
    sequence = next((one.sequence for one in relation.dependents if one.column is column), None)
    if sequence is None or column.identity in ("", "serial"):
        return {"is_identity": "NO", "identity_cycle": "NO"}
    return {
        "is_identity": "YES",
        "identity_generation": column.identity.upper(),
        "identity_start": str(sequence.start),
        "identity_increment": str(sequence.increment),
        "identity_maximum": str(sequence.highest),
        "identity_minimum": str(sequence.lowest),
        "identity_cycle": _yes(sequence.cycles),
    }


@relation_rows("information_schema.columns", "table_name")
def _columns(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    objects = snapshot.objects
    for number, column in enumerate(relation.table.columns if relation.kind in (TABLE, VIEW) else (), 1):
        row = {
            **_table(snapshot, relation),
            **standard_type(snapshot, objects.numbers_of(column).oid),
            **_sizes(objects.type_of(column)),
            **_identity(relation, column),
            "column_name": column.name,
            "ordinal_position": number,
            "is_nullable": _yes(column.is_nullable),
            "dtd_identifier": str(number),
            "is_generated": "ALWAYS" if column.generated else "NEVER",
            "is_updatable": _is_writable(relation),
        }
        if has_default(column):
            text = partial(DefinitionTexts(objects, relation).default, column)
            row["generation_expression" if column.generated else "column_default"] = text
        if column.collation not in ("", "default"):
            collation = snapshot.row("pg_collation", "collname", column.shown_collation)
            schema = PUBLIC if collation["collnamespace"] == NAMESPACES[PUBLIC] else "pg_catalog"
            row |= full_name(snapshot, "collation", schema, column.shown_collation)
        yield row


@relation_rows("information_schema.sequences", "sequence_name")
def _sequences(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    if (row := relation.sequence) and (relation.column is None or relation.column.identity in ("", "serial")):
        yield {
            **full_name(snapshot, "sequence", relation.schema, relation.name),
            **_sizes(SqlType(row.type)),
            "data_type": PG_TYPES[row.type].spelling,
            "start_value": str(row.start),
            "minimum_value": str(row.lowest),
            "maximum_value": str(row.highest),
            "increment": str(row.increment),
            "cycle_option": _yes(row.cycles),
        }


def _constraints(
    snapshot: CatalogSnapshot, relation: PgRelation, *kinds: str
) -> Iterator[tuple[ConstraintDefinition, Row]]:
    """Yield the constraints of some kinds with their names. The standard also has the kind "not null"."""
    found = list(relation.constraints)
    if "not null" in kinds and relation.kind == TABLE:
        for number, column in enumerate(relation.table.columns, 1):
            if not column.is_nullable:
                name = f"{NAMESPACES[relation.schema]}_{relation.oid}_{number}_not_null"
                found.append(ConstraintDefinition(name, "not null", (column.name,)))
    for one in found:
        if one.kind in kinds:
            yield one, full_name(snapshot, "constraint", relation.schema, one.name)


@relation_rows("information_schema.table_constraints", "table_name")
def _table_constraints(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    for one, name in _constraints(snapshot, relation, *_KEYS, "check", "not null"):
        yield {
            **name,
            **_table(snapshot, relation),
            "constraint_type": one.kind.upper() if one.kind in _KEYS else "CHECK",
            "is_deferrable": _yes(one.is_deferrable),
            "initially_deferred": _yes(one.is_deferred),
            "nulls_distinct": _yes(not one.index or one.index.are_nulls_distinct) if one.kind == "unique" else None,
        }


@relation_rows("information_schema.check_constraints")
def _checks(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    texts = DefinitionTexts(snapshot.objects, relation)
    for one, name in _constraints(snapshot, relation, "check", "not null"):
        clause = texts.constraint(one).removeprefix("CHECK ") if one.check else f"{one.columns[0]} IS NOT NULL"
        yield name | {"check_clause": clause}


@relation_rows("information_schema.key_column_usage", "table_name")
def _key_columns(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    for one, name in _constraints(snapshot, relation, *_KEYS):
        target = snapshot.objects.index_of(relation, one)
        for place, column in enumerate(one.columns):
            row = name | _table(snapshot, relation) | {"column_name": column, "ordinal_position": place + 1}
            if one.parent and target and target.index:
                keys = list(map(folded, target.index.columns))
                row["position_in_unique_constraint"] = keys.index(folded(one.parent_columns[place])) + 1
            yield row


@relation_rows("information_schema.constraint_column_usage")
def _used_columns(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    for one, name in _constraints(snapshot, relation, *_KEYS, "check"):
        table = _table(snapshot, snapshot.objects.tables.get(folded(one.parent), relation))
        yield from (name | table | {"column_name": column} for column in one.parent_columns or one.columns)


@relation_rows("information_schema.referential_constraints")
def _references(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    for one, name in _constraints(snapshot, relation, "foreign key"):
        row = name | {"update_rule": one.on_update.upper(), "delete_rule": one.on_delete.upper()}
        if (target := snapshot.objects.index_of(relation, one)) and target.constraint:
            row |= full_name(snapshot, "unique_constraint", target.schema, target.name)
        yield row
