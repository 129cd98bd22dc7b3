"""The parts of statements that `quorate.django` does not write as for PostgreSQL."""

import sqlite3
from typing import Any

from django.db.backends.base.operations import BaseDatabaseOperations

from quorate.django.dialect import PostgresOperations, with_values


class DatabaseOperations(PostgresOperations):
    """See the module."""

    # That for PostgreSQL inserts many rows as arrays, which would only be unpacked again.
    compiler_module = BaseDatabaseOperations.compiler_module
    explain_prefix = "EXPLAIN QUERY PLAN"
    explain_query_prefix = BaseDatabaseOperations.explain_query_prefix

    def lookup_cast(self, lookup_type: str, internal_type: str | None = None) -> str:
        """Use standard syntax, because projects put the text of a queryset into raw statements."""
        return str(super().lookup_cast(lookup_type, internal_type)).replace("%s::text", "CAST(%s AS text)")

    def last_executed_query(self, cursor: Any, sql: str, params: Any) -> str:
        """Return a statement for the log, also one that has failed because of its parameters."""
        try:
            return with_values(sql, params)
        except (sqlite3.Error, LookupError, TypeError, ValueError):
            return sql
