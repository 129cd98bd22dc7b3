"""The methods and operator classes that the definition of an index can name."""

from collections.abc import Iterator
from functools import lru_cache
from typing import Final

from quorate.sql.typed.system.objects import Row, SchemaObjects
from quorate.sql.typed.system.snapshot import CatalogSnapshot, database_rows
from quorate.sql.typed.type_oids import PG_TYPES, OidKind, assigned_oids
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, IndexPart

METHODS: Final = {
    "heap": 2,
    "btree": 403,
    "hash": 405,
    "gist": 783,
    "gin": 2742,
    "brin": 3580,
    "spgist": 4000,
    "bloom": 16391,
}
_DEFAULTS: Final = frozenset(f"{name}_ops" for name in (*PG_TYPES, "array", "enum") if name != "varchar")


@lru_cache(16)
def _oids(named: frozenset[str]) -> dict[str, int]:
    """Return the OID for each method and class, given those that a schema names."""
    defaults = {f"{method} {name}" for method in METHODS if method != "heap" for name in _DEFAULTS}
    return assigned_oids(OidKind.OPERATOR_CLASS, defaults | named)


def operator_class_oid(objects: SchemaObjects, method: str, part: IndexPart, column: ColumnDefinition) -> int:
    """Return the class of a part of an index."""
    name = objects.type_of(column).name.replace("varchar", "text")
    if column.type.is_array:
        name = "array"
    elif name not in PG_TYPES:
        name = "enum"
    return _oids(objects.operator_classes)[f"{method} {part.operator_class or f'{name}_ops'}"]


@database_rows("pg_opclass")
def _classes(snapshot: CatalogSnapshot) -> Iterator[Row]:
    for key, oid in _oids(snapshot.objects.operator_classes).items():
        method, name = key.split(" ", 1)
        yield {"oid": oid, "opcmethod": METHODS[method], "opcname": name, "opcdefault": name in _DEFAULTS}


@database_rows("pg_am")
def _methods(snapshot: CatalogSnapshot) -> Iterator[Row]:
    objects = snapshot.objects
    # Unlike in PostgreSQL, an index can have this method without the extension.
    used = (one.index.method for one in objects.by_oid.values() if one.index)
    has_bloom = "bloom" in objects.catalog.extensions() or "bloom" in used
    for name, oid in METHODS.items():
        if name != "bloom" or has_bloom:
            yield {"oid": oid, "amname": name, "amtype": "t" if name == "heap" else "i"}
