"""The introspection of `quorate.django`. It needs no psycopg, and gives types by their names."""

from collections import namedtuple
from typing import Any, Final

from django.db import ProgrammingError
from django.db.backends.base import introspection as base

from quorate.django.postgresql.introspection import DirectIntrospection
from quorate.sql import _typed

_Field: Any = namedtuple("_Field", [*base.FieldInfo._fields, "is_autofield", "comment"])  # type: ignore[misc]  # noqa: PYI024
_Table = namedtuple("_Table", ["name", "type", "comment"])  # noqa: PYI024
_FIELDS: Final = {
    "bool": "BooleanField",
    "bytea": "BinaryField",
    "int2": "SmallIntegerField",
    "int4": "IntegerField",
    "int8": "BigIntegerField",
    "numeric": "DecimalField",
    "text": "TextField",
    "date": "DateField",
    "time": "TimeField",
    "interval": "DurationField",
    "inet": "GenericIPAddressField",
    "uuid": "UUIDField",
    **dict.fromkeys(("float4", "float8"), "FloatField"),
    **dict.fromkeys(("varchar", "bpchar"), "CharField"),
    **dict.fromkeys(("timestamp", "timestamptz"), "DateTimeField"),
    **dict.fromkeys(("json", "jsonb"), "JSONField"),
}
_PLAIN: Final = {"primary_key": False, "foreign_key": None, "check": False, "definition": None, "options": None}


class DatabaseIntrospection(DirectIntrospection):
    """See the module."""

    data_types_reverse = _FIELDS

    def _table(self, name: str) -> _typed.TableDefinition:
        return self.describe(name) or _typed.TableDefinition(name)

    def get_field_type(self, data_type: str, description: Any) -> str:
        """Return the name of the field for a column."""
        name: str = self.data_types_reverse[data_type]
        return name.replace("Integer", "Auto") if description.is_autofield else name

    def get_table_list(self, cursor: Any) -> list[Any]:
        """Return the tables and views."""
        catalog = self._catalog()
        tables = filter(None, map(catalog.describe, catalog.names()))
        return [_Table(one.name, "v" if catalog.is_view(one.name) else "t", one.comment or None) for one in tables]

    def get_table_description(self, cursor: Any, table_name: str) -> list[Any]:
        """Return the columns."""
        if (table := self.describe(table_name)) is None:
            raise ProgrammingError(f'relation "{table_name}" does not exist')
        if table.kind != "virtual":
            return [_field_of(one) for one in table.columns]
        cursor.execute(f"PRAGMA table_info({self.connection.ops.quote_name(table_name)})")
        return [_field_of(_typed.ColumnDefinition(row[1])) for row in cursor.fetchall()]

    def get_sequences(self, cursor: Any, table_name: str, table_fields: Any = ()) -> "list[base._SequenceDict]":
        """Return the identities."""
        names = [one.name for one in self._table(table_name).columns if one.identity]
        return [{"name": f"{table_name}_{name}_seq", "table": table_name, "column": name} for name in names]

    def get_relations(self, cursor: Any, table_name: str) -> dict[str, tuple[Any, ...]]:
        """Return what each foreign key refers to. Since Django 6.1, that includes its action."""
        actions = getattr(self, "on_delete_types", {})
        return {
            one.columns[0]: (*one.parent_columns[:1], one.parent, *[actions.get(one.on_delete.upper())] * bool(actions))
            for one in self._table(table_name).constraints
            if one.parent
        }

    def get_constraints(self, cursor: Any, table_name: str) -> dict[str, dict[str, Any]]:  # type: ignore[override]  # the stubs misstate `options`
        """Return the constraints and indexes by their names."""
        table = self._table(table_name)
        return {one.name: _index_of(one) for one in table.indexes} | {
            one.name: {
                **_PLAIN,
                "columns": list(one.columns),
                "primary_key": one.kind == "primary key",
                "unique": one.kind in {"primary key", "unique"},
                "foreign_key": (one.parent, *one.parent_columns[:1]) if one.parent else None,
                "check": one.kind == "check",
                "index": False,
            }
            for one in table.constraints
        }


def _field_of(column: _typed.ColumnDefinition) -> Any:
    kind, (first, second, *_) = column.type.name, (*column.type.modifiers, None, None)
    length = first if kind in {"text", "bpchar"} else None
    return _Field(  # type: ignore[call-arg]  # mypy does not see the fields of Django
        name=column.name,
        type_code="varchar" if length else kind,
        display_size=length,
        internal_size=length,
        precision=first if kind == "numeric" else None,
        scale=second,
        null_ok=column.is_nullable,
        default=column.default or column.generated or None,
        collation=column.shown_collation or None,
        is_autofield=bool(column.identity),
        comment=column.comment or None,
    )


def _index_of(index: _typed.IndexDefinition) -> dict[str, Any]:
    columns = [*(part.column or None for part in index.parts), *index.include]
    is_basic = index.method == "btree" and not index.name.endswith("_btree") and not index.options
    return {
        **_PLAIN,
        "columns": [] if columns == [None] else columns,
        "orders": ["DESC" if part.is_descending else "ASC" for part in index.parts if index.method == "btree"],
        "unique": index.is_unique,
        "index": True,
        "type": "idx" if is_basic else index.method,
        "definition": index.source if None in columns else None,
        "options": list(index.options) or None,
    }
