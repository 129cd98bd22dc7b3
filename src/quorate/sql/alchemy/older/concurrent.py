"""The dialect `quorate`. It needs no psycopg, has `?` for parameters, and lets a transaction go on after an error."""

from collections.abc import Callable
from typing import Any

from sqlalchemy import URL, exc

from quorate.base.sqlcore import POSTGRESQL
from quorate.sql._frameworks import needs_transaction
from quorate.sql.alchemy.older.asynchronous import AsyncQuorateDialect
from quorate.sql.alchemy.older.engines import DbapiDialect
from quorate.sql.alchemy.older.reflection import CatalogReflection
from quorate.sql.alchemy.older.values import COLUMN_TYPES, QmarkCompiler, ResultContext
from quorate.sql.alchemy.typed import TypedDialect
from quorate.sql.typed.syntax import unsupported


class ConcurrentDialect(CatalogReflection, DbapiDialect, TypedDialect):  # type: ignore[misc]  # `has_schema` of PGDialect has other names
    """Locks rows, and is read committed by default."""

    supports_statement_cache = True
    default_paramstyle = "qmark"
    statement_compiler = QmarkCompiler
    execution_ctx_cls = ResultContext
    colspecs = COLUMN_TYPES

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

    def _set_autocommit(self, dbapi_connection: Any, *, is_on: bool) -> None:
        dbapi_connection.isolation_level = None if is_on else ""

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


class AsyncConcurrentDialect(AsyncQuorateDialect, ConcurrentDialect):  # type: ignore[misc]  # as above
    """The same for `create_async_engine`."""

    supports_statement_cache = True
