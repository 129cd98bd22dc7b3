"""The rows of pg_depend, and those of pg_rewrite, through which a view depends on its tables."""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from quorate.sql.typed.routines.fragments import expression
from quorate.sql.typed.schema.sequence_owners import sequence_users
from quorate.sql.typed.system.built_in_functions import built_in_functions
from quorate.sql.typed.system.definitions import DefinitionTexts
from quorate.sql.typed.system.layouts import system_tables
from quorate.sql.typed.system.objects import (
    LANGUAGES,
    MATERIALIZED,
    NAMESPACES,
    PUBLIC,
    TEMPORARY,
    VIEW,
    PgRelation,
    Row,
    SchemaObjects,
    has_default,
)
from quorate.sql.typed.system.snapshot import CatalogSnapshot, database_rows, relation_rows
from quorate.sql.typed.system.view_trees import view_tree
from quorate.sql.typed.type_oids import PG_TYPES
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax.schema_model import ColumnDefinition
from quorate.sqlbase.syntax.schema_texts import mentioned, type_places
from quorate.sqlbase.values import EXTENSION_TYPES

_NORMAL, _AUTOMATIC, _INTERNAL, _MEMBER = "n", "a", "i", "e"


class _Address(NamedTuple):
    """An object by its table in the catalog, or a column of a relation."""

    table: str
    oid: int
    number: int = 0

    def on(self, kind: str, *others: "_Address") -> Iterator[Row]:
        """Yield its dependencies on some others."""
        own = {"classid": system_tables()[self.table].oid, "objid": self.oid, "objsubid": self.number, "deptype": kind}
        for one in dict.fromkeys(others):
            yield own | {"refclassid": system_tables()[one.table].oid, "refobjid": one.oid, "refobjsubid": one.number}


_PUBLIC: Final = _Address("pg_namespace", NAMESPACES[PUBLIC])


def _part(relation: PgRelation, column: str = "") -> _Address:
    return _Address("pg_class", relation.oid, relation.number_of(column))


def _columns(relation: PgRelation, names: Iterable[str]) -> list[_Address]:
    return [_part(relation, name) for name in sorted(names) if relation.number_of(name)]


def _types(objects: SchemaObjects, *columns: ColumnDefinition | None) -> Iterator[_Address]:
    """Nothing depends on a type that is built in."""
    for column in filter(None, columns):
        if objects.type_of(column).element.name in (*objects.enums, *EXTENSION_TYPES):
            yield _Address("pg_type", objects.numbers_of(column).oid)


def _named_types(objects: SchemaObjects, table: PgRelation, source: str) -> list[_Address]:
    """The printed form of an expression also has the types of its literals."""
    if not (source and objects.enums):
        return []
    return _cast_types(objects, DefinitionTexts(objects, table).expression(source))


def _cast_types(objects: SchemaObjects, source: str) -> list[_Address]:
    return [_Address("pg_type", one.oid) for name, one in objects.enums.items() if type_places(source, name)]


@database_rows("pg_depend")
def _of_database(snapshot: CatalogSnapshot) -> Iterator[Row]:
    objects = snapshot.objects
    types = list(objects.enums.values())
    for row in snapshot.rows("pg_extension", "extnamespace", _PUBLIC.oid):
        extension = _Address("pg_extension", row["oid"])
        members = [_Address("pg_proc", one["oid"]) for name, one in built_in_functions() if name == row["extname"]]
        for one in (extension, *members):
            yield from one.on(_NORMAL, _PUBLIC)
        if own := PG_TYPES.get(row["extname"]):
            types.append(own)
            members.append(_Address("pg_type", own.oid))
        for one in members:
            yield from one.on(_MEMBER, extension)
    for kind in types:
        yield from _Address("pg_type", kind.oid).on(_NORMAL, _PUBLIC)
        yield from _Address("pg_type", kind.array_oid).on(_INTERNAL, _Address("pg_type", kind.oid))
    for oid, function in objects.functions.items():
        yield from _Address("pg_proc", oid).on(_NORMAL, _PUBLIC, *_types(objects, *function.arguments, function.result))
        if function.language == "plpgsql":
            yield from _Address("pg_proc", oid).on(_NORMAL, _Address("pg_language", LANGUAGES["plpgsql"]))


