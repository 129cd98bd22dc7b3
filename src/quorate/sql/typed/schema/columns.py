"""How columns store their values: those of typed definitions, and those that SQLite or the old backends have made."""

import re
from functools import lru_cache
from typing import Final

from msgspec.structs import replace

from quorate.sql.typed.operands import ASCII, ASCII_NAMES
from quorate.sql.typed.schema.old_forms import DURATION_FORM, JSON_FORM, JSONB_FORM, decimal_reading
from quorate.sqlbase.core import folded, quoted
from quorate.sqlbase.syntax.reader import Reader, literal
from quorate.sqlbase.syntax.relations import Relation, StoredForm, TypedColumn
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, TableDefinition
from quorate.sqlbase.values import DYNAMIC, SIGNATURES, SqlType, enum_collation, library

FITS: Final = "quorate_fits "
"""Before the name of a type: that of the check which keeps other values out of a column."""
INTEGER_BITS: Final = {"int2": 16, "int4": 32, "int8": 64}
OF_SQLITE: Final = ("nocase", "rtrim")
_REAL_DIGIT_COUNT_MAX: Final = 15
_DECLARED: Final = dict.fromkeys(("bool", *INTEGER_BITS), "int") | {
    "float4": "real",
    "float8": "real",
    "bytea": "blob",
    "dynamic": "",
}
# Words in declarations of SQLite → their type, and those that a model may have instead.
_OLD_TYPES: Final = {
    "bool boolean": "bool",
    "int integer tinyint smallint mediumint bigint int2 int4 int8": "int8 interval bool",
    "real float double": "float8 numeric",
    "decimal numeric": "numeric",
    "datetime timestamp": "timestamp timestamptz interval",
    "date": "date",
    "time": "time",
    "json": "jsonb json",
    "blob": "bytea",
    "text clob char character varchar nchar nvarchar": "text uuid inet jsonb json date time timestamp timestamptz",
}
_DAY: Final = "[0-9][0-9][0-9][0-9]-[01][0-9]-[0-3][0-9]"
_CLOCK: Final = "[0-2][0-9]:[0-5][0-9]:[0-5][0-9]"
_IS_INFINITE: Final = "IN ('infinity', '-infinity')"
_EPOCH: Final = "'1970-01-01 00:00:00'"


def laid_out(column: ColumnDefinition, *, has_library: bool) -> ColumnDefinition:
    """Choose the declaration and the collation that SQLite gets for a typed column."""
    kind, collation = column.type, "binary"
    declared = _DECLARED.get(kind.name, "text")
    if (
        kind.name == "numeric"
        and kind.modifiers
        and 0 <= kind.modifiers[1] <= kind.modifiers[0] <= _REAL_DIGIT_COUNT_MAX
    ):
        declared = "real"
    elif column.collation in OF_SQLITE:
        collation = column.collation
    elif has_library and not (column.is_bytewise or column.enum):
        collation = library.collation_of(kind)
    return replace(column, stored=replace(column.stored, declared=declared, collation=collation))


def type_check(column: ColumnDefinition) -> str:
    """Return the condition that a stored value has the column's type, for connections that apply no casts."""
    (kind, modifiers), name = column.type, quoted(column.name)
    condition = ""
    if not column.is_typed:
        return ""
    if column.enum and column.type.is_array:
        condition = f"pg_are_labels({name}, {literal(enum_collation(column.labels))})"
    elif column.enum:
        condition = f"{name} IS NULL OR {name} IN ({', '.join(map(literal, column.labels))})"
    elif kind in INTEGER_BITS:
        limit = 1 << INTEGER_BITS[kind] - 1
        condition = f"typeof({name}) IN ('integer', 'null')" + f" AND {name} BETWEEN -{limit} AND {limit - 1}" * (
            kind != "int8"
        )
    elif kind == "numeric":
        condition = _decimal_check(name, modifiers, is_real=column.stored.declared == "real")
    elif kind in ("text", "bpchar") and modifiers:
        condition = f"length({name}) <= {modifiers[0]}"
    elif kind in ("float4[]", "float8[]"):  # JSON5 has Infinity
        condition = f"json_valid({name}, 2)"
    elif kind in ("json", "jsonb") or column.type.is_array:
        condition = f"json_valid({name})"
    elif kind.startswith("time"):
        whole = _CLOCK if kind == "time" else f"{_DAY} {_CLOCK}"
        condition = f"{name} GLOB '{whole}' OR {name} GLOB '{whole}.?????[0-9]' AND {name} NOT GLOB '*.000000'"
        condition += f" OR {name} {_IS_INFINITE}" * (kind != "time")
    return condition or {
        "bool": f"{name} IN (0, 1)",
        "date": f"{name} GLOB '{_DAY}' OR {name} {_IS_INFINITE}",
        "uuid": f"length({name}) = 32 AND {name} NOT GLOB '*[^0-9a-f]*'",
        "interval": f"{name} GLOB '*[^0-9-]*' AND {name} NOT GLOB '{_DAY}*'",
        **dict.fromkeys(("float4", "float8"), f"typeof({name}) NOT IN ('text', 'blob')"),
    }.get(kind, "")


