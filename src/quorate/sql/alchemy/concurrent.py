"""The dialect `quorate`, whose transactions behave as those of PostgreSQL.

Its `name` stays "sqlite", by which Alembic and other libraries choose their SQL.
"""

from collections.abc import Callable
from contextlib import closing
from typing import Any, Final

from sqlalchemy import URL, exc

from quorate.api import connection_options, parse_isolation
from quorate.sql import dbapi
from quorate.sql._frameworks import needs_transaction, table_dropped_by
from quorate.sql.alchemy import drops
from quorate.sql.alchemy.asynchronous import AsyncDialect
from quorate.sql.alchemy.compilers import DECLARED_KEY_TYPE, SchemaCompiler, StatementCompiler
from quorate.sql.alchemy.dialect import Dialect

_LEVELS: Final = ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE", "READ UNCOMMITTED", "AUTOCOMMIT")


class ConcurrentDialect(Dialect):
    """Locks rows, and is read committed by default."""

    supports_statement_cache = True
    statement_compiler = StatementCompiler
    ddl_compiler = SchemaCompiler

    @classmethod
    def get_async_dialect_cls(cls, url: URL) -> Any:
        """Make the same URL work with `create_async_engine`."""
        return AsyncConcurrentDialect

    def connect(self, *args: Any, **options: Any) -> Any:
        """Open a connection."""
        source = options.get("source")
        if source is not None and not (isinstance(source, str) and "isolation" in connection_options(source)):
            options.setdefault("isolation", "read committed")
        return super().connect(*args, **options)

    def _check_kind(self, database: Any) -> None:
        if database.isolation is None:
            raise exc.ArgumentError('an engine for quorate:// needs connections with isolation="read committed"')

    def _run(self, cursor: Any, statement: str, execute: Callable[[dbapi.Cursor], object]) -> None:
        def run(inner: Any) -> None:
            database = inner.connection
            # As with `sqlite3`, None means AUTOCOMMIT, or that an event handler sends BEGIN.
            if database.isolation_level is not None and not database.in_transaction and needs_transaction(statement):
                database._begin_for_caller("BEGIN")
            if table := table_dropped_by(statement):
                drops.drop_table(database, table, lambda: execute(inner))
            else:
                execute(inner)
            database._confirm_base()  # SQLAlchemy would not wrap an error of `rowcount`

        self._start(cursor, run)

    def _call(self, dbapi_connection: Any, function: Callable[[Any], object]) -> None:
        """Call a function with the synchronous connection, in its thread."""
        with closing(dbapi_connection.cursor()) as cursor:
            self._start(cursor, lambda inner: function(inner.connection))

    def do_commit(self, dbapi_connection: Any) -> None:
        """Commit the transaction."""
        if self._database_of(dbapi_connection) in drops.dropped:
            self._call(dbapi_connection, drops.check_drops)
        dbapi_connection.commit()

    def do_rollback(self, dbapi_connection: Any) -> None:
        """Undo the transaction."""
        super().do_rollback(dbapi_connection)  # type: ignore[no-untyped-call]
        drops.dropped.pop(self._database_of(dbapi_connection), None)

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

    def get_columns(self, connection: Any, table_name: str, schema: str | None = None, **options: Any) -> Any:
        """Return the columns of a table, and its generated key with the type that it was declared with."""
        columns = super().get_columns(connection, table_name, schema, **options)  # type: ignore[no-untyped-call]
        if sum(bool(column["primary_key"]) for column in columns) != 1:
            return columns
        definition = self._get_table_sql(connection, table_name, schema, **options)  # type: ignore[no-untyped-call]
        if not (found := DECLARED_KEY_TYPE.search(definition or "")):
            return columns
        return [one | {"type": self.ischema_names[found[1]]()} if one["primary_key"] else one for one in columns]


class AsyncConcurrentDialect(ConcurrentDialect, AsyncDialect):
    """The same for `create_async_engine`."""

    supports_statement_cache = True
