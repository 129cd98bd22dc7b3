"""Keeps the old backends away from the durations of upgraded tables.

Those are texts such as "1 day 00:00:05". The old backends would compare and add them as microseconds or as dates, and
get wrong answers without an error.
"""

from collections.abc import Iterable
from typing import Any, Final

from quorate.base.common.sql_errors import NotSupportedError

_IS_TEXT: Final = "SELECT 1 FROM pragma_table_xinfo(?) WHERE name = ? COLLATE NOCASE AND lower(type) = 'text'"


def refuse_upgraded(database: Any, columns: Iterable[tuple[str, str]], *, remedy: str, must_ask: bool = False) -> None:
    """Raise NotSupportedError if one of some columns of durations, each given with its table, has been upgraded.

    This costs nothing until the connection has seen SQL format 2, so call it after a query. Before a write, the upgrade
    may be newer than what the connection has seen, which needs `must_ask`.
    """
    if not must_ask and not database._file.has_library:
        return
    for table, column in columns:
        if database.execute(_IS_TEXT, (table, column)).fetchall() and database._file.has_library:
            raise NotSupportedError(f"{table}.{column} is now an interval, which this backend cannot use; {remedy}")
