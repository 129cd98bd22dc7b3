"""The rows of pg_catalog about tables, views, indexes and sequences."""

from collections.abc import Iterator
from functools import cache, partial
from typing import Final

from quorate.sql.typed import sequences
from quorate.sql.typed.schema.sequence_owners import stored_cache_count
from quorate.sql.typed.system.definitions import DefinitionTexts, expression_cell, index_columns
from quorate.sql.typed.system.layouts import system_tables
from quorate.sql.typed.system.objects import (
    MATERIALIZED,
    NAMESPACES,
    PUBLIC,
    SEQUENCE,
    TABLE,
    TEMPORARY,
    VIEW,
    PgRelation,
    Row,
    has_default,
)
from quorate.sql.typed.system.operator_classes import METHODS, operator_class_oid
from quorate.sql.typed.system.snapshot import CatalogSnapshot, relation_rows
from quorate.sql.typed.system.view_texts import view_text
from quorate.sql.typed.type_oids import PG_TYPES
from quorate.sqlbase.core import folded, quoted
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, IndexPart
from quorate.sqlbase.values import BOOL, INT8, alias_form, dumped

_KINDS: Final = {"primary key": "p", "unique": "u", "foreign key": "f", "check": "c", "exclude": "x", "trigger": "t"}
_ACTIONS: Final = {"no action": "a", "restrict": "r", "cascade": "c", "set null": "n", "set default": "d"}
_IDENTITIES: Final = {"always": "a", "by default": "d"}
_OF_SEQUENCE: Final = tuple(
    ColumnDefinition(name, kind, is_nullable=False)
    for name, kind in (("last_value", INT8), ("log_cnt", INT8), ("is_called", BOOL))
)
_DESCENDING, _NULLS_FIRST = 1, 2


def _columns(snapshot: CatalogSnapshot, relation: PgRelation) -> list[ColumnDefinition]:
    if relation.index:
        return index_columns(snapshot.objects, relation)
    return list(_OF_SEQUENCE if relation.kind == SEQUENCE else relation.table.columns)


def _row_estimate(snapshot: CatalogSnapshot, relation: PgRelation) -> float:
    """Return what the planner's statistics say, or -1 if there are none."""
    if relation.kind == SEQUENCE:
        return 1.0
    counts = {}
    if "sqlite_stat1" in snapshot.objects.catalog.by_name:
        query = "SELECT idx, CAST(stat AS INTEGER) FROM main.sqlite_stat1 WHERE tbl = ?"
        counts = dict(snapshot.run(query, (relation.table.name,)))
    return float(counts.get(relation.name, max(counts.values(), default=0 if relation.index else -1)))


def _has_triggers(snapshot: CatalogSnapshot, relation: PgRelation) -> bool:
    """PostgreSQL checks foreign keys with triggers, and psql looks for such keys only if this is true."""
    return bool(
        relation.triggers
        or any(one.parent for one in relation.constraints)
        or snapshot.rows("pg_constraint", "confrelid", relation.oid)
    )


