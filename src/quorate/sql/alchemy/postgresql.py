"""The dialect `postgresql+quorate`: SQLAlchemy's own for psycopg, on the connections of `pgapi`."""

from collections.abc import Callable
from typing import Any

from sqlalchemy import URL, AsyncAdaptedQueuePool, Pool, exc
from sqlalchemy.dialects.postgresql import HSTORE
from sqlalchemy.dialects.postgresql.psycopg import PGDialect_psycopg
from sqlalchemy.util import await_only

from quorate.api.url_parts import url_of_parts, with_client_options
from quorate.kernel.errors import UsageError
from quorate.sql.alchemy.awaited import AwaitedConnection
from quorate.sql.alchemy.compilers import NUMBER_TYPES
from quorate.sql.alchemy.old_tables import restore_declarations
from quorate.sql.alchemy.typed import TypedDialect
from quorate.sql.pgapi import require_psycopg
from quorate.sql.pgapi.options import session_options
from quorate.sql.typed.type_oids import PG_TYPES

require_psycopg("postgresql+quorate://", ImportError)

from psycopg.types import TypeInfo  # noqa: E402
from psycopg.types.hstore import HstoreLoader  # noqa: E402

from quorate.sql.pgapi import asynchronous, connection  # noqa: E402


class _Hstore(HSTORE):
    def result_processor(self, dialect: Any, coltype: Any) -> Any:
        """Parse a text. The connection has already made a dict of an hstore."""
        parse = super().result_processor(dialect, coltype)
        return lambda value: parse(value) if isinstance(value, str) else value


def _arguments(options: dict[str, Any]) -> tuple[Any, ...]:
    """Return those of `connect`. `connect_args` may give a `source` and a `name` instead of the URL."""
    adapters = options.pop("context")
    database = options.pop("dbname", "")
    name = options.pop("name", None) or database or None
    if options.get("directory") is None and options.get("source") is None and not options.get("host"):
        raise exc.ArgumentError("the URL needs a host, as in postgresql+quorate://host:6380/app, or ?directory=")
    try:
        url = url_of_parts(options.pop("host", ""), options.pop("port", ""), database)
        if (source := options.pop("source", None)) is None:
            source = with_client_options(url, options)
        return source, name, session_options(source, options), adapters
    except UsageError as cause:
        raise exc.ArgumentError(str(cause)) from None


class PostgresqlDialect(TypedDialect, PGDialect_psycopg):  # type: ignore[misc]  # `has_schema` of PGDialect has other names
    """See the module."""

    supports_statement_cache = True
    colspecs = {**PGDialect_psycopg.colspecs, **NUMBER_TYPES, HSTORE: _Hstore}  # noqa: RUF012

    def __init__(self, **options: Any) -> None:
        # It would look for hstore on its first connection. That request would make the first simulated run differ.
        super().__init__(**options | {"use_native_hstore": False})

    @classmethod
    def get_async_dialect_cls(cls, url: URL) -> Any:
        """Make the same URL work with `create_async_engine`."""
        return AsyncPostgresqlDialect

    def create_connect_args(self, url: URL) -> Any:
        """Return the arguments of `connect`, which are those of psycopg."""
        _, options = super().create_connect_args(self._without_level(url))  # type: ignore[no-untyped-call]
        hstore = PG_TYPES["hstore"]
        TypeInfo(hstore.name, hstore.oid, hstore.array_oid).register(options["context"])
        options["context"].register_loader(hstore.oid, HstoreLoader)
        return [], options

    def connect(self, *_: Any, autocommit: bool = False, **options: Any) -> Any:
        """Open a connection."""
        opened = connection.connect(*_arguments(options))
        opened.autocommit = autocommit
        return opened

    def _database_of(self, connection: Any) -> Any:
        if not hasattr(connection, "database"):
            raise exc.ArgumentError('postgresql+quorate:// takes no creator; use connect_args={"source": …, "name": …}')
        return connection.database

    def _call(self, dbapi_connection: Any, function: Callable[[Any], Any]) -> Any:
        return function(dbapi_connection.database)

    def _set_autocommit(self, dbapi_connection: Any, *, is_on: bool) -> None:
        dbapi_connection.autocommit = is_on

    def get_multi_columns(self, connection: Any, *arguments: Any, **options: Any) -> Any:
        """Reflect as for PostgreSQL, except for the tables of `sqlite+quorate://`."""
        tables = list(super().get_multi_columns(connection, *arguments, **options))  # type: ignore[no-untyped-call]
        catalog = self._ask(connection, lambda database: database._catalog())
        for (_, name), columns in tables:
            restore_declarations(catalog.describe(name), columns)
        return tables

    def do_execute(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        """Run a statement."""
        cursor.connection.database._type_hints = self._hints
        cursor.execute(statement, parameters)

    def do_executemany(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        """Run a statement for each item."""
        cursor.connection.database._type_hints = self._hints
        cursor.executemany(statement, parameters)


class AsyncPostgresqlDialect(PostgresqlDialect):
    """The same for `create_async_engine`. SQLAlchemy calls it in a greenlet, from which it can wait for the loop."""

    driver = "quorate_async"
    is_async = True
    has_terminate = True
    supports_statement_cache = True

    @classmethod
    def get_pool_class(cls, url: URL) -> type[Pool]:
        """Keep connections open; each has a thread."""
        return AsyncAdaptedQueuePool

    def connect(self, *_: Any, autocommit: bool = False, **options: Any) -> Any:
        """Open a connection."""
        opened = await_only(asynchronous.connect(*_arguments(options)))
        opened.blocking.autocommit = autocommit
        return AwaitedConnection(opened)

    def get_driver_connection(self, connection: Any) -> Any:
        """Return the `AsyncPgConnection`."""
        return connection.driver_connection

    def do_terminate(self, dbapi_connection: Any) -> None:
        """Close a connection whose task was cancelled or that is collected as garbage."""
        dbapi_connection.driver_connection.thread.close_soon()

    def _call(self, dbapi_connection: Any, function: Callable[[Any], Any]) -> Any:
        return await_only(dbapi_connection.driver_connection.thread.run(function))
