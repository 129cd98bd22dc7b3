"""The numbers by which PostgreSQL's protocol and catalog name types and other objects."""

import zlib
from collections.abc import Iterable, Mapping
from enum import IntEnum
from typing import Final, NamedTuple

from quorate.sqlbase.syntax.relations import TypedColumn
from quorate.sqlbase.values import TEXT, SqlType, labels_of


class PgType(NamedTuple):
    """A row of pg_type, and the number of its array."""

    name: str
    oid: int
    array_oid: int
    # In bytes; negative if it varies.
    length: int
    category: str
    # What format_type() calls it.
    spelling: str


_TYPES: Final = (
    PgType("bool", 16, 1000, 1, "B", "boolean"),
    PgType("bytea", 17, 1001, -1, "U", "bytea"),
    PgType("char", 18, 1002, 1, "Z", '"char"'),
    PgType("name", 19, 1003, 64, "S", "name"),
    PgType("int8", 20, 1016, 8, "N", "bigint"),
    PgType("int2", 21, 1005, 2, "N", "smallint"),
    PgType("int2vector", 22, 1006, -1, "A", "int2vector"),
    PgType("int4", 23, 1007, 4, "N", "integer"),
    PgType("regproc", 24, 1008, 4, "N", "regproc"),
    PgType("text", 25, 1009, -1, "S", "text"),
    PgType("oid", 26, 1028, 4, "N", "oid"),
    PgType("oidvector", 30, 1013, -1, "A", "oidvector"),
    PgType("json", 114, 199, -1, "U", "json"),
    PgType("float4", 700, 1021, 4, "N", "real"),
    PgType("float8", 701, 1022, 8, "N", "double precision"),
    PgType("unknown", 705, 0, -2, "X", "unknown"),
    PgType("inet", 869, 1041, -1, "I", "inet"),
    PgType("bpchar", 1042, 1014, -1, "S", "character"),
    PgType("varchar", 1043, 1015, -1, "S", "character varying"),
    PgType("date", 1082, 1182, 4, "D", "date"),
    PgType("time", 1083, 1183, 8, "D", "time without time zone"),
    PgType("timestamp", 1114, 1115, 8, "D", "timestamp without time zone"),
    PgType("timestamptz", 1184, 1185, 8, "D", "timestamp with time zone"),
    PgType("interval", 1186, 1187, 16, "T", "interval"),
    PgType("numeric", 1700, 1231, -1, "N", "numeric"),
    PgType("regprocedure", 2202, 2207, 4, "N", "regprocedure"),
    PgType("regclass", 2205, 2210, 4, "N", "regclass"),
    PgType("regtype", 2206, 2211, 4, "N", "regtype"),
    PgType("record", 2249, 2287, -1, "P", "record"),
    PgType("any", 2276, 0, 4, "P", '"any"'),
    PgType("anyarray", 2277, 0, -1, "P", "anyarray"),
    PgType("anyelement", 2283, 0, 4, "P", "anyelement"),
    PgType("void", 2278, 0, 4, "P", "void"),
    PgType("trigger", 2279, 0, 4, "P", "trigger"),
    PgType("uuid", 2950, 2951, 16, "U", "uuid"),
    PgType("tsvector", 3614, 3643, -1, "U", "tsvector"),
    PgType("tsquery", 3615, 3645, -1, "U", "tsquery"),
    PgType("regconfig", 3734, 3735, 4, "N", "regconfig"),
    PgType("jsonb", 3802, 3807, -1, "U", "jsonb"),
    PgType("jsonpath", 4072, 4073, -1, "U", "jsonpath"),
    PgType("regnamespace", 4089, 4090, 4, "N", "regnamespace"),
    PgType("regrole", 4096, 4097, 4, "N", "regrole"),
    # Extensions have no fixed numbers in PostgreSQL.
    PgType("hstore", 16400, 16401, -1, "U", "hstore"),
    PgType("citext", 16402, 16403, -1, "S", "citext"),
)
PG_TYPES: Final = {one.name: one for one in _TYPES}
_BY_OID: Final = {one.oid: SqlType(one.name) for one in _TYPES} | {
    one.array_oid: SqlType(one.name).array for one in _TYPES if one.array_oid
}
_HEADER_BYTES: Final = 4
_ALL_INTERVAL_FIELDS: Final = 0x7FFF << 16
_FIRST_OID: Final = 1 << 15
_KIND_COUNT: Final = 16
_SLOT_COUNT: Final = (2**31 - _FIRST_OID) // _KIND_COUNT


