"""Lets a statement have any number of parameters.

SQLite binds at most 32,766. It also compares each constant operand, bound or literal, with all earlier ones, which
takes seconds for 15,000. It does not do that for calls of functions. So most values of a large statement are written
into its text, as `ifnull(VALUE,NULL)`. Like a parameter, that has no affinity and never names a column in ORDER BY.
"""

import math
from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Any, Final

import apsw

from quorate.sqlbase.core import SQLITE, LexicalRules, SqlToken, lex

# A result has at most this many columns, so those that are parameters keep their names.
_BOUND_COUNT: Final = 2_000
LONG_TEXT: Final = 2 * _BOUND_COUNT
"""`inlined` never changes a statement with fewer characters."""
# Large values stay parameters while SQLite has room for them.
_LITERAL_LENGTH_MAX: Final = 4_096
_BOUND_COUNT_MAX: Final = 32_766
_BATCH_LENGTH_MAX: Final = 1 << 19


def _placeholders(text: str, rules: LexicalRules = SQLITE) -> Iterator[SqlToken]:
    return (token for token in lex(text, rules) if token.kind == "parameter")


@lru_cache(1)
def _batch_placeholders(text: str) -> tuple[SqlToken, ...]:
    """The batches of a bulk write repeat one text."""
    return tuple(_placeholders(text))


def exceeds_sqlite(text: object, rules: LexicalRules) -> bool:
    """Return whether a statement has more placeholders than SQLite binds."""
    if not isinstance(text, str) or len(text) < _BOUND_COUNT_MAX:
        return False
    return sum(1 for _ in _placeholders(text, rules)) > _BOUND_COUNT_MAX


def inlined(text: str, values: Any) -> tuple[str, Any]:
    """Return an equivalent statement that SQLite compiles in linear time. One with few parameters is unchanged."""
    if len(text) <= LONG_TEXT or not values or len(values) <= _BOUND_COUNT:
        return text, values
    bound, numbers, count = list[Any](), dict[str, int](), 0
    is_named = isinstance(values, Mapping)

    def value_of(mark: str) -> Any:
        nonlocal count
        if is_named:
            try:
                return values[mark[1:]]
            except KeyError:
                raise apsw.BindingsError(f"You did not supply a value for binding parameter {mark}.") from None
        number = int(mark[1:] or count + 1) if mark[0] == "?" else numbers.setdefault(mark, count + 1)
        if number == 0:
            raise apsw.BindingsError("variable number must be at least ?1")
        count = max(count, number)
        return values[number - 1] if number <= len(values) else None

    def replace(mark: str) -> str:
        value = value_of(mark)
        is_large = isinstance(value, str | bytes | memoryview) and len(value) > _LITERAL_LENGTH_MAX
        if len(bound) < (_BOUND_COUNT_MAX if is_large else _BOUND_COUNT):
            bound.append(value)
            return "?"
        return f" ifnull({_literal(value)},NULL)"

    pieces = []
    copied = 0
    tokens = _batch_placeholders(text) if len(text) <= _BATCH_LENGTH_MAX else _placeholders(text)
    for token in tokens:
        pieces += [text[copied : token.start], replace(token.text)]
        copied = token.end
    if not is_named and count != len(values):
        raise apsw.BindingsError(
            "Incorrect number of bindings supplied. "
            f"The current statement uses {count}, and there are {len(values)} supplied."
        )
    return "".join(pieces) + text[copied:], bound


def _literal(value: Any) -> str:
    """Return a value as SQL. The methods are those of the base types, because a subclass may print anything."""
    if isinstance(value, int):
        if not -(2**63) <= value < 2**63:
            raise OverflowError("Python int too large to convert to SQLite INTEGER")
        return int.__repr__(value)
    if isinstance(value, str):
        text = str.replace(value, "'", "''")
        return "unistr('" + text.replace("\\", r"\\").replace("\0", r"\0000") + "')" if "\0" in text else f"'{text}'"
    if isinstance(value, float):
        return "NULL" if math.isnan(value) else float.__repr__(value).replace("inf", "9e999")
    return "NULL" if value is None else f"x'{memoryview(value).hex()}'"