def _decimal_check(name: str, modifiers: tuple[int, ...], *, is_real: bool) -> str:
    precision, scale = modifiers or (0, 0)
    if is_real:
        return f"abs({name}) < 1e{precision - scale} AND round({name} * 1e{scale}) / 1e{scale} = {name}"
    text = f"{name} GLOB '*[0-9]' AND {name} NOT GLOB '[^0-9-]*'"
    text += f" AND {name} NOT GLOB '?*[^0-9.]*' AND {name} NOT GLOB '*.*.*'"
    if modifiers:
        text += f" AND instr(ltrim({name}, '-0') || '.', '.') <= {max(precision - scale, 0) + 1}"
        text += f" AND length({name}) - instr({name} || '.', '.') <= {max(scale, 0)}"
    return text


@lru_cache(1024)
def old_type(declared: str, hint: str | None) -> SqlType:
    """Return the type of a column without a note. A hint counts if the declaration can have such values."""
    base, _, rest = folded(declared).partition("(")
    found = (names for words, names in _OLD_TYPES.items() if {*words.split()} & {*base.split()})
    names, modifiers = next(found, DYNAMIC.name).split(), tuple(map(int, re.findall(r"\d+", rest)))
    hinted = Reader(hint).type() if hint else DYNAMIC
    if hint and (names == [DYNAMIC.name] or hinted.name in names[bool(modifiers) or names[0] == "text" :]):
        return hinted
    if declared == "datetime":  # as Django spells it
        return SqlType("timestamptz")
    return SqlType(names[0], {"text": modifiers[:1], "numeric": modifiers and (*modifiers, 0)[:2]}.get(names[0], ()))


def _operator(symbol: str, *types: str) -> str:
    return next(one.template for one in SIGNATURES[symbol] if one.arguments == types).replace("{all}", "{0}, {1}")


def _form(column: ColumnDefinition) -> StoredForm | None:
    kind, declared = column.type, column.stored.declared
    if kind.name == "numeric" and folded(declared) != "text":
        return StoredForm(decimal_reading(column), "pg_real_of_numeric({0})", "pg_real_probe({0})")
    if column.is_typed:
        return None
    parsed = str(library.cast_template(DYNAMIC, SqlType("timestamp") if kind.name == "interval" else kind, "explicit"))
    padded = f"substr({{0}} || '.000000', 1, {15 if kind.name == 'time' else 26})"
    if kind.name == "interval" and folded(declared) == "datetime":  # SQLAlchemy adds it to the epoch
        written = padded.format(_operator("+", "timestamp", "interval").format(_EPOCH, "{0}"))
        return StoredForm(_operator("-", "timestamp", "timestamp").format(parsed, _EPOCH), written)
    if kind.name == "interval":
        return DURATION_FORM
    if kind.name.startswith("time") and declared not in ("datetime", "time"):
        # SQLAlchemy writes six places, but SQLite's own clock none.
        return StoredForm(parsed, padded, padded * (declared in ("DATETIME", "TIME") and not column.stored.default))
    if kind.name.startswith("time") and column.stored.default:  # Django's Now() has written three places
        return StoredForm(parsed, "{0}")
    if kind.name == "json" or (kind.name == "jsonb" and declared == "JSON"):  # SQLAlchemy keeps the order of keys
        return JSON_FORM
    if kind.name == "jsonb":
        return JSONB_FORM
    # Django does not validate an address when it saves one, so a row may have any text.
    return StoredForm("{0}", "{0}") if kind.name == "inet" else None


@lru_cache(8192)
def typed_column(column: ColumnDefinition) -> TypedColumn:
    """Return what the compiler knows about a column."""
    stored = column.stored
    collation = "binary" if column.is_bytewise else ""
    if column.is_bytewise and folded(column.collation) in ASCII_NAMES and column.collation != "C":
        collation = ASCII  # see `DECLARED_C`
    if column.labels:
        collation = enum_collation(column.labels, is_array=column.type.is_array)
    elif stored.collation not in ("binary", "") and not stored.collation.startswith("pg_"):
        collation = stored.collation
    return TypedColumn(
        column.name,
        column.type,
        _form(column),
        collation,
        stored.collation,
        column.is_nullable,
        (column.default and stored.default) or "NULL",
        is_typed=column.is_typed,
        is_generated=bool(column.generated),
        has_old_default=bool(stored.default and not column.default),
        identity=column.identity * (column.is_typed and not column.is_nullable),
        is_varchar=column.type.element.name == "text" and (column.is_varchar or bool(column.type.modifiers)),
    )


def relation_of(table: TableDefinition) -> Relation:
    """Return what the compiler knows about a table, apart from its indexes."""
    enums = {one.enum: one.labels for one in table.columns if one.enum}
    return Relation(table.name, {folded(one.name): typed_column(one) for one in table.columns}, enum_types=enums)
