"""Limits on results whose size the arguments choose.

A function checks the size before it builds the result. Python runs no other thread during one large `split` or `join`,
so a late check would stop all sessions of the process, and could take its memory.
"""

from collections.abc import Sequence
from typing import AnyStr, Final

from quorate.sqlbase.values.types import sql_error

ITEM_COUNT_MAX: Final = 10_000_000
"""For the rows of a series, the parts of a split, and the matches of a regular expression."""
REPEATED_LENGTH_MAX: Final = 2**28
"""For the characters that `repeat`, `lpad`, `rpad` and `replace` add."""
LENGTH_MAX: Final = 10**9
"""SQLite takes no longer value."""


def check_item_count(count: int, what: str) -> None:
    """Raise an error if a result would have too many items."""
    if count > ITEM_COUNT_MAX:
        raise sql_error("54000", f"too many {what}: the limit is {ITEM_COUNT_MAX}")


def check_length(length: int, length_max: int = LENGTH_MAX) -> None:
    """Raise an error if a result would be too long."""
    if length > length_max:
        raise sql_error("54000", f"requested length too large: {length}; the limit is {length_max}")


def checked_join(separator: AnyStr, parts: Sequence[AnyStr]) -> AnyStr:
    """Join parts, unless the result would be too long."""
    check_length(sum(map(len, parts)) + len(separator) * (len(parts) - 1))
    return separator.join(parts)
