"""Reads and prints JSON. Every number becomes a `Decimal`, so that no digit is lost."""

import json
import re
import sqlite3
from collections.abc import Iterator
from decimal import Decimal
from functools import lru_cache
from json.encoder import encode_basestring
from typing import Any, Final, NoReturn

from quorate.sqlbase.values.types import sql_error

JSON_DEPTH_MAX: Final = 200
"""A stored document must be readable wherever the stack of Python stands."""

_CACHED_LENGTH_MAX: Final = 20_000
_STRING: Final = re.compile(r'"(?:[^"\\]++|\\.)*+"?', re.DOTALL)
_SEPARATORS: Final = re.compile(r"[ \t\r\n,:]*")
_SURROGATE: Final = re.compile("[\ud800-\udfff]")
_KINDS: Final = {"{": "object", "[": "array", '"': "string", "t": "boolean", "f": "boolean", "n": "null"}


def _refuse_constant(word: str) -> NoReturn:
    raise ValueError(f"{word} is not a number")


_DECODER: Final = json.JSONDecoder(parse_float=Decimal, parse_int=Decimal, parse_constant=_refuse_constant)


def _decoded(text: str) -> Any:
    check_depth(text)
    try:
        return _DECODER.decode(text)
    except (ValueError, ArithmeticError) as cause:
        raise sql_error("22P02", f"invalid input syntax for type json: {cause}") from None


_cached: Final = lru_cache(maxsize=64)(_decoded)


def check_depth(text: str) -> None:
    """Refuse a document that is nested too deeply."""
    if text.count("[") + text.count("{") <= JSON_DEPTH_MAX:
        return
    depth = 0
    for bracket in re.findall(r"[][{}]", _STRING.sub("", text)):
        depth += 1 if bracket in "[{" else -1
        if depth > JSON_DEPTH_MAX:
            raise sql_error("54001", f"JSON may have at most {JSON_DEPTH_MAX} levels")


def parsed(text: str) -> Any:
    """Return the value of a document. Callers share it, and must not change it."""
    return _cached(text) if len(text) <= _CACHED_LENGTH_MAX else _decoded(text)


def keys_of(value: dict[str, Any]) -> list[str]:
    """Return the keys in the order of jsonb: by their length in bytes, and then by their bytes."""
    return sorted(value, key=lambda key: (len(key.encode(errors="surrogatepass")), key))


def checked(text: str) -> str:
    """Return a string of a document, if a column of text can hold it."""
    if "\0" in text:
        raise sql_error("22P05", "unsupported Unicode escape sequence: \\u0000 cannot be converted to text")
    if not text.isascii() and _SURROGATE.search(text):
        raise sql_error("22P02", "invalid input syntax for type json: a Unicode surrogate lacks its other half")
    return text


def _printed(value: Any) -> str:
    if isinstance(value, str):
        return encode_basestring(checked(value))
    if isinstance(value, Decimal):
        if value.adjusted() >= 131_072 or int(value.as_tuple().exponent) < -16_383:
            raise sql_error("22003", "value overflows numeric format")
        return format(value or value.copy_abs(), "f")
    if isinstance(value, list):
        return f"[{', '.join(map(_printed, value))}]"
    if isinstance(value, dict):
        return "{" + ", ".join([f"{_printed(key)}: {_printed(value[key])}" for key in keys_of(value)]) + "}"
    return "null" if value is None else "true" if value else "false"


def printed(value: Any) -> str:
    """Return a value as PostgreSQL prints jsonb."""
    check_depth(text := _printed(value))
    return text


def stored_document(text: str) -> str:
    """Return JSON of an untyped column as jsonb. What jsonb refuses, such as a zero in a string, stays as it is."""
    try:
        return printed(parsed(text))
    except sqlite3.Error as error:
        if getattr(error, "sqlstate", "") != "54001":  # it is not just nested too deeply
            parsed(text)
        return text


def kind_of(text: str) -> str:
    """Return "object", "array", "string", "number", "boolean" or "null"."""
    return _KINDS.get(text.lstrip()[:1], "number")


def unquoted(text: str | None) -> str | None:
    """Return a part of a document as the operator `->>` does."""
    if text is None or text == "null":
        return None
    return checked(_DECODER.decode(text)) if text.startswith('"') else text


def parts_of(text: str) -> Iterator[str]:
    """Yield the unchanged texts of the elements of a valid array, or of the keys and values of an object in turn."""
    text, end = text.strip(), 1
    while (gap := _SEPARATORS.match(text, end)) and gap.end() < len(text) - 1:
        end = _DECODER.raw_decode(text, gap.end())[1]
        yield text[gap.end() : end]


def members_of(text: str) -> list[tuple[str, str]]:
    """Return the keys of a valid object, each with the text of its value."""
    parts = parts_of(text)
    return [(_DECODER.decode(key), next(parts)) for key in parts]
