"""Reads and prints arrays: as the JSON that SQLite has, and as the text of PostgreSQL. Every lower bound is 1."""

import json
import re
import sqlite3
from collections.abc import Callable
from typing import Any, Final

from quorate.sqlbase.values.types import sql_error

GAP_MAX: Final = 1_000_000
"""How far beyond its end an array can be assigned an element."""

_DIMENSIONS_MAX: Final = 6
_TOKEN: Final = re.compile(
    r'\s*+([{},]|"(?:[^"\\]++|\\.)*+"|(?:\s*+(?:[^\s{},"\\]++|\\.))++|.|\Z)', re.DOTALL | re.ASCII
)
_NEEDS_QUOTES: Final = re.compile(r'[\s{},"\\]|\A(?:null)?\Z', re.ASCII | re.IGNORECASE).search
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)

dumped: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), default=bytes.hex).encode
"""Returns lists of forms as JSON, without a look at their shape."""


def shape_of(items: Any) -> list[int]:
    """Return the length of each dimension. The empty array has none."""
    return [len(items), *shape_of(items[0])] if items and isinstance(items, list) else []


def flattened(items: list[Any]) -> list[Any]:
    """Return the elements of all dimensions."""
    while items and isinstance(items[0], list):
        items = [one for row in items for one in row]
    return items


def mapped(convert: Callable[[Any], Any], items: list[Any]) -> list[Any]:
    """Convert each element that is not NULL."""
    return [mapped(convert, one) if isinstance(one, list) else None if one is None else convert(one) for one in items]


def packed(items: list[Any], sqlstate: str = "22P02") -> str:
    """Return the form of an array, which must be rectangular."""
    level, depth = items, 1
    while list in map(type, level):
        if len({len(one) if isinstance(one, list) else -1 for one in level}) > 1:
            raise sql_error(sqlstate, "multidimensional arrays must have sub-arrays with matching dimensions")
        level, depth = [one for row in level for one in row], depth + 1
        if depth > _DIMENSIONS_MAX:
            raise _too_deep()
    return dumped(items if level else [])


def _too_deep() -> sqlite3.Error:
    return sql_error("54000", f"number of array dimensions exceeds the maximum allowed ({_DIMENSIONS_MAX})")


def unpacked(form: str, type_name: str = "") -> list[Any]:
    """Return the forms of the elements. Without the name of the type, bytes stay hexadecimal text."""
    items: list[Any] = json.loads(form)
    return mapped(bytes.fromhex, items) if type_name.startswith("bytea") else items


def read_literal(text: str) -> list[Any]:
    """Return the texts of the elements of a literal such as `{a,"b c",NULL}`."""
    if re.match(r"\s*\[-?\d+:", text):
        raise sql_error("0A000", f"an array with explicit bounds is not supported: {text[:80]}")
    tokens = (found[1] for found in _TOKEN.finditer(text))
    malformed = sql_error("22P02", f'malformed array literal: "{text[:200]}"')

    def read(token: str, depth: int) -> Any:
        if token in ("", "}", ",", '"', "\\"):
            raise malformed
        if token != "{":
            return None if token.lower() == "null" else _ESCAPE.sub(r"\1", token[1:-1] if token[0] == '"' else token)
        if depth > _DIMENSIONS_MAX:
            raise _too_deep()
        if (token := next(tokens)) == "}":
            return []
        items = [read(token, depth + 1)]
        while (token := next(tokens)) == ",":
            items.append(read(next(tokens), depth + 1))
        if token != "}":
            raise malformed
        return items

    items = read(next(tokens), 1)
    if not isinstance(items, list) or next(tokens):
        raise malformed
    return items


def literal_of(texts: Any) -> str:
    """Return the literal for the texts of some elements."""
    if isinstance(texts, list):
        return "{" + ",".join(map(literal_of, texts)) + "}"
    if texts is None:
        return "NULL"
    return '"' + re.sub(r'(["\\])', r"\\\1", texts) + '"' if _NEEDS_QUOTES(texts) else str(texts)
