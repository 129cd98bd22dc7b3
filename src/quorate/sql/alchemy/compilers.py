"""The SQL of the dialect `quorate`, where it differs from that of SQLite."""

import re
from typing import Any, Final

from sqlalchemy import Column, PrimaryKeyConstraint
from sqlalchemy.dialects.postgresql.base import PGCompiler
from sqlalchemy.dialects.sqlite.base import SQLiteCompiler, SQLiteDDLCompiler

DECLARED_KEY_TYPE: Final = re.compile(r" INTEGER /\* (BIGINT|SMALLINT) \*/")
"""SQLite generates only keys of the type INTEGER. This comment keeps the declared type, which Alembic compares."""


class StatementCompiler(SQLiteCompiler):
    """Adds row locks."""

    for_update_clause = PGCompiler.for_update_clause


class SchemaCompiler(SQLiteDDLCompiler):
    """Makes the keys that would be SERIAL in PostgreSQL generated, and prevents the reuse of deleted ids."""

    def _serial_type_of(self, column: Column[Any]) -> str | None:
        table = column.table
        if not column.primary_key or len(table.primary_key) != 1 or column is not table.autoincrement_column:
            return None
        name = self.dialect.type_compiler_instance.process(column.type, type_expression=column)
        has_rowid = table.dialect_options["sqlite"]["with_rowid"]
        return name if has_rowid and name in ("INTEGER", "BIGINT", "SMALLINT") else None

    def get_column_specification(self, column: Column[Any], **options: Any) -> str:
        """Return the definition of a column."""
        text: str = super().get_column_specification(column, **options)  # type: ignore[no-untyped-call]
        if (declared := self._serial_type_of(column)) in (None, "INTEGER"):
            return text
        name = self.preparer.format_column(column)
        return text.replace(f"{name} {declared}", f"{name} INTEGER /* {declared} */", 1)

    def visit_primary_key_constraint(self, constraint: PrimaryKeyConstraint, **options: Any) -> Any:
        """Return the key. Unlike `sqlite_autoincrement`, this form keeps the name of the constraint."""
        text = super().visit_primary_key_constraint(constraint, **options)  # type: ignore[no-untyped-call]
        if text and self._serial_type_of(constraint.columns[0]):
            return " AUTOINCREMENT)".join(text.rsplit(")", 1))
        return text
