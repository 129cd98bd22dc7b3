"""Tables of the dialect `sqlite+quorate`. Only their models tell a UUID from text, or an interval from a time."""

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress
from functools import cached_property
from typing import Any

from sqlalchemy import (
    Column,
    Connection,
    Dialect,
    Enum,
    Float,
    MetaData,
    Numeric,
    Sequence,
    Table,
    exc,
    func,
    select,
    types,
)

from quorate.kernel.errors import UsageError
from quorate.sql.typed.schema.upgrade import lock_database, upgrade
from quorate.sql.typed.schema.upgrade_checks import keeping_generated_values
from quorate.sqlalchemy import internals
from quorate.sqlbase.core import folded

_HIDDEN_TYPES = ("UUID", "INTERVAL", "TIMESTAMP WITH TIME ZONE", "INET")
_DECLARED_TYPES = ("INTEGER", "SMALLINT", "FLOAT", "REAL", "CHAR", "VARCHAR", "JSON")


class TypeHints(frozenset[tuple[tuple[str, str], str]]):
    """The types of columns, by table and name. Connections with equal hints share their compiled statements."""

    @cached_property
    def _by_column(self) -> dict[tuple[str, str], str]:
        return dict(self)

    def __call__(self, table: str, column: str) -> str | None:
        """See `Hints`."""
        return self._by_column.get((folded(table), folded(column)))

    def including(self, table: Table, dialect: Dialect) -> "TypeHints":
        """Add what the old declarations of a table hide. If that is new, add its whole metadata at once."""

        def hidden(*tables: Table) -> dict[tuple[str, str], str]:
            return {key: name for key, name in _types_in(tables, dialect) if name in _HIDDEN_TYPES}

        if self.issuperset(hidden(table).items()):
            return self
        return TypeHints((self._by_column | hidden(*table.metadata.tables.values(), table)).items())


def _is_read_unrounded(kind: Any) -> bool:
    return isinstance(kind, Numeric) and not isinstance(kind, Float) and bool(kind.precision) and not kind.asdecimal


def _types_in(tables: Iterable[Table], dialect: Dialect) -> Iterator[tuple[tuple[str, str], str]]:
    for table in tables:
        for column in table.columns:
            if _is_read_unrounded(column.type):
                continue  # the application has read every digit, so the upgrade must not round
            with suppress(exc.CompileError):  # the column has no type
                yield (folded(table.name), folded(column.name)), column.type.compile(dialect)


def restore_declarations(table: Any, reflected: list[dict[str, Any]]) -> None:
    """Give reflected columns the types of their models, so that Alembic finds no change.

    pg_catalog says what an old column can hold. For example, every integer of SQLite has 64 bits.
    """
    for found in reflected:
        column = table and table.column(found["name"])
        if column and not column.is_typed:
            found.pop("identity", None)
            declared = column.stored.declared.upper().partition("(")[0]
            if declared in _DECLARED_TYPES and column.type.name in ("int8", "float8", "text", "jsonb"):
                found["type"] = getattr(types, declared)(*column.type.modifiers)


def upgrade_tables(connection: Connection, metadata: MetaData, *, recompute: bool = False) -> list[str]:
    """Give the tables of `sqlite+quorate://` the types, checks and sequences of their models, and return their names.

    This is a part of the connection's transaction. Afterwards the database has SQL format 2. With `recompute`,
    generated columns may get other values.
    """
    dialect: Any = getattr(connection, "dialect", None)
    if not isinstance(connection, Connection) or not hasattr(dialect, "_hints"):
        raise UsageError(f"expected a connection of an engine for postgresql+quorate://, got {connection!r}")

    def convert(database: Any) -> list[str]:
        database._type_hints = TypeHints(_types_in(metadata.tables.values(), dialect))
        with ExitStack() as stack:
            if not database.in_transaction:  # AUTOCOMMIT
                database.execute("BEGIN")
                stack.enter_context(database)
            lock_database(database)
            if not recompute:
                stack.enter_context(keeping_generated_values(database, "pass recompute=True to allow it"))
            return upgrade(database)

    connection.exec_driver_sql("SELECT 1")  # begins the transaction
    changed: list[str] = dialect._ask(connection, convert)
    for table in metadata.tables.values():
        for column in table.columns if table.name in changed else ():
            _add_named_objects(connection, column)
    return changed


def _add_named_objects(connection: Connection, column: Column[Any]) -> None:
    names, kind = connection.dialect.identifier_preparer, internals.stored_type_of(column.type, connection.dialect)
    alter = f"ALTER TABLE {names.format_table(column.table)} ALTER {(name := names.format_column(column))}"
    if isinstance(kind, Enum) and kind.native_enum:
        kind.create(connection, checkfirst=True)
        enum = kind.compile(connection.dialect)
        connection.exec_driver_sql(f"{alter} TYPE {enum} USING CAST({name} AS {enum})")
    if isinstance(sequence := column.default, Sequence) and not sequence.optional:
        connection.exec_driver_sql(f"{alter} DROP IDENTITY IF EXISTS")
        sequence.create(connection, checkfirst=True)
        highest = select(func.max(column)).scalar_subquery()
        first = func.greatest(highest + 1, sequence.next_value())
        connection.execute(select(func.setval(names.format_sequence(sequence), first, False)))  # noqa: FBT003
