"""The dialect `sqlite+quorate`: that of `sqlite3`, with other URLs and with complete transactions."""

from collections.abc import Callable
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

import apsw
from sqlalchemy import URL, Pool, QueuePool, util
from sqlalchemy.dialects.sqlite.base import SQLiteCompiler
from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite

from quorate.sql import dbapi
from quorate.sql.alchemy.transactions import FOR_UPDATE, LEVELS, Transactions
from quorate.sql.alchemy.urls import arguments_of

T = TypeVar("T")


class _Compiler(SQLiteCompiler):
    def for_update_clause(self, select: Any, **options: Any) -> str:
        # SQLite has no such clause. The comment makes the transaction the writer before the query runs.
        return FOR_UPDATE


class Dialect(SQLiteDialect_pysqlite):
    """Connects with `quorate.sql.open`. `connect_args` may give its `source` and `name` instead of the URL."""

    driver = "quorate"
    supports_statement_cache = True
    statement_compiler = _Compiler

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._transactions: WeakKeyDictionary[dbapi.Connection, Transactions] = WeakKeyDictionary()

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

    def retrieve_dbapi_version(self, dbapi: Any) -> Any:
        """Return the version of apsw. Only SQLAlchemy 2.1 asks."""
        return util.parse_version_string(apsw.apsw_version())

    def create_connect_args(self, url: URL) -> Any:
        """Return the arguments of `connect`."""
        return [], arguments_of(url)

    def connect(self, *args: Any, **options: Any) -> Any:
        """Open a connection."""
        return dbapi.connect(*args, **options)

    # The asynchronous dialect replaces these two, to do the work in the thread of the connection.

    def _call(self, connection: Any, function: Callable[[dbapi.Connection], T]) -> T:
        return function(getattr(connection, "dbapi_connection", connection))

    def _start(self, cursor: Any, function: Callable[[dbapi.Cursor], object]) -> None:
        function(cursor)

    def _transactions_of(self, connection: dbapi.Connection) -> Transactions:
        found = self._transactions.get(connection)
        return found or self._transactions.setdefault(connection, Transactions())

    def _run(self, cursor: Any, statement: str, execute: Callable[[dbapi.Cursor], object]) -> None:
        self._start(cursor, lambda inner: self._transactions_of(inner.connection).run(inner, statement, execute))

    def do_execute(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        """Run a statement inside the transaction."""
        self._run(cursor, statement, lambda inner: inner.execute(statement, parameters))

    def do_execute_no_params(self, cursor: Any, statement: str, context: Any = None) -> None:
        """Run a statement inside the transaction."""
        self._run(cursor, statement, lambda inner: inner.execute(statement))

    def do_executemany(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        """Run a statement for each item, inside the transaction."""
        self._run(cursor, statement, lambda inner: inner.executemany(statement, parameters))

    def do_commit(self, dbapi_connection: Any) -> None:
        """Commit."""
        self._call(dbapi_connection, lambda inner: self._transactions_of(inner).end(inner, commits=True))

    def do_rollback(self, dbapi_connection: Any) -> None:
        """Roll back."""
        self._call(dbapi_connection, lambda inner: self._transactions_of(inner).end(inner, commits=False))

    def get_isolation_level_values(self, dbapi_connection: Any) -> Any:
        """Return the levels. READ UNCOMMITTED is accepted as in SQLite, where it is serializable too."""
        return list(LEVELS)

    def set_isolation_level(self, dbapi_connection: Any, level: str) -> None:
        """Choose how later transactions begin."""
        self._call(dbapi_connection, lambda inner: self._transactions_of(inner).set_level(inner, level))

    def get_isolation_level(self, dbapi_connection: Any) -> Any:
        """Return the level. As SQLAlchemy requires, that is never AUTOCOMMIT."""
        level = self._call(dbapi_connection, lambda inner: self._transactions_of(inner).level)
        return "SERIALIZABLE" if level == "AUTOCOMMIT" else level
