"""What both dialects have in common: URLs, pools, and the way in which a statement reaches its connection."""

from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any, cast
from weakref import WeakKeyDictionary

import apsw
from sqlalchemy import URL, Engine, Pool, QueuePool, event, exc, util
from sqlalchemy.engine.default import DefaultDialect

from quorate.kernel.processes import per_process
from quorate.sql import dbapi
from quorate.sql.alchemy.urls import arguments_of


class QuorateDialect(DefaultDialect):
    """Connects with `quorate.sql.open`. `connect_args` may give its `source` and `name` instead of the URL."""

    driver = "quorate"

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._levels: WeakKeyDictionary[dbapi.Connection, str] = WeakKeyDictionary()

    @classmethod
    def import_dbapi(cls) -> Any:
        """Return the module with the errors and constants."""
        return dbapi

    @classmethod
    def get_pool_class(cls, url: URL) -> type[Pool]:
        """Keep connections open, so that they keep the schema and their compiled statements."""
        return QueuePool

    @classmethod
    def engine_created(cls, engine: Engine) -> None:
        """Replace pooled connections when their app has another client, as it has in each test."""
        dialect = engine.dialect
        assert isinstance(dialect, QuorateDialect), "the engine has this dialect"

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

    # Each dialect defines these two.

    def _check_kind(self, database: Any) -> None:
        raise NotImplementedError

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


def _may_be_ours(engine: Engine) -> bool:
    return "dialect" not in vars(engine) or isinstance(engine.dialect, QuorateDialect)  # it gets its pool first


per_process(Engine, _may_be_ours, pool=lambda pool: pool.recreate())
