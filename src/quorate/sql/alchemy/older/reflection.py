"""The reflection of `quorate://`. Unlike pg_catalog, it gives expressions as they were written."""

from collections.abc import Callable
from typing import Any, NamedTuple

from sqlalchemy import exc
from sqlalchemy.dialects.postgresql.base import PGDialect
from sqlalchemy.engine import ObjectKind, ObjectScope
from sqlalchemy.engine.reflection import cache

from quorate.base.sqlcore import folded
from quorate.sql.alchemy.older import descriptions
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.identities import table_of_ids
from quorate.sql.typed.schema.model import TableDefinition
from quorate.sql.typed.sequences import all_sequences
from quorate.sqlalchemy import internals

internals.require_overridden(internals.ReflectionHooks, PGDialect)


class _Contents(NamedTuple):
    catalog: Catalog
    temporary_names: set[str]

    @classmethod
    def of(cls, database: Any) -> "_Contents":
        rows = database.execute("SELECT name FROM temp.sqlite_schema AS entry") if database._has_local_tables() else ()
        names = {name for (name,) in rows}
        return cls(database._catalog(), names)

    def _kind_of(self, name: str) -> ObjectKind:
        if self.catalog.by_name[folded(name)].kind == "view":
            return ObjectKind.VIEW
        return ObjectKind.MATERIALIZED_VIEW if self.catalog.is_view(name) else ObjectKind.TABLE

    def names(self, kind: ObjectKind, scope: ObjectScope) -> list[str]:
        return [
            name
            for name in self.catalog.names()
            if self._kind_of(name) in kind
            and (ObjectScope.TEMPORARY if name in self.temporary_names else ObjectScope.DEFAULT) in scope
        ]


def _contents(dialect: Any, connection: Any, schema: str | None) -> _Contents:
    found: _Contents = dialect._ask(connection, _Contents.of)
    return found if schema in (None, "public", "*") else _Contents(Catalog([]), set())


def _lister(kind: ObjectKind, scope: ObjectScope) -> Any:
    def names(dialect: Any, connection: Any, schema: str | None = None, **_: Any) -> list[str]:
        return _contents(dialect, connection, schema).names(kind, scope)

    names.__name__ = f"names_{kind.value}_{scope.value}"  # the key in the cache
    return cache(names)


def _describer(describe: Callable[[TableDefinition], Any]) -> Any:
    def described(
        dialect: Any, connection: Any, schema: str | None, filter_names: Any, scope: Any, kind: Any, **_: Any
    ) -> Any:
        contents = _contents(dialect, connection, schema)
        names = (name for name in contents.names(kind, scope) if not filter_names or name in filter_names)
        return [((schema, name), describe(table)) for name in names if (table := contents.catalog.describe(name))]

    return described


class CatalogReflection(internals.ReflectionHooks):
    """The methods of a dialect that `Inspector` calls."""

    _ask: Callable[..., Any]

    get_table_names = _lister(ObjectKind.TABLE, ObjectScope.DEFAULT)
    get_temp_table_names = _lister(ObjectKind.TABLE, ObjectScope.TEMPORARY)
    get_view_names = _lister(ObjectKind.VIEW, ObjectScope.DEFAULT)
    get_temp_view_names = _lister(ObjectKind.VIEW, ObjectScope.TEMPORARY)
    get_materialized_view_names = _lister(ObjectKind.MATERIALIZED_VIEW, ObjectScope.DEFAULT)
    get_multi_columns = _describer(descriptions.columns)
    get_multi_pk_constraint = _describer(descriptions.primary_key)
    get_multi_foreign_keys = _describer(descriptions.foreign_keys)
    get_multi_unique_constraints = _describer(descriptions.unique_constraints)
    get_multi_check_constraints = _describer(descriptions.checks)
    get_multi_indexes = _describer(descriptions.indexes)
    get_multi_table_comment = _describer(lambda table: {"text": table.comment or None})
    get_multi_table_options = _describer(lambda _: {})

    def get_schema_names(self, connection: Any, **_: Any) -> list[str]:
        """Return the only schema."""
        return ["public"]

    def has_schema(self, connection: Any, schema_name: str, **_: Any) -> bool:
        """Return whether it is the only schema."""
        return schema_name == "public"

    def has_multi_table(self, connection: Any, table_names: Any, schema: str | None = None, **_: Any) -> Any:
        """Return for each name whether a table or view has it."""
        names = set(_contents(self, connection, schema).catalog.names())
        return [((schema, name), name in names) for name in table_names]

    @cache
    def has_table(self, connection: Any, table_name: str, schema: str | None = None, **_: Any) -> bool:
        """Return whether a table or view exists."""
        return table_name in _contents(self, connection, schema).catalog.names()

    @cache
    def get_view_definition(self, connection: Any, view_name: str, schema: str | None = None, **_: Any) -> str:
        """Return the query of a view."""
        view = _contents(self, connection, schema).catalog.describe(view_name)
        if view is None or not (view.query or view.materialized_query):
            raise exc.NoSuchTableError(f"{schema}.{view_name}" if schema else view_name)
        return view.query or view.materialized_query

    @cache
    def get_sequence_names(self, connection: Any, schema: str | None = None, **_: Any) -> list[str]:
        """Return the sequences, without those of generated primary keys."""

        def names(database: Any) -> list[str]:
            return list(all_sequences(lambda *statement: database.execute(*statement).fetchall()))

        return self._ask(connection, names) if schema in (None, "public") else []

    @cache
    def has_sequence(self, connection: Any, sequence_name: str, schema: str | None = None, **_: Any) -> bool:
        """Return whether a sequence exists."""
        is_of_key = table_of_ids(_contents(self, connection, schema).catalog, sequence_name) is not None
        return is_of_key or sequence_name in self.get_sequence_names(connection, schema)

    @cache
    def has_type(self, connection: Any, type_name: str, schema: str | None = None, **_: Any) -> bool:
        """Return whether an enum type exists."""
        return type_name in _contents(self, connection, schema).catalog.enums()

    @cache
    def list_enums(self, connection: Any, schema: str | None = None, **_: Any) -> list[dict[str, Any]]:
        """Return the enum types."""
        enums = sorted(_contents(self, connection, schema).catalog.enums().items())
        return [{"name": name, "schema": "public", "visible": True, "labels": list(labels)} for name, labels in enums]