@relation_rows("pg_depend")
def _of_relation(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    objects = snapshot.objects
    if relation.schema not in (PUBLIC, TEMPORARY):
        return
    if relation.index:
        yield from _of_index(objects, relation)
        return
    yield from _part(relation).on(_NORMAL, _Address("pg_namespace", NAMESPACES[relation.schema]))
    if relation.sequence:
        yield from _of_sequence(objects, relation)
        return
    yield from _Address("pg_type", relation.oid + 1).on(_INTERNAL, _part(relation))
    yield from _of_columns(objects, relation)
    yield from _of_constraints(objects, relation)
    yield from _of_triggers(objects, relation)
    if relation.kind in (VIEW, MATERIALIZED):
        yield from _of_rule(objects, relation)


def _of_index(objects: SchemaObjects, relation: PgRelation) -> Iterator[Row]:
    index = relation.index
    table = relation.owner
    assert index and table, "it is an index"
    own = _part(relation)
    if relation.constraint:
        yield from own.on(_INTERNAL, _Address("pg_constraint", objects.constraint_oid(table, relation.name)))
    else:
        yield from own.on(_AUTOMATIC, *_columns(table, index.columns + index.include) or [_part(table)])
    for source in (", ".join(one.expression for one in index.parts if one.expression), index.condition):
        yield from own.on(_AUTOMATIC, *_columns(table, mentioned(source)))
        yield from own.on(_NORMAL, *_named_types(objects, table, source))


def _of_sequence(objects: SchemaObjects, sequence: PgRelation) -> Iterator[Row]:
    users = {(objects.tables[folded(table.name)], one) for table, one in sequence_users(objects.catalog, sequence.name)}
    if sequence.owner and (column := sequence.column):
        kind = _AUTOMATIC if column.identity in ("", "serial") else _INTERNAL
        yield from _part(sequence).on(kind, _part(sequence.owner, column.name))
        if column.identity:
            users.add((sequence.owner, column))
    for oid in sorted(objects.default_oid(table, one) for table, one in users if has_default(one)):
        yield from _Address("pg_attrdef", oid).on(_NORMAL, _part(sequence))


def _of_columns(objects: SchemaObjects, table: PgRelation) -> Iterator[Row]:
    for column in table.table.columns:
        own = _part(table, column.name)
        yield from own.on(_NORMAL, *_types(objects, column))
        if has_default(column):
            default = _Address("pg_attrdef", objects.default_oid(table, column))
            yield from default.on(_INTERNAL if column.generated else _AUTOMATIC, own)
            yield from default.on(_NORMAL, *_types(objects, column), *_columns(table, mentioned(column.generated)))


def _of_constraints(objects: SchemaObjects, table: PgRelation) -> Iterator[Row]:
    for one in table.constraints:
        own = _Address("pg_constraint", objects.constraint_oid(table, one.name))
        columns = _columns(table, one.index.columns + one.index.include if one.index else one.columns)
        yield from own.on(_AUTOMATIC, *columns or [_part(table)])
        if one.check:
            yield from own.on(_NORMAL, *columns, *_named_types(objects, table, one.check))
        if parent := objects.tables.get(folded(one.parent)):
            yield from own.on(_NORMAL, *_columns(parent, one.parent_columns))
            if index := objects.index_of(table, one):
                yield from own.on(_NORMAL, _part(index))


def _of_triggers(objects: SchemaObjects, table: PgRelation) -> Iterator[Row]:
    for trigger in table.triggers:
        own = _Address("pg_trigger", objects.trigger_oids[trigger.key])
        called = {trigger.function, *expression(trigger.condition or "true").calls}
        functions = [_Address("pg_proc", oid) for oid, one in objects.functions.items() if folded(one.name) in called]
        yield from own.on(_AUTOMATIC, _part(table))
        yield from own.on(_NORMAL, *functions, *_columns(table, trigger.columns))
        yield from own.on(_NORMAL, *_columns(table, mentioned(trigger.condition)))
        if trigger.is_constraint:
            yield from _Address("pg_constraint", objects.constraint_oid(table, trigger.name)).on(_INTERNAL, own)


def _of_rule(objects: SchemaObjects, view: PgRelation) -> Iterator[Row]:
    rule = _Address("pg_rewrite", objects.rule_oid(view))
    source = view.table.query or view.table.materialized_query
    tree = view_tree(view.table, objects.catalog)
    read = tree.read_columns() if tree else {(name, "") for name in mentioned(source)}
    parts = [_part(objects.tables[name], column) for name, column in sorted(read) if name in objects.tables]
    for table in map(objects.tables.__getitem__, sorted(tree.grouped_by_key()) if tree else ()):
        keys = (one.name for one in table.constraints if one.kind == "primary key")
        parts += [_Address("pg_constraint", objects.constraint_oid(table, name)) for name in keys]
    yield from rule.on(_INTERNAL, _part(view))
    yield from rule.on(_NORMAL, _part(view), *parts, *_cast_types(objects, source))


@relation_rows("pg_rewrite", "ev_class")
def _rules(snapshot: CatalogSnapshot, relation: PgRelation) -> Iterator[Row]:
    if relation.kind in (VIEW, MATERIALIZED) and relation.schema in (PUBLIC, TEMPORARY):
        yield {"oid": snapshot.objects.rule_oid(relation), "ev_class": relation.oid}
