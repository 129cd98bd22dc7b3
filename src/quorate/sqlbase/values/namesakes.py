"""Functions of PostgreSQL for which SQLite has one with the same name, but with other types, errors or results.

Schemas may contain calls of SQLite's. Where that one can compute the result, the template still calls it.
"""

import re
from typing import Final

from quorate.sqlbase.values.array_text import dumped, flattened, shape_of, unpacked
from quorate.sqlbase.values.signatures import SIGNATURES, declare, function
from quorate.sqlbase.values.types import sql_error

# SQLite cuts off the high bits of a code point above 10FFFF, so such an escape is replaced with one that it refuses.
# Doubled backslashes are spelled as escapes before, because they begin none.
_VALID_ESCAPES: Final = r"pg_regexp_replace(replace({0}, '\\', '\005C'), '\\(\+(?!0|10)|U(?!000|0010))', '\\?')"
# SQLite also writes NUL and surrogates, which the conversion refuses.
declare("unistr(text) -> text", f"pg_convert(CAST(unistr({_VALID_ESCAPES}) AS BLOB), 'UTF8')")

for _type, _number in {"float8": "{0}", "int4": "{0}", "int8": "{0}", "numeric": "CAST({0} AS REAL)"}.items():
    declare(f"sinh({_type}) -> float8", f"sinh({_number})")
    declare(f"cosh({_type}) -> float8", f"cosh({_number})")
# Outside of its domain, SQLite's gives NULL. The second argument then fails with "value out of range".
declare("atanh(float8) -> float8", "coalesce(atanh({0}), pg_float4(sign({0}) * 1e300))")


@function("internal_char(text) -> text", "internal_char(int4) -> text", is_storable=False)
def _internal_char(value: str | int) -> str:
    """Convert to the type "char", which is one byte, and return the text that PostgreSQL prints for it."""
    if isinstance(value, int):
        if not -128 <= value < 128:
            raise sql_error("22003", f'{value} is out of range for the type "char"')
        byte = value % 256
    elif re.fullmatch(r"\\[0-7]{3}", value):
        byte = int(value[1:], 8) % 256
    else:
        byte = (value.encode() or b"\0")[0]
    if byte >= 128:
        return f"\\{byte:o}"
    return chr(byte).rstrip("\0")


# It is called only for a cast, whose result has the first word as its name.
SIGNATURES["char of one byte"] = SIGNATURES.pop("internal_char")


def _pairs(first: str, second: str | None) -> list[tuple[str | None, str | None]]:
    items = unpacked(first)
    if second is not None:
        values = unpacked(second)
        if len(shape_of(items)) > 1 or shape_of(items) != shape_of(values):
            raise sql_error("2202E", "the keys and values must be arrays of one dimension and the same length")
        return list(zip(items, values, strict=True))
    texts = flattened(items)
    if len(texts) % 2 or shape_of(items)[1:] not in ([], [2]):
        raise sql_error("2202E", "the array must have an even number of elements, or two columns")
    return list(zip(texts[::2], texts[1::2], strict=True))


@function("json_object(text[]) -> json", "json_object(text[], text[]) -> json", is_storable=False)
def _json_object(first: str, second: str | None = None) -> str:
    members = []
    for key, value in _pairs(first, second):
        if key is None:
            raise sql_error("22004", "null value not allowed for object key")
        members.append(f"{dumped(key)} : {dumped(value)}")
    return "{" + ", ".join(members) + "}"


declare("jsonb_object(text[]) -> jsonb", "pg_jsonb_of_json(pg_json_object({all}))")
declare("jsonb_object(text[], text[]) -> jsonb", "pg_jsonb_of_json(pg_json_object({all}))")
