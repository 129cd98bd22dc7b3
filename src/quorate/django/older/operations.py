"""The operations of the older ENGINE."""

from django.db.backends.base.operations import BaseDatabaseOperations

from quorate.django.older.dialect import PostgresOperations
from quorate.django.postgresql.operations import TypedOperations


class DatabaseOperations(TypedOperations, PostgresOperations):
    """Explains as SQLite does, because libraries take it for SQLite."""

    explain_prefix = "EXPLAIN QUERY PLAN"
    explain_query_prefix = BaseDatabaseOperations.explain_query_prefix
