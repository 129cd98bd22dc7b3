"""The dialect `sqlite+quorate`: that of `sqlite3`, with other URLs and with complete transactions."""

from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any, cast
from weakref import WeakKeyDictionary

import apsw
from sqlalchemy import URL, Engine, Pool, QueuePool, event, exc, util
from sqlalchemy.dialects.sqlite.base import SQLiteCompiler
from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite

from quorate.sql import dbapi
from quorate.sql.alchemy.transactions import FOR_UPDATE, LEVELS, prepare_for
from quorate.sql.alchemy.urls import arguments_of


class _Compiler(SQLiteCompiler):
    def for_update_clause(self, select: Any, **options: Any) -> str:
        # SQLite has no such clause. The comment makes the transaction the writer before the query runs.
        return FOR_UPDATE


class Dialect(SQLiteDialect_pysqlite):
    """Connects with `quorate.sql.open`. `connect_args` may give its `source` and `name` instead of the URL."""

    driver = "quorate"
    supports_statement_cache = True
    statement_compiler: type[SQLiteCompiler] = _Compiler

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._levels: WeakKeyDictionary[dbapi.Connection, str] = WeakKeyDictionary()

    @classmethod
    def import_dbapi(cls) -> Any:
        """Return the module with the errors and constants."""
        return dbapi

    @classmethod
    def get_async_dialect_cls(cls, url: URL) -> Any:
        """Make the same URL work with `create_async_engine`."""
        from quorate.sql.alchemy.asynchronous import AsyncDialect

        return AsyncDialect

    @classmethod
    def get_pool_class(cls, url: URL) -> type[Pool]:
        """Keep connections open, so that they keep the schema and their compiled statements."""
        return QueuePool

    @classmethod
    def _is_url_file_db(cls, url: URL) -> bool:
        return True

    @classmethod
    def engine_created(cls, engine: Engine) -> None:
        """Replace pooled connections when their app has another client, as it has in each test."""
        dialect = engine.dialect
        assert isinstance(dialect, Dialect), "the engine has this dialect"

        @event.listens_for(engine, "connect", insert=True)
        def mark(connection: Any, *_: object) -> None:
            dialect._check_kind(database := dialect._database_of(connection))
            database._is_pooled = True

        @event.listens_for(engine, "checkout")
        def check(connection: Any, *_: object) -> None:
            if getattr(dialect._database_of(connection), "_has_old_client", False):
                raise exc.DisconnectionError("the app of this connection now uses another client")

    def retrieve_dbapi_version(self, dbapi: Any) -> Any:
        """Return the version of apsw. Only SQLAlchemy 2.1 asks."""
        return util.parse_version_string(apsw.apsw_version())

    def create_connect_args(self, url: URL) -> Any:
        """Return the arguments of `connect`. `isolation_level` in the URL is the default of that of `create_engine`."""
        if self._on_connect_isolation_level is None and (levels := url.normalized_query.get("isolation_level")):
            self._on_connect_isolation_level = cast("Any", levels[-1].upper().replace("_", " ").replace("-", " "))
        return [], arguments_of(url.difference_update_query(["isolation_level"]))

    def _check_kind(self, database: Any) -> None:
        if database.isolation is not None:
            raise exc.ArgumentError("the option isolation needs a URL that begins with quorate://")

    def connect(self, *args: Any, **options: Any) -> Any:
        """Open a connection."""
        return dbapi.connect(*args, **options)

    def do_terminate(self, dbapi_connection: Any) -> None:
        """Close a connection that was interrupted. That of a job stays open, and must not commit half of a session."""
        with closing(dbapi_connection), suppress(dbapi.Error):
            dbapi_connection.rollback()

    # The asynchronous dialect replaces these two.

    def _database_of(self, connection: Any) -> Any:
        return getattr(connection, "dbapi_connection", connection)

    def _start(self, cursor: Any, function: Callable[[dbapi.Cursor], object]) -> None:
        function(cursor)

    def _run(self, cursor: Any, statement: str, execute: Callable[[dbapi.Cursor], object]) -> None:
        def run(inner: Any) -> None:
            prepare_for(inner.connection, statement, self._levels.get(inner.connection, LEVELS[0]))
            execute(inner)
            inner.connection._confirm_base()  # SQLAlchemy would not wrap an error of `rowcount`

        self._start(cursor, run)

    def do_execute(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        """Run a statement inside the transaction."""
        self._run(cursor, statement, lambda inner: inner.execute(statement, parameters))

    def do_execute_no_params(self, cursor: Any, statement: str, context: Any = None) -> None:
        """Run a statement inside the transaction."""
        self._run(cursor, statement, lambda inner: inner.execute(statement))

    def do_executemany(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        """Run a statement for each item, inside the transaction."""
        self._run(cursor, statement, lambda inner: inner.executemany(statement, parameters))

    def get_isolation_level_values(self, dbapi_connection: Any) -> Any:
        """Return the levels. READ UNCOMMITTED is accepted as in SQLite, where it is serializable too."""
        return list(LEVELS)

    def set_isolation_level(self, dbapi_connection: Any, level: str) -> None:
        """Choose how later transactions begin."""
        dbapi_connection.isolation_level = None if level == "AUTOCOMMIT" else ""
        self._levels[self._database_of(dbapi_connection)] = LEVELS[0] if level == "AUTOCOMMIT" else level

    def get_isolation_level(self, dbapi_connection: Any) -> Any:
        """Return the level. As SQLAlchemy requires, that is never AUTOCOMMIT."""
        return self._levels.get(self._database_of(dbapi_connection), LEVELS[0])
