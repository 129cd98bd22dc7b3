"""The collations of the types whose forms SQLite would put in the wrong order."""

import sqlite3
from collections.abc import Callable
from decimal import Decimal
from functools import cache, lru_cache
from typing import Any, Final

from quorate.sqlbase.values.decimals import EXACT
from quorate.sqlbase.values.dictionary import compare_texts
from quorate.sqlbase.values.enums import labels_of
from quorate.sqlbase.values.forms import FORMS, VALUE_ERRORS
from quorate.sqlbase.values.types import SqlType

_CACHED_LENGTH_MAX: Final = 200


def collation_of(given: SqlType) -> str:
    """Return the name of the collation of a type, which is "binary" if it has no order of its own."""
    form = FORMS.get(given.name)
    return "pg_" + given.name.replace("[]", "_array") if form and form.sort_key else "binary"


@cache
def _total_key(collation: str) -> Callable[[str], tuple[int, Any]]:
    """Return a key that also orders invalid text, after all values. A collation that fails would damage its index."""
    sort_key = FORMS[collation.removeprefix("pg_").replace("_array", "[]")].sort_key
    assert sort_key is not None, f"{collation} is not a collation"

    def key(text: str) -> tuple[int, Any]:
        try:
            return 0, sort_key(text)
        except (sqlite3.Error, *VALUE_ERRORS):
            return 1, text

    return key


def _comparison(collation: str) -> Callable[[str, str], int]:
    key = _total_key(collation)
    cached = lru_cache(2048)(key)

    def compare(left: str, right: str) -> int:
        if left == right:
            return 0
        first = cached(left) if len(left) <= _CACHED_LENGTH_MAX else key(left)
        second = cached(right) if len(right) <= _CACHED_LENGTH_MAX else key(right)
        return -1 if first < second else int(first != second)

    return compare


@cache
def collations() -> dict[str, Callable[[str, str], int]]:
    """Return each collation by its name."""
    names = [collation_of(SqlType(name)) for name, form in FORMS.items() if form.sort_key]
    return {name: _comparison(name) for name in names} | {"pg_text": compare_texts}


def _canonical(key: object) -> str:
    if isinstance(key, tuple | list):
        return f"({','.join(map(_canonical, key))})"
    if isinstance(key, int | float | Decimal):
        number = key if isinstance(key, Decimal) else EXACT.create_decimal_from_float(key)
        return EXACT.to_sci_string(EXACT.normalize(number)) if number else "0"
    return ascii(key)


def equality_key(collation: str, value: str) -> str:
    """Return a text that is the same for two values exactly if a collation calls them equal."""
    collation = collation.lower()
    is_exact = collation in {"pg_text", "binary"} or labels_of(collation)
    return value if is_exact else _canonical(_total_key(collation)(value))
