"""The parts of statements that `quorate.django` does not write as for PostgreSQL."""

import sqlite3
from datetime import datetime
from typing import Any

from django.db.backends.base.operations import BaseDatabaseOperations
from django.db.models import DateTimeField
from django.db.models.sql.compiler import SQLInsertCompiler

from quorate.django.dialect import PostgresOperations
from quorate.django.placeholders import with_values


class DatabaseOperations(PostgresOperations):
    """See the module."""

    explain_prefix = "EXPLAIN QUERY PLAN"
    explain_query_prefix = BaseDatabaseOperations.explain_query_prefix

    def compiler(self, compiler_name: str) -> Any:
        """That for PostgreSQL inserts many rows as arrays, which would only be unpacked again."""
        return SQLInsertCompiler if compiler_name == "SQLInsertCompiler" else super().compiler(compiler_name)

    # If the entry of DATABASES has a TIME_ZONE, tables of the old engine have times in it, without a zone.

    def _convert_sql_to_tz(self, sql: str, params: Any, tzname: str | None) -> Any:
        is_local = tzname and self.connection.settings_dict["TIME_ZONE"] and " AT TIME ZONE " not in sql
        return super()._convert_sql_to_tz(f"CAST({sql} AS timestamptz)" if is_local else sql, params, tzname)

    def get_db_converters(self, expression: Any) -> list[Any]:
        """Return what is applied to the results of an expression."""
        is_local = self.connection.settings_dict["TIME_ZONE"] and isinstance(expression.output_field, DateTimeField)
        return [_aware] if is_local else []

    def last_executed_query(self, cursor: Any, sql: str, params: Any) -> str:
        """Return a statement for the log, also one that has failed because of its parameters."""
        try:
            return with_values(*(getattr(cursor, "last", None) or (sql, params)))
        except (sqlite3.Error, LookupError, TypeError, ValueError):
            return sql


def _aware(value: Any, _expression: Any, connection: Any) -> Any:
    return value.replace(tzinfo=connection.timezone) if isinstance(value, datetime) and not value.tzinfo else value
