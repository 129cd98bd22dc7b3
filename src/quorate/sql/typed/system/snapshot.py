"""Keeps the rows of the catalog for one connection and one version of its schema.

Most rows describe one relation. A query that names a table makes only the rows of that table, so its cost hardly
grows with the schema.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final, TypeAlias, TypeVar

from quorate.sql.databases.sessions import Session
from quorate.sql.typed.sequences import Run
from quorate.sql.typed.settings import SessionSettings
from quorate.sql.typed.system.layouts import system_tables
from quorate.sql.typed.system.objects import PgRelation, Row, SchemaObjects

RelationRows: TypeAlias = Callable[["CatalogSnapshot", PgRelation], Iterable[Row]]
DatabaseRows: TypeAlias = Callable[["CatalogSnapshot"], Iterable[Row]]
F = TypeVar("F", bound=Callable[..., Any])

_OF_RELATIONS: Final[dict[str, tuple[RelationRows, tuple[str, ...]]]] = {}
_OF_DATABASE: Final[dict[str, DatabaseRows]] = {}
_CHANGING: Final = ("pg_database", "pg_roles", "pg_user", "pg_settings", "pg_timezone_names")
_FUNCTIONS: Final[dict[str, Callable[..., Any]]] = {}


def relation_rows(table: str, *keys: str) -> Callable[[F], F]:
    """Register the rows for a relation. The keys are columns with the OID or name of it, or of one with its owner."""

    def register(make: F) -> F:
        _OF_RELATIONS[table] = (make, keys)
        return make

    return register


def database_rows(table: str) -> Callable[[F], F]:
    """Register the rows of a table that belong to no relation."""

    def register(make: F) -> F:
        _OF_DATABASE[table] = make
        return make

    return register


def catalog_function(*names: str) -> Callable[[F], F]:
    """Register functions that `sqlbase/values/catalog_types.py` declares. NULL as an argument gives NULL."""

    def register(compute: F) -> F:
        _FUNCTIONS.update(dict.fromkeys(names, compute))
        return compute

    return register


class CatalogSnapshot:
    """See the module. It is a `CatalogSource`."""

    def __init__(self, objects: SchemaObjects, run: Run, session: Session, settings: SessionSettings) -> None:
        self.objects = objects
        self.run = run
        self.session = session
        self.settings = settings
        # What the cluster has said about the user during this statement.
        self.may_write: bool | None = None
        self._of_relations: dict[tuple[str, int], list[Row]] = {}
        self._of_database: dict[str, list[Row]] = {}
        # A table → a column → a value → the rows.
        self._indexes: dict[str, dict[str, dict[Any, list[Row]]]] = {}

    def forget_changing(self) -> None:
        """Drop the rows that can change while the schema stays."""
        self.may_write = None
        for table in _CHANGING:
            self._of_database.pop(table, None)
            self._indexes.pop(table, None)

    def call(self, name: str, *arguments: Any) -> Any:
        """See `CatalogSource`."""
        if name == "format_type" and arguments[1] is None:
            arguments = arguments[:1]
        return None if None in arguments else _FUNCTIONS[name](self, *arguments)

    def row(self, table: str, column: str, value: Any) -> Row:
        """Return the first row with a value, or an empty one."""
        return next(iter(self.rows(table, column, value)), {})

    def rows(self, table: str, column: str = "", value: Any = None) -> list[Row]:
        """See `CatalogSource`."""
        if not column:
            return self._database_rows(table) + self._relation_rows(table, self.objects.by_oid.values())
        indexes = self._indexes.setdefault(table, {})
        if table in _OF_RELATIONS and column in _OF_RELATIONS[table][1]:
            index = indexes.setdefault(column, {})
            if value not in index:
                near = self._database_rows(table) + self._relation_rows(table, self._near(value))
                if found := [row for row in near if row[column] == value]:
                    index[value] = found
        elif column not in indexes:
            index = {}
            default = system_tables()[table].defaults[column]
            for row in self.rows(table):
                cell = row.get(column, default)
                if callable(cell):  # it is costly, or changes with the rows of tables, so SQLite tests it
                    return self.rows(table)
                index.setdefault(cell, []).append(row)
            indexes[column] = index
        return indexes[column].get(value, [])

    def _near(self, key: Any) -> list[PgRelation]:
        """Return the relations with an OID or a name, with their tables and all that these own."""
        by_oid = self.objects.by_oid
        named = [by_oid[key]] if key in by_oid else self.objects.by_name.get(key, [])
        owners = dict.fromkeys(one.owner or one for one in named)
        return [one for owner in owners for one in (owner, *owner.dependents)]

    def _database_rows(self, table: str) -> list[Row]:
        if table not in self._of_database:
            has_source = table in _OF_DATABASE or table in _OF_RELATIONS
            assert has_source or system_tables()[table].kind == "empty", f"no module has registered {table}"
            self._of_database[table] = list(_OF_DATABASE[table](self)) if table in _OF_DATABASE else []
        return self._of_database[table]

    def _relation_rows(self, table: str, relations: Iterable[PgRelation]) -> list[Row]:
        rows: list[Row] = []
        for relation in relations if table in _OF_RELATIONS else ():
            if (key := (table, relation.oid)) not in self._of_relations:
                self._of_relations[key] = list(_OF_RELATIONS[table][0](self, relation))
            rows += self._of_relations[key]
        return rows
