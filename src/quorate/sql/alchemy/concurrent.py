"""The dialect `quorate`: SQLAlchemy's SQL for PostgreSQL, on a typed connection.

Its `name` is "postgresql", by which Alembic, `with_variant` and other libraries choose their SQL.
"""

import threading
from collections.abc import Callable
from typing import Any, Final

from sqlalchemy import URL, Table, exc
from sqlalchemy.dialects.postgresql.base import PGDialect

from quorate.api import parse_isolation
from quorate.sql._frameworks import needs_transaction
from quorate.sql.alchemy.asynchronous import AsyncQuorateDialect
from quorate.sql.alchemy.compilers import COLUMN_TYPES, NamePreparer, ResultContext, StatementCompiler
from quorate.sql.alchemy.engines import QuorateDialect
from quorate.sql.alchemy.old_tables import TypeHints
from quorate.sql.alchemy.reflection import CatalogReflection
from quorate.sql.typed.syntax import unsupported
from quorate.sqlcore import POSTGRESQL

_LEVELS: Final = ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE", "READ UNCOMMITTED", "AUTOCOMMIT")


class ConcurrentDialect(CatalogReflection, QuorateDialect, PGDialect):  # type: ignore[misc]  # `has_schema` of PGDialect has other names
    """Locks rows, and is read committed by default."""

    supports_statement_cache = True
    supports_native_decimal = True
    supports_virtual_generated_columns = False
    default_paramstyle = "qmark"
    statement_compiler = StatementCompiler
    preparer = NamePreparer
    execution_ctx_cls = ResultContext
    colspecs = COLUMN_TYPES

    _backslash_escapes = False
    _hints = TypeHints()
    _hints_lock = threading.RLock()

    @classmethod
    def get_async_dialect_cls(cls, url: URL) -> Any:
        """Make the same URL work with `create_async_engine`."""
        return AsyncConcurrentDialect

    def create_connect_args(self, url: URL) -> Any:
        """Return the arguments of `connect`."""
        arguments, options = super().create_connect_args(url)
        return arguments, options | {"dialect": "postgresql"}

    def _check_kind(self, database: Any) -> None:
        if database.isolation is None:
            raise exc.ArgumentError('an engine for quorate:// needs connections with dialect="postgresql"')
        if database._typed is None:  # from a `creator`
            database._become_typed()

    def _get_server_version_info(self, connection: Any) -> tuple[int, ...]:
        return (15, 0)

    def _set_backslash_escapes(self, connection: Any) -> None:
        """Do nothing: strings always follow the standard."""

    def _note_table(self, table: Any) -> None:
        if isinstance(table, Table):
            with self._hints_lock:
                self._hints = self._hints.including(table, self)

    def _execute(self, database: Any, statement: str, context: Any, send: Callable[[str], object]) -> None:
        database._type_hints = self._hints
        # As with `sqlite3`, None means AUTOCOMMIT, or that an event handler sends BEGIN.
        if (
            database.isolation_level is not None
            and not database.in_transaction
            and needs_transaction(statement, POSTGRESQL)
        ):
            database._begin_for_caller("BEGIN")
        send(statement)

    def _ask(self, connection: Any, function: Callable[[Any], Any]) -> Any:
        """Like `_call`, for a connection of SQLAlchemy. Its transaction begins and its errors are wrapped as usual."""
        self._ensure_has_table_connection(connection)
        if not connection.in_transaction():
            connection._autobegin()
        self._database_of(connection.connection)._type_hints = self._hints
        try:
            return self._call(connection.connection, function)
        except BaseException as error:  # noqa: BLE001  (it is raised again)
            connection._handle_dbapi_exception(error, None, None, None, None)

    def get_isolation_level_values(self, dbapi_connection: Any) -> Any:
        """Return the levels of PostgreSQL."""
        return list(_LEVELS)

    def set_isolation_level(self, dbapi_connection: Any, level: str) -> None:
        """Choose the level of later transactions."""
        dbapi_connection.isolation_level = None if level == "AUTOCOMMIT" else ""
        if level != "AUTOCOMMIT":
            self._call(dbapi_connection, lambda database: setattr(database, "isolation", parse_isolation(level)))
            self._levels[self._database_of(dbapi_connection)] = level

    def get_isolation_level(self, dbapi_connection: Any) -> Any:
        """Return the level as it was set. As SQLAlchemy requires, that is never AUTOCOMMIT."""
        database = self._database_of(dbapi_connection)
        return self._levels.get(database) or database.isolation.upper()

    def detect_autocommit_setting(self, dbapi_conn: Any) -> bool:
        """Return whether the level is AUTOCOMMIT."""
        return dbapi_conn.isolation_level is None

    def set_readonly(self, connection: Any, value: object) -> None:
        """Apply the option `postgresql_readonly`."""
        connection.execute(f"PRAGMA query_only = {int(bool(value))}")

    def get_readonly(self, connection: Any) -> bool:
        """Return whether writes are refused."""
        return bool(connection.execute("PRAGMA query_only").fetchone()[0])

    def set_deferrable(self, connection: Any, value: object) -> None:
        """Refuse the option `postgresql_deferrable`."""
        if value:
            raise unsupported("postgresql_deferrable", "use the level REPEATABLE READ")

    def do_begin_twophase(self, connection: Any, xid: Any) -> None:
        """Refuse."""
        raise unsupported("two-phase commit")


class AsyncConcurrentDialect(AsyncQuorateDialect, ConcurrentDialect):  # type: ignore[misc]  # as above
    """The same for `create_async_engine`."""

    supports_statement_cache = True
