"""How the older dialects use their connections, which have the interface of `sqlite3`."""

from collections.abc import Callable
from contextlib import closing
from typing import Any

import apsw
from sqlalchemy import URL, util

from quorate.sql import dbapi
from quorate.sql.alchemy.engines import QuorateDialect
from quorate.sql.alchemy.older.urls import arguments_of


class DbapiDialect(QuorateDialect):
    """See the module."""

    @classmethod
    def import_dbapi(cls) -> Any:
        """Return the module with the errors and constants."""
        return dbapi

    def retrieve_dbapi_version(self, dbapi: Any) -> Any:
        """Return the version of apsw. Only SQLAlchemy 2.1 asks."""
        return util.parse_version_string(apsw.apsw_version())

    def create_connect_args(self, url: URL) -> Any:
        """Return the arguments of `connect`."""
        return [], arguments_of(self._without_level(url))

    def connect(self, *args: Any, **options: Any) -> Any:
        """Open a connection."""
        return dbapi.connect(*args, **options)

    # The asynchronous dialect replaces these two.

    def _database_of(self, connection: Any) -> Any:
        return getattr(connection, "dbapi_connection", connection)

    def _start(self, cursor: Any, function: Callable[[dbapi.Cursor], object]) -> None:
        function(cursor)

    # Each dialect defines this one.

    def _execute(self, database: Any, statement: str, context: Any, send: Callable[[str], object]) -> None:
        raise NotImplementedError

    def _run(self, cursor: Any, method: str, statement: str, parameters: Any, context: Any) -> None:
        def run(inner: Any) -> None:
            self._execute(inner.connection, statement, context, lambda text: getattr(inner, method)(text, parameters))
            inner.connection._confirm_base()  # SQLAlchemy would not wrap an error of `rowcount`

        self._start(cursor, run)

    def _call(self, dbapi_connection: Any, function: Callable[[Any], Any]) -> Any:
        """Call a function with the synchronous connection, in its thread."""
        results = []
        with closing(dbapi_connection.cursor()) as cursor:
            self._start(cursor, lambda inner: results.append(function(inner.connection)))
        return results[0]

    def do_execute(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        """Run a statement inside the transaction."""
        self._run(cursor, "execute", statement, parameters, context)

    def do_execute_no_params(self, cursor: Any, statement: str, context: Any = None) -> None:
        """Run a statement inside the transaction."""
        self._run(cursor, "execute", statement, (), context)

    def do_executemany(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        """Run a statement for each item, inside the transaction."""
        self._run(cursor, "executemany", statement, parameters, context)
