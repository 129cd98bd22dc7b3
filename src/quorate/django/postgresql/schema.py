"""Migrations. The connection takes the definitions that Django writes for PostgreSQL."""

from contextlib import ExitStack
from types import TracebackType

from django.db.models import Model

from quorate.django import internals
from quorate.django.postgresql import deferred_keys
from quorate.django.postgresql.wrappers import TypedWrapper
from quorate.sql import _typed


class TypedSchemaEditor(internals.SchemaHooks):
    """See the module."""

    connection: TypedWrapper

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """End the transaction in any case. Django leaves it open if a last step fails, and it would keep its locks."""
        if kind is not None:
            super().__exit__(kind, error, trace)
            return
        with ExitStack() as stack:
            if self.atomic_migration:
                stack.push(self.atomic)
            for statement in self.deferred_sql:
                self.execute(statement, None)

    def removal_of_old_unique(self, model: type[Model], name: str) -> str | None:
        """`quorate.django.db` made some constraints as indexes, and left some out in its first releases."""
        table = self._table_of(model)
        if table is None or name in {one.name for one in table.constraints}:
            return None
        is_old = not table.is_typed or self.is_old_index(model, name)
        return "; ".join(deferred_keys.removal(name)) if is_old else None

    def is_old_index(self, model: type[Model], name: str) -> bool:
        """Return whether that engine has made an index with a name, as it did for `unique_together`."""
        table = self._table_of(model)
        return table is not None and name in {one.name for one in table.indexes if not one.is_typed}

    def _table_of(self, model: type[Model]) -> _typed.TableDefinition | None:
        return None if self.collect_sql else self.connection.introspection.describe(model._meta.db_table)
