"""The rows of pg_catalog about types, extensions, the session and the cluster."""

import zoneinfo
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from functools import cache
from typing import Final

from quorate.kernel import SECOND
from quorate.kernel.errors import Denied, Refused
from quorate.sql.databases.store import list_names
from quorate.sql.typed.known_settings import KNOWN_SETTINGS, amount_of
from quorate.sql.typed.system.objects import COLLATIONS, DEFAULT_COLLATION, NAMESPACES, OWNER_OID, PUBLIC, Row
from quorate.sql.typed.system.relation_rows import comment_row, storage_of
from quorate.sql.typed.system.snapshot import CatalogSnapshot, database_rows
from quorate.sql.typed.type_oids import PG_TYPES, OidKind, PgType, assigned_oids
from quorate.sqlbase.syntax.schema_model import EXTENSIONS
from quorate.sqlbase.values import VECTOR_TYPES, alias_form, intervals

# The version in PostgreSQL 15, and the comment.
_EXTENSIONS: Final = {
    "bloom": ("1.0", "bloom access method - signature file based index"),
    "btree_gin": ("1.3", "support for indexing common datatypes in GIN"),
    "btree_gist": ("1.7", "support for indexing common datatypes in GiST"),
    "citext": ("1.6", "data type for case-insensitive character strings"),
    "hstore": ("1.8", "data type for storing sets of (key, value) pairs"),
    "pg_trgm": ("1.6", "text similarity measurement and index searching based on trigrams"),
    "pgcrypto": ("1.3", "cryptographic functions"),
    "plpgsql": ("1.0", "PL/pgSQL procedural language"),
    "unaccent": ("1.1", "text search dictionary that removes accents"),
    "uuid-ossp": ("1.1", "generate universally unique identifiers (UUIDs)"),
}
_EXTENSION_OIDS: Final = assigned_oids(OidKind.EXTENSION, _EXTENSIONS)
_WITH_COMMENTS: Final = {
    "schema": ("pg_namespace", "nspname"),
    "extension": ("pg_extension", "extname"),
    "type": ("pg_type", "typname"),
    "collation": ("pg_collation", "collname"),
}
_TYPE_KINDS: Final = {"E": "e", "C": "c", "P": "p", "X": "p"}
_CODECS: Final = {"typinput": "in", "typoutput": "out", "typreceive": "recv", "typsend": "send"}
_WITH_UNDERSCORE: Final = (
    *("array", "enum", "record", "json", "inet", "date", "time", "interval", "numeric", "void", "trigger", "uuid"),
    "hstore",
)


def _codec_name(kind: str, ending: str) -> str:
    return f"{kind}_{ending}" if kind.startswith(_WITH_UNDERSCORE) else kind + ending


CODEC_OIDS: Final = assigned_oids(
    OidKind.CODEC, (_codec_name(kind, ending) for kind in (*PG_TYPES, "array", "enum") for ending in _CODECS.values())
)
"""PostgreSQL's functions for the formats of types. Drivers choose their own decoders by these names."""


@cache
def _codecs(kind: str) -> Row:
    names = {column: _codec_name(kind, ending) for column, ending in _CODECS.items()}
    return {column: alias_form(CODEC_OIDS[name], name) for column, name in names.items()}


def _type_rows(kind: PgType, schema: str, codec: str, **others: int) -> Iterator[Row]:
    common = {"typnamespace": NAMESPACES[schema], "typcollation": DEFAULT_COLLATION if kind.category == "S" else 0}
    if kind.name == "name":
        common["typcollation"] = COLLATIONS["C"]
    yield {
        "oid": kind.oid,
        "typname": kind.name,
        "typlen": kind.length,
        "typtype": _TYPE_KINDS.get(kind.category, "b"),
        "typcategory": kind.category,
        "typarray": kind.array_oid,
        "typstorage": storage_of(kind.name, kind.length),
        **common,
        **_codecs(codec),
        **others,
    }
    if kind.array_oid:
        array = {"oid": kind.array_oid, "typname": f"_{kind.name}", "typelem": kind.oid}
        yield array | common | _codecs("array") | {"typlen": -1, "typtype": "b", "typcategory": "A", "typstorage": "x"}


@database_rows("pg_type")
def _types(snapshot: CatalogSnapshot) -> Iterator[Row]:
    objects = snapshot.objects
    for name, kind in PG_TYPES.items():
        if name in VECTOR_TYPES:
            yield from _type_rows(kind, "pg_catalog", name, typelem=PG_TYPES[VECTOR_TYPES[name]].oid)
        elif name not in _EXTENSIONS:
            yield from _type_rows(kind, "pg_catalog", name)
        elif name in objects.catalog.extensions():
            yield from _type_rows(kind, PUBLIC, name)
    for kind in objects.enums.values():
        yield from _type_rows(kind, PUBLIC, "enum")
    for table in objects.tables.values():
        kind = PgType(table.name, table.oid + 1, 0, -1, "C", table.name)
        yield from _type_rows(kind, table.schema, "record", typrelid=table.oid)


