"""Migrations of the backend `quorate.django`."""

from contextlib import ExitStack
from typing import Any

from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.backends.sqlite3 import schema as sqlite
from django.db.backends.utils import strip_quotes

from quorate.sql.databases import copy_last_id


class DatabaseSchemaEditor(sqlite.DatabaseSchemaEditor):
    """Changes tables as on SQLite, in a database that others are using."""

    def __exit__(self, *failure: object) -> None:
        """End the transaction in any case. On SQLite it stays open if a last step fails, and would keep its locks."""
        with ExitStack() as stack:
            stack.callback(self.connection.enable_constraint_checking)
            if failure[0] is not None:
                BaseDatabaseSchemaEditor.__exit__(self, *failure)
                return
            if self.atomic_migration:
                stack.push(self.atomic)
            self.connection.check_constraints()
            for statement in self.deferred_sql:
                self.execute(statement, None)

    def delete_model(self, model: Any, handle_autom2m: bool = True) -> None:  # noqa: FBT001, FBT002
        """Drop a table. Django passes False if it has made a changed copy, which must not reuse deleted ids."""
        if not handle_autom2m and not self.collect_sql:
            table = strip_quotes(model._meta.db_table)
            with self.connection.wrap_database_errors:
                copy_last_id(self.connection.connection, source=table, target=f"new__{table}")
        super().delete_model(model, handle_autom2m)