class OidKind(IntEnum):
    """The remainder of an OID. Each kind has its own numbers, so they can be chosen without a look at other kinds."""

    # The next remainder is that of their arrays.
    ENUM = 0
    LABEL = 2
    # The next remainder is that of their types of rows.
    RELATION = 3
    CONSTRAINT = 5
    DEFAULT = 6
    TRIGGER = 7
    FUNCTION = 8
    COLLATION = 9
    EXTENSION = 10
    DATABASE = 11
    ROLE = 12
    OPERATOR_CLASS = 13
    CODEC = 14
    BUILT_IN = 15


def assigned_oids(kind: OidKind, keys: Iterable[str]) -> dict[str, int]:
    """Return distinct OIDs for all objects of a kind. They are not stored, so every client computes the same ones.

    An OID is a hash of the key. If two keys have the same hash, the later one in sorted order takes the next slot.
    """
    slots: dict[int, str] = {}
    for key in sorted(keys):
        slot = zlib.crc32(key.encode()) % _SLOT_COUNT
        while slot in slots:
            slot = (slot + 1) % _SLOT_COUNT
        slots[slot] = key
    return {key: _FIRST_OID + slot * _KIND_COUNT + kind for slot, key in slots.items()}


def enum_types(names: Iterable[str]) -> dict[str, PgType]:
    """Return the enum types of a schema, given all their names."""
    return {name: PgType(name, oid, oid + 1, 4, "E", name) for name, oid in assigned_oids(OidKind.ENUM, names).items()}


class TypeNumbers(NamedTuple):
    """What describes the type of a column in a result, and in pg_attribute."""

    oid: int
    length: int
    modifier: int


def numbers_of(kind: SqlType, *, is_varchar: bool = False, enum: PgType | None = None) -> TypeNumbers:
    """Return the numbers of a type. One that is not fixed counts as text."""
    name = kind.element.name
    if name == TEXT.name and (is_varchar or kind.modifiers):
        name = "varchar"
    found = enum or PG_TYPES.get(name, PG_TYPES[TEXT.name])
    modifier = _modifier(name, *kind.modifiers) if kind.modifiers else -1
    if kind.is_array:
        return TypeNumbers(found.array_oid, -1, modifier)
    return TypeNumbers(found.oid, found.length, modifier)


def _modifier(name: str, size: int, scale: int = 0) -> int:
    if name in ("varchar", "bpchar"):
        return size + _HEADER_BYTES
    if name == "numeric":
        return (size << 16 | scale & 0x7FF) + _HEADER_BYTES
    if name == "interval":
        return _ALL_INTERVAL_FIELDS | size
    return size if name.startswith("time") else -1


def numbers_of_column(column: TypedColumn, enums: Mapping[str, tuple[str, ...]]) -> TypeNumbers:
    """Return the numbers for a column of a result. The compiler knows an enum only by its labels."""
    labels = labels_of(column.collation)
    names = [name for name, own in enums.items() if labels and own == labels]
    return numbers_of(column.type, is_varchar=column.is_varchar, enum=enum_types(enums)[names[0]] if names else None)


def type_with_oid(oid: int) -> SqlType | None:
    """Return the type that the compiler has for an OID; None for an enum or an unknown number."""
    found = _BY_OID.get(oid)
    if found is not None and found.element.name in ("varchar", "regconfig"):
        return TEXT.array if found.is_array else TEXT
    return found