@relation_rows("pg_class", "oid", "relname")
def _classes(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    index = relation.index
    is_stored = relation.kind in (TABLE, MATERIALIZED)
    row = {
        "oid": relation.oid,
        "relname": relation.name,
        "relnamespace": NAMESPACES[relation.schema],
        "reltype": relation.oid + 1 if relation.has_rows and relation.schema in (PUBLIC, TEMPORARY) else 0,
        "relam": METHODS["heap"] if is_stored else 0,
        "reltuples": partial(_row_estimate, snapshot, relation),
        "relhasindex": any(one.index for one in relation.dependents),
        "relpersistence": "t" if relation.schema == TEMPORARY else "p",
        "relkind": relation.kind,
        "relnatts": lambda: len(_columns(snapshot, relation)),
        "relchecks": len([one for one in relation.constraints if one.check]),
        "relhastriggers": partial(_has_triggers, snapshot, relation),
        "relispopulated": relation.kind != MATERIALIZED or relation.table.is_populated,
        "relreplident": "d" if is_stored else "n",
    }
    if index:
        row |= {"relam": METHODS[index.method], "reloptions": dumped(index.options) if index.options else None}
    yield row


def storage_of(type_name: str, length: int) -> str:
    """Return the class of storage that PostgreSQL has for a type."""
    if length != -1 or type_name in ("tsquery", "int2vector", "oidvector"):
        return "p"
    return "m" if type_name in ("numeric", "inet") else "x"


@relation_rows("pg_attribute", "attrelid")
def _attributes(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    for number, column in enumerate(_columns(snapshot, relation), 1):
        kind = snapshot.objects.numbers_of(column)
        yield {
            "attrelid": relation.oid,
            "attname": column.name,
            "atttypid": kind.oid,
            "attlen": kind.length,
            "attnum": number,
            "attndims": 1 if column.type.is_array and relation.table.kind == "table" else 0,
            "atttypmod": kind.modifier,
            "attstorage": storage_of(column.type.name, kind.length),
            "attnotnull": not column.is_nullable,
            "atthasdef": has_default(column),
            "attidentity": _IDENTITIES.get(column.identity, ""),
            "attgenerated": "s" if column.generated else "",
            "attcollation": snapshot.objects.collation_of(column),
        }


@relation_rows("pg_attrdef", "adrelid")
def _defaults(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    for number, column in enumerate(relation.table.columns, 1):
        if relation.has_rows and has_default(column):
            yield {
                "oid": snapshot.objects.default_oid(relation, column),
                "adrelid": relation.oid,
                "adnum": number,
                "adbin": cache(partial(expression_cell, snapshot.objects, relation, column)),
            }


@relation_rows("pg_constraint", "conrelid")
def _constraints(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    objects = snapshot.objects
    for one in relation.constraints:
        names = [part.column for part in one.index.parts] if one.index else one.columns
        row = {
            "oid": objects.constraint_oid(relation, one.name),
            "conname": one.name,
            "connamespace": NAMESPACES[relation.schema],
            "contype": _KINDS[one.kind],
            "condeferrable": one.is_deferrable,
            "condeferred": one.is_deferred,
            "convalidated": one.is_valid,
            "conrelid": relation.oid,
            "connoinherit": not one.check,
            "conkey": dumped(list(map(relation.number_of, names))) if names else None,
            "conbin": partial(expression_cell, objects, relation, [one.check]),
            **dict.fromkeys(("confupdtype", "confdeltype", "confmatchtype"), " "),
        }
        if index := objects.index_of(relation, one):
            row["conindid"] = index.oid
        if parent := objects.tables.get(folded(one.parent)):
            row |= {
                "confrelid": parent.oid,
                "confkey": dumped(list(map(parent.number_of, one.parent_columns))),
                "confupdtype": _ACTIONS[one.on_update],
                "confdeltype": _ACTIONS[one.on_delete],
                "confmatchtype": "s",
            }
        yield row


def _order_of(part: IndexPart) -> int:
    if part.is_descending:
        return _DESCENDING if part.nulls == "last" else _DESCENDING | _NULLS_FIRST
    return _NULLS_FIRST if part.nulls == "first" else 0


@relation_rows("pg_index", "indexrelid", "indrelid")
def _indexes(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    objects = snapshot.objects
    if (index := relation.index) is None or relation.owner is None:
        return
    names = [*(part.column for part in index.parts), *index.include]
    keys = list(zip(index.parts, index_columns(objects, relation), strict=False))
    yield {
        "indexrelid": relation.oid,
        "indrelid": relation.owner.oid,
        "indnatts": len(names),
        "indnkeyatts": len(index.parts),
        "indisunique": index.is_unique,
        "indnullsnotdistinct": not index.are_nulls_distinct,
        "indisprimary": relation.constraint is not None and relation.constraint.kind == "primary key",
        "indisexclusion": index.constraint == "exclude",
        "indimmediate": not index.is_deferrable,
        "indkey": dumped(list(map(relation.number_of, names))),
        "indcollation": dumped([objects.collation_of(column) for _, column in keys]),
        "indclass": dumped([operator_class_oid(objects, index.method, *key) for key in keys]),
        "indoption": dumped(list(map(_order_of, index.parts))),
        "indexprs": partial(
            expression_cell, objects, relation, [one.expression for one in index.parts if one.expression]
        ),
        "indpred": partial(expression_cell, objects, relation, [index.condition]),
    }


@relation_rows("pg_sequence", "seqrelid")
def _sequences(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    if row := relation.sequence:
        cache_count = stored_cache_count(snapshot.objects.catalog.by_name, row.name)
        if cache_count == 1 and relation.column:
            cache_count = sequences.cache_size(relation.column.identity_options)
        yield {
            "seqrelid": relation.oid,
            "seqtypid": PG_TYPES[row.type].oid,
            "seqstart": row.start,
            "seqincrement": row.increment,
            "seqmax": row.highest,
            "seqmin": row.lowest,
            "seqcache": cache_count,
            "seqcycle": row.cycles,
        }


@relation_rows("pg_description")
def _comments(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    texts = []
    if relation.has_rows:
        texts = [relation.table.comment, *(one.comment for one in relation.table.columns)]
    elif relation.index and not relation.constraint:
        texts = [relation.index.comment]
    for number, text in enumerate(texts):
        if text:
            yield comment_row("pg_class", relation.oid, text) | {"objsubid": number}
    for one in relation.constraints:
        if one.comment:
            yield comment_row("pg_constraint", snapshot.objects.constraint_oid(relation, one.name), one.comment)
    for trigger in relation.triggers:
        if trigger.comment:
            yield comment_row("pg_trigger", snapshot.objects.trigger_oids[trigger.key], trigger.comment)


def comment_row(table: str, oid: int, text: str) -> Row:
    """Return a row of pg_description for an object in a table of the catalog."""
    return {"objoid": oid, "classoid": system_tables()[table].oid, "objsubid": 0, "description": text}


# -- the views of pg_catalog --------


def _named(snapshot: CatalogSnapshot, relation: PgRelation, prefix: str) -> Row:
    return {"schemaname": relation.schema, f"{prefix}name": relation.name, f"{prefix}owner": snapshot.settings.user}


@relation_rows("pg_tables", "tablename")
def _table_list(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    if relation.kind == TABLE:
        row = snapshot.row("pg_class", "oid", relation.oid)
        yield _named(snapshot, relation, "table") | {
            "hasindexes": row["relhasindex"],
            "hastriggers": row["relhastriggers"],
        }


def _live_count(snapshot: CatalogSnapshot, relation: PgRelation) -> int:
    if (estimate := _row_estimate(snapshot, relation)) >= 0:
        return int(estimate)
    return int(snapshot.run(f"SELECT count(*) FROM {quoted(relation.name)}")[0][0])


@relation_rows("pg_stat_user_tables", "relid", "relname")
@relation_rows("pg_statio_user_tables", "relid", "relname")
@relation_rows("pg_statio_all_tables", "relid", "relname")
def _stored_list(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    if relation.kind in (TABLE, MATERIALIZED) and relation.schema in (PUBLIC, TEMPORARY):
        yield _named(snapshot, relation, "rel") | {
            "relid": relation.oid,
            "n_live_tup": partial(_live_count, snapshot, relation),
        }


@relation_rows("pg_views", "viewname")
def _view_list(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    if relation.kind == VIEW:
        yield _named(snapshot, relation, "view") | {
            "definition": cache(partial(view_text, snapshot.objects.catalog, relation))
        }


@relation_rows("pg_matviews", "matviewname")
def _materialized_list(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    if relation.kind == MATERIALIZED:
        yield _named(snapshot, relation, "matview") | {
            "hasindexes": bool(relation.dependents),
            "ispopulated": relation.table.is_populated,
            "definition": cache(partial(view_text, snapshot.objects.catalog, relation)),
        }


@relation_rows("pg_indexes", "tablename", "indexname")
def _index_list(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    if relation.index:
        texts = DefinitionTexts(snapshot.objects, relation)
        yield _named(snapshot, relation, "index") | {"tablename": relation.table.name, "indexdef": texts.index}


def _last_value(snapshot: CatalogSnapshot, relation: PgRelation) -> int | None:
    assert relation.sequence is not None, "it is a sequence"
    rows = []
    schema = "temp" if relation.schema == TEMPORARY else "main"
    if relation.name in snapshot.objects.sequences:
        if relation.schema == TEMPORARY:
            return relation.sequence.last if relation.sequence.is_called else None
        rows = snapshot.run(f"SELECT last FROM {sequences.TABLE} WHERE name = ? AND is_called", (relation.name,))
    elif snapshot.run(f"PRAGMA {schema}.table_info(sqlite_sequence)"):
        query = f"SELECT seq FROM {schema}.sqlite_sequence WHERE name = ? AND seq >= ?"
        rows = snapshot.run(query, (relation.table.name, relation.sequence.start))
    return int(rows[0][0]) if rows else None


@relation_rows("pg_sequences", "sequencename")
def _sequence_list(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    if row := relation.sequence:
        yield _named(snapshot, relation, "sequence") | {
            "data_type": alias_form(PG_TYPES[row.type].oid, PG_TYPES[row.type].spelling),
            "start_value": row.start,
            "min_value": row.lowest,
            "max_value": row.highest,
            "increment_by": row.increment,
            "cycle": row.cycles,
            "cache_size": snapshot.row("pg_sequence", "seqrelid", relation.oid)["seqcache"],
            "last_value": partial(_last_value, snapshot, relation),
        }
