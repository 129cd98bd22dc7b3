"""The operations of the older ENGINE."""

from typing import Any

from django.db.backends.base.operations import BaseDatabaseOperations
from django.db.models import Expression

from quorate.django.older.dialect import PostgresOperations
from quorate.django.older.hstores import is_hstore, with_dicts
from quorate.django.postgresql.operations import TypedOperations


class DatabaseOperations(TypedOperations, PostgresOperations):  # type: ignore[misc]  # its connection is not that of psycopg
    """Explains as SQLite does, because libraries take it for SQLite."""

    explain_prefix = "EXPLAIN QUERY PLAN"
    explain_query_prefix = BaseDatabaseOperations.explain_query_prefix

    def get_db_converters(self, expression: Expression) -> list[Any]:
        """Return what is applied to the results of an expression."""
        return [with_dicts] if is_hstore(expression.output_field) else super().get_db_converters(expression)
