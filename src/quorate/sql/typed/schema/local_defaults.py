"""Gives a default such as CURRENT_DATE the time zone of the session. Its stored text has that of its definition."""

import re
import sqlite3
from functools import lru_cache
from typing import Final

from quorate.sql.typed.compiler import compile_expression
from quorate.sql.typed.local_times import ZONE, in_zone, with_literals_in
from quorate.sql.typed.own_functions import foreign_calls, with_own_functions
from quorate.sql.typed.schema.columns import typed_column
from quorate.sql.typed.stored_views import zone_of_literals
from quorate.sqlbase.core import Tokens, folded
from quorate.sqlbase.syntax.relations import Relation
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, TableDefinition

# An instant in quotes, with its offset. It is the same in whichever zone it is read.
_HAS_OFFSET: Final = re.compile(r":\d\d(?:\.\d+)? ?(?:[-+]\d\d?(?::?\d\d)?|z|utc)'\Z").search


def with_local_defaults(relation: Relation, table: TableDefinition) -> Relation:
    """Return a table for which an INSERT names the columns whose defaults differ in the current zone."""
    changed = {}
    for column in table.columns:
        if not (column.is_typed and column.default):
            continue
        is_computed = column.stored.default.startswith("(") or (converts_time(column) and not reads_local_time(column))
        if is_computed and (default := _default_in(ZONE.get(), column)) != column.stored.default:
            name = folded(column.name)
            changed[name] = relation.columns[name]._replace(default=default, has_old_default=True)
    return relation._replace(columns={**relation.columns, **changed}) if changed else relation


@lru_cache(1024)
def _default_in(zone: str, column: ColumnDefinition) -> str:
    stored = column.stored.default
    if not zone and stored.startswith("(") and not any(word.startswith("pg_zone_") for word in Tokens(stored).words):
        return stored
    return f"({_compiled(column, zone_of_literals(stored))})"


def _compiled(column: ColumnDefinition, literal_zone: str) -> str:
    enums = Relation("", {}, enum_types={column.enum: column.labels})
    with with_literals_in(literal_zone), with_own_functions(foreign_calls(column.stored.default)):
        return compile_expression(column.default, enums, target=typed_column(column)).sql


@lru_cache(8192)
def converts_time(column: ColumnDefinition) -> bool:
    """Return whether the value of a default depends on the zone of the session that inserts."""
    try:
        with in_zone(""):
            in_utc = _compiled(column, "")
        with in_zone("Etc/GMT+1"):
            return _compiled(column, "") != in_utc
    except sqlite3.Error:  # an earlier release has accepted it
        return False


@lru_cache(1024)
def reads_local_time(column: ColumnDefinition) -> bool:
    """Return whether a default depends on the zone of its definition. A stored constant does not say which that was."""
    tokens = Tokens(_compiled(column, "'Etc/GMT+1'"))
    readings = (tokens.words[start:end] for start, end in tokens.closing.items() if tokens[start - 1] == "pg_zone_read")
    return not all(any(_HAS_OFFSET(word.lower()) for word in words) for words in readings)
