"""Spells types as PostgreSQL's format_type() does."""

from typing import Final

from quorate.sql.typed.type_oids import PG_TYPES
from quorate.sqlbase.values import SqlType, quote_ident

_HEADER_BYTES: Final = 4


def type_text(kind: SqlType) -> str:
    """Spell a type that has its name from pg_type."""
    name = kind.element.name
    text = PG_TYPES[name].spelling if name in PG_TYPES else quote_ident(name)
    if kind.modifiers:
        head, separator, zone = text.partition(" with")
        text = f"{head}({','.join(map(str, kind.modifiers))}){separator}{zone}"
    elif name == "bpchar":  # `character` would mean a length of 1
        text = name
    return f"{text}[]" if kind.is_array else text


def modifiers_of(name: str, number: int) -> tuple[int, ...]:
    """Decode `TypeNumbers.modifier`."""
    if number < 0:
        return ()
    size = number - _HEADER_BYTES
    if name == "numeric":
        return size >> 16, (size & 0x7FF ^ 0x400) - 0x400
    if name in ("varchar", "bpchar"):
        return (size,) if size > 0 else ()
    if name.startswith(("time", "interval")):
        return (number & 0xFFFF,)
    return () if name in ("bool", "int2", "int4", "int8", "float4", "float8") else (number,)
