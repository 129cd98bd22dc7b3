"""Django's own introspection reads pg_catalog. This adds what the backend and `migrate` ask most often."""

from typing import Any

from django.db.backends.base.introspection import BaseDatabaseIntrospection
from django.db.backends.utils import strip_quotes

from quorate.django.cluster_wrapper import ClusterWrapper
from quorate.sql import _typed


class DirectIntrospection(BaseDatabaseIntrospection):
    """Reads the schema of a typed connection without a statement."""

    connection: ClusterWrapper

    def _catalog(self) -> _typed.Catalog:
        self.connection.ensure_connection()
        with self.connection.wrap_database_errors:
            catalog: _typed.Catalog = self.connection._database._catalog()
        return catalog

    def describe(self, name: str) -> _typed.TableDefinition | None:
        """Return a table or view, if it exists."""
        return self._catalog().describe(strip_quotes(name))

    def table_names(self, cursor: Any = None, include_views: bool = False) -> list[str]:  # noqa: FBT001, FBT002
        """Return the names without reading each definition, because `migrate` asks after each step."""
        catalog = self._catalog()
        return [name for name in catalog.names() if include_views or not catalog.is_view(name)]