@database_rows("pg_enum")
def _labels(snapshot: CatalogSnapshot) -> Iterator[Row]:
    objects = snapshot.objects
    keys = {name: [f"{objects.enums[name].oid} {one}" for one in labels] for name, labels in objects.labels.items()}
    oids = assigned_oids(OidKind.LABEL, (key for own in keys.values() for key in own))
    for name, labels in objects.labels.items():
        ascending = sorted(oids[key] for key in keys[name])  # older tools sort the labels by their OIDs
        orders = objects.catalog.named("type")[name].sort_orders
        for oid, label, order in zip(ascending, labels, orders, strict=True):
            yield {"oid": oid, "enumtypid": objects.enums[name].oid, "enumsortorder": order, "enumlabel": label}


@database_rows("pg_collation")
def _collations(snapshot: CatalogSnapshot) -> Iterator[Row]:
    created = snapshot.objects.catalog.named("collation")
    for name, oid in snapshot.objects.collations.items():
        row = {"oid": oid, "collname": name, "collnamespace": NAMESPACES[PUBLIC if name in created else "pg_catalog"]}
        locale = created[name].values[0] if name in created else name
        if oid == DEFAULT_COLLATION:
            yield row | {"collprovider": "d"}
        elif locale in COLLATIONS:
            yield row | {"collprovider": "c", "collcollate": locale, "collctype": locale}
        else:
            yield row | {"collprovider": "i", "colliculocale": locale.removesuffix("-x-icu")}


@database_rows("pg_namespace")
def _namespaces(snapshot: CatalogSnapshot) -> list[Row]:
    return [{"oid": NAMESPACES[name], "nspname": name} for name in snapshot.objects.schemas]


@database_rows("pg_tablespace")
def _tablespaces(_snapshot: CatalogSnapshot) -> list[Row]:
    return [{"oid": 1663, "spcname": "pg_default"}]


def _installed(snapshot: CatalogSnapshot) -> list[str]:
    return sorted({"plpgsql", *snapshot.objects.catalog.extensions()})


@database_rows("pg_extension")
def _extensions(snapshot: CatalogSnapshot) -> Iterator[Row]:
    for name in _installed(snapshot):
        yield {
            "oid": _EXTENSION_OIDS[name],
            "extname": name,
            "extnamespace": NAMESPACES["pg_catalog" if name == "plpgsql" else PUBLIC],
            "extrelocatable": False,
            "extversion": _EXTENSIONS[name][0],
        }


@database_rows("pg_available_extensions")
def _available_extensions(snapshot: CatalogSnapshot) -> Iterator[Row]:
    for name in EXTENSIONS:
        version, comment = _EXTENSIONS[name]
        installed = version if name in _installed(snapshot) else None
        yield {"name": name, "default_version": version, "installed_version": installed, "comment": comment}


@database_rows("pg_description")
def _comments(snapshot: CatalogSnapshot) -> Iterator[Row]:
    supplied = {
        "schema": {PUBLIC: "standard public schema"},
        "extension": {name: _EXTENSIONS[name][1] for name in _installed(snapshot)},
    }
    for kind, (table, column) in _WITH_COMMENTS.items():
        own = {
            name: one.comment for name, one in snapshot.objects.catalog.named(kind).items() if one.comment is not None
        }
        for name, text in (supplied.get(kind, {}) | own).items():
            if text:
                yield comment_row(table, snapshot.row(table, column, name)["oid"], text)
    for oid, function in snapshot.objects.functions.items():
        if function.comment:
            yield comment_row("pg_proc", oid, function.comment)


@database_rows("pg_settings")
def _settings(snapshot: CatalogSnapshot) -> Iterator[Row]:
    for _, known in sorted(KNOWN_SETTINGS.items()):
        value = snapshot.settings.show(known.name)
        if known.unit:
            value = str(amount_of(known.unit, known.name, value))
        yield {"name": known.name, "setting": value, "unit": known.unit or None}


@database_rows("pg_timezone_names")
def _time_zones(snapshot: CatalogSnapshot) -> Iterator[Row]:
    now_s = snapshot.session.store.pages.db.executor.env.clock.wall_ns() // SECOND
    for name in sorted(zoneinfo.available_timezones()):
        now = datetime.fromtimestamp(now_s, zoneinfo.ZoneInfo(name))
        offset = now.utcoffset() or timedelta()
        yield {
            "name": name,
            "abbrev": now.tzname(),
            "utc_offset": str(intervals.Interval(0, 0, offset // intervals.MICROSECOND)),
            "is_dst": bool(now.dst()),
        }


@database_rows("pg_database")
def _databases(snapshot: CatalogSnapshot) -> list[Row]:
    store = snapshot.session.store
    names = {store.name}
    with suppress(Denied):  # the user may not know of the others
        names.update(snapshot.session.runner.run(list_names(store.pages.db, store.pages.keys.name)))
    return [{"oid": oid, "datname": name} for name, oid in assigned_oids(OidKind.DATABASE, names).items()]


@database_rows("pg_roles")
def _roles(snapshot: CatalogSnapshot) -> list[Row]:
    names = []
    with suppress(Refused):  # only an administrator may list the others, and a store in this process has none
        names = snapshot.session.runner.run(
            snapshot.session.store.pages.db.executor.send([b"ACL", b"USERS"], is_write=False)
        )
    oids = assigned_oids(OidKind.ROLE, map(bytes.decode, names)) | {snapshot.settings.user: OWNER_OID}
    return [{"oid": oid, "rolname": name} for name, oid in oids.items()]


@database_rows("pg_user")
def _users(snapshot: CatalogSnapshot) -> list[Row]:
    return [{"usesysid": one["oid"], "usename": one["rolname"]} for one in snapshot.rows("pg_roles")]
