"""Gives a default such as CURRENT_DATE the time zone of the session. Its stored text has that of its definition."""

from functools import lru_cache

from quorate.sql.typed.compiler import compile_expression
from quorate.sql.typed.local_times import ZONE, with_literals_in
from quorate.sql.typed.own_functions import foreign_calls, with_own_functions
from quorate.sql.typed.relations import Relation
from quorate.sql.typed.schema.columns import typed_column
from quorate.sql.typed.schema.model import ColumnDefinition, TableDefinition
from quorate.sql.typed.stored_views import zone_of_literals
from quorate.sqlcore import Tokens, folded


def with_local_defaults(relation: Relation, table: TableDefinition) -> Relation:
    """Return a table for which an INSERT names the columns whose defaults differ in the current zone."""
    changed = {}
    for column in table.columns:
        is_computed = column.is_typed and column.default and column.stored.default.startswith("(")
        if is_computed and (default := _default_in(ZONE.get(), column)) != column.stored.default:
            name = folded(column.name)
            changed[name] = relation.columns[name]._replace(default=default, has_old_default=True)
    return relation._replace(columns={**relation.columns, **changed}) if changed else relation


@lru_cache(1024)
def _default_in(zone: str, column: ColumnDefinition) -> str:
    stored = column.stored.default
    if not zone and not any(word.startswith("pg_zone_") for word in Tokens(stored).words):
        return stored
    enums = Relation("", {}, enum_types={column.enum: column.labels})
    with with_literals_in(zone_of_literals(stored)), with_own_functions(foreign_calls(stored)):
        return f"({compile_expression(column.default, enums, target=typed_column(column)).sql})"
