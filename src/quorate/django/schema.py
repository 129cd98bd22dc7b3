"""Migrations of the backend `quorate.django`, which run while others use the database.

On SQLite, Django turns foreign keys off for a whole migration, and then checks all tables. Here that would let other
transactions break the references of a data migration, and make writers wait for the check. So foreign keys are off only
while a table is dropped or rebuilt, and the check covers only the tables that this affects.
"""

from contextlib import ExitStack
from typing import Any

from django.db import transaction
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.backends.sqlite3 import schema as sqlite
from django.db.backends.utils import strip_quotes

from quorate.sql import _frameworks


class DatabaseSchemaEditor(sqlite.DatabaseSchemaEditor):
    """See the module."""

    __enter__ = BaseDatabaseSchemaEditor.__enter__

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        # The tables that were dropped or rebuilt, in lower case.
        self._unchecked: set[str] = set()

    def __exit__(self, *failure: object) -> None:
        """End the transaction in any case. Django leaves it open if a last step fails, and it would keep its locks."""
        if failure[0] is not None:
            BaseDatabaseSchemaEditor.__exit__(self, *failure)
            return
        with ExitStack() as stack, self.connection.wrap_database_errors:
            if self.atomic_migration:
                stack.push(self.atomic)
            for statement in self.deferred_sql:
                self.execute(statement, None)
            if self._unchecked:
                pairs = _frameworks.references(self._database)
                tables = {child for child, parent in pairs if self._unchecked & {child.lower(), parent.lower()}}
                self.connection.check_constraints(sorted(tables))

    @property
    def _database(self) -> Any:
        self.connection.ensure_connection()
        return self.connection.connection

    def execute(self, sql: object, params: Any = ()) -> None:
        """Run or collect a statement."""
        with ExitStack() as stack:
            if not self.collect_sql and (table := _frameworks.table_dropped_by(str(sql))):
                self._unchecked.add(table)
                stack.enter_context(_frameworks.without_foreign_keys(self._database))
            super().execute(sql, params)

    def _remake_table(self, *args: Any, **options: Any) -> None:
        # Also in a migration that is not atomic: rows that others write after the copy would be lost.
        with (
            transaction.atomic(self.connection.alias, savepoint=False),
            _frameworks.without_foreign_keys(self._database),
        ):
            super()._remake_table(*args, **options)

    def alter_db_table(self, model: Any, old_db_table: str, new_db_table: str) -> None:
        """Rename a table."""
        if strip_quotes(old_db_table).lower() in self._unchecked:
            self._unchecked.add(strip_quotes(new_db_table).lower())
        super().alter_db_table(model, old_db_table, new_db_table)

    def delete_model(self, model: Any, handle_autom2m: bool = True) -> None:  # noqa: FBT001, FBT002
        """Drop a table. Django passes False if it has made a changed copy, which must not reuse deleted ids."""
        if not handle_autom2m and not self.collect_sql:
            table = strip_quotes(model._meta.db_table)
            with self.connection.wrap_database_errors:
                _frameworks.copy_last_id(self._database, source=table, target=f"new__{table}")
        super().delete_model(model, handle_autom2m)
