"""Reads the long decimals of an attached export or mirror with all their digits. See `plain/schema.py`."""

import re
from typing import Final

import apsw

from quorate.sqlbase.core import folded, quoted
from quorate.sqlbase.syntax.relations import TypedColumn

EXACT: Final = ":exact"
"""After the name of a column whose text does not sort as its values do. The name alone has the nearest number."""
_DECIMAL: Final = re.compile(r"-?\d+(?:\.\d+)?", re.ASCII)


def with_exact_decimals(engine: apsw.Connection, table: str, columns: dict[str, TypedColumn]) -> dict[str, TypedColumn]:
    """Mark the columns of a table, given as SQL, whose decimals are in a second column.

    Intervals have such a column too, and the file has no types. So one value has to tell them apart.
    """
    marked = {}
    for key, column in columns.items():
        if exact := columns.get(folded(column.name + EXACT)):
            name = quoted(exact.name)
            query = f"SELECT {name} FROM {table} WHERE typeof({name}) = 'text' LIMIT 1"
            if any(_DECIMAL.fullmatch(str(text)) for (text,) in engine.execute(query, can_cache=False).fetchall()):
                marked[key] = column._replace(exact_column=exact.name)
    return columns | marked


def is_edited(number: str, exact: str) -> str:
    """Return the SQL that tells whether the two columns of a decimal disagree. The number then counts."""
    is_far = f"abs({number} * 1.0 - CAST({exact} AS NUMERIC)) > abs({number} * 1e-15)"
    return f"coalesce({is_far}, {number} IS NULL OR {exact} IS NULL)"
