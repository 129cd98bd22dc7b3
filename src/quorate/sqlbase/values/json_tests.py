"""IS JSON, as in PostgreSQL 16."""

import json
import sqlite3
from typing import Any

from quorate.sqlbase.values.json_text import check_depth, checked, kind_of, parsed
from quorate.sqlbase.values.signatures import function


def _has_unique_keys(value: Any) -> bool:
    """An object is a tuple of its pairs. To compare keys, PostgreSQL decodes all strings, which can fail."""
    if isinstance(value, str):
        checked(value)
    if isinstance(value, tuple):
        return len(dict(value)) == len(value) and _has_unique_keys([one for pair in value for one in pair])
    return not isinstance(value, list) or all(map(_has_unique_keys, value))


@function(*(f"pg_is_json({kind}, text, bool) -> bool" for kind in ("text", "json", "jsonb", "bytea")))
def _is_json(given: str | bytes, shape: str, needs_unique_keys: int) -> bool:
    text = given if isinstance(given, str) else given.decode()
    check_depth(text)
    try:
        parsed(text)
        if needs_unique_keys and not _has_unique_keys(json.loads(text, object_pairs_hook=tuple, parse_int=float)):
            return False
    except sqlite3.DataError:
        return False
    if shape == "scalar":
        return kind_of(text) not in ("array", "object")
    return shape in ("value", kind_of(text))
