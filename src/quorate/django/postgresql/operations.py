"""The parts of statements that are not written as for a server of PostgreSQL."""

import sqlite3
from datetime import datetime
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.base.operations import BaseDatabaseOperations
from django.db.models import DateTimeField, Expression
from django.db.models.sql.compiler import SQLInsertCompiler

from quorate.django import internals
from quorate.django.cluster_wrapper import ClusterWrapper
from quorate.django.postgresql.old_integers import with_old_integers


class TypedOperations(internals.OperationHooks):
    """See the module."""

    connection: ClusterWrapper

    adapt_integerfield_value = BaseDatabaseOperations.adapt_integerfield_value

    def compiler(self, compiler_name: str) -> Any:
        """That for PostgreSQL inserts many rows as arrays, which would only be unpacked again."""
        if compiler_name == "SQLInsertCompiler":
            return SQLInsertCompiler
        stock: Any = super().compiler(compiler_name)
        return with_old_integers(stock)

    # If the entry of DATABASES has a TIME_ZONE, tables of the old engine have times in it, without a zone.

    def as_instant(self, sql: str) -> str:
        """Return a time that is about to be converted to a zone."""
        is_local = self.connection.settings_dict["TIME_ZONE"] and " AT TIME ZONE " not in sql
        return f"CAST({sql} AS timestamptz)" if is_local else sql

    def get_db_converters(self, expression: Expression) -> list[Any]:
        """Return what is applied to the results of an expression."""
        is_local = self.connection.settings_dict["TIME_ZONE"] and isinstance(expression.output_field, DateTimeField)
        return [_aware] if is_local else []

    def last_executed_query(self, cursor: Any, sql: str, params: Any) -> str:
        """Return a statement for the log, also one that has failed because of its parameters."""
        try:
            return str(cursor.mogrify(*(cursor.last or (sql, params))))
        except sqlite3.Error, self.connection.Database.Error, LookupError, TypeError, ValueError:
            return sql


def _aware(value: Any, _expression: Expression, connection: BaseDatabaseWrapper) -> Any:
    return value.replace(tzinfo=connection.timezone) if isinstance(value, datetime) and not value.tzinfo else value
