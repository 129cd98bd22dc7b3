"""Migrations of `quorate.django`. The connection takes the definitions that Django writes for PostgreSQL."""

from contextlib import ExitStack
from typing import Any

from quorate.django.db import deferred_keys
from quorate.django.dialect import PostgresSchemaEditor


class DatabaseSchemaEditor(PostgresSchemaEditor):
    """See the module."""

    def __exit__(self, *failure: object) -> None:
        """End the transaction in any case. Django leaves it open if a last step fails, and it would keep its locks."""
        if failure[0] is not None:
            super().__exit__(*failure)
            return
        with ExitStack() as stack:
            if self.atomic_migration:
                stack.push(self.atomic)
            for statement in self.deferred_sql:
                self.execute(statement, None)

    def _create_like_index_sql(self, _model: Any, _field: Any) -> None:
        """Make no second index, because LIKE can use the ordinary one."""

    def _get_sequence_name(self, _table: str, _column: str) -> None:
        """Name none, because the sequence of an identity follows its column."""

    def _delete_unique_sql(self, model: Any, name: str, **options: Any) -> Any:
        """`quorate.django.db` makes some constraints as indexes, and its earlier releases left some out."""
        table = None if self.collect_sql else self.connection.introspection.describe(model._meta.db_table)
        is_old = table and (not table.is_typed or name in {one.name for one in table.indexes if not one.is_typed})
        if table and is_old and name not in {one.name for one in table.constraints}:
            return "; ".join(deferred_keys.removal(name))
        return super()._delete_unique_sql(model, name, **options)

    def _delete_constraint_sql(self, template: str, model: Any, name: str) -> Any:
        if template == self.sql_delete_unique and not self.collect_sql:
            table = self.connection.introspection.describe(model._meta.db_table)
            if table and name in {one.name for one in table.indexes if not one.is_typed}:  # of `unique_together`
                template = self.sql_delete_index
        return super()._delete_constraint_sql(template, model, name)
