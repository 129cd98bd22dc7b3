"""The pools of the dialect for the embedded tables."""

from collections.abc import Callable
from contextlib import AbstractContextManager, closing, suppress
from typing import Any
from weakref import WeakKeyDictionary

from sqlalchemy import URL, Engine, Pool, QueuePool, event, exc

from quorate.kernel.processes import per_process
from quorate.services import attempts
from quorate.sql import dbapi
from quorate.sql.databases.joined_sources import joining
from quorate.sqlalchemy import internals
from quorate.sqlalchemy.embedded import EmbeddedDialect


class QuorateDialect(EmbeddedDialect):
    """Connects with `quorate.sql.open`. `connect_args` may give its `source` and `name` instead of the URL."""

    driver = "quorate"

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._levels: WeakKeyDictionary[dbapi.Connection, str] = WeakKeyDictionary()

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
            dialect._database_of(connection)._is_pooled = True

        @event.listens_for(engine, "checkout")
        def check(connection: Any, *_: object) -> None:
            if getattr(dialect._database_of(connection), "_has_old_client", False):
                raise exc.DisconnectionError("the app of this connection now uses another client")

    def joining(self, attempt: attempts.WorkAttempt | None) -> AbstractContextManager[None]:
        """Open new connections on the transaction of an attempt during a block."""
        return joining(attempt)

    def _without_level(self, url: URL) -> URL:
        """Take `isolation_level` from a URL, as the default of that of `create_engine`."""
        if levels := url.normalized_query.get("isolation_level"):
            internals.set_default_level(self, levels[-1].upper().replace("_", " ").replace("-", " "))
        return url.difference_update_query(["isolation_level"])

    def do_terminate(self, dbapi_connection: Any) -> None:
        """Close a connection that was interrupted. That of a job stays open, and must not commit half of a session."""
        with closing(dbapi_connection), suppress(dbapi.Error):
            dbapi_connection.rollback()

    def _database_of(self, connection: Any) -> Any:
        """Return the `Database` behind a DB-API connection."""
        raise NotImplementedError

    def _call(self, dbapi_connection: Any, function: Callable[[Any], Any]) -> Any:
        """Call a function with that `Database`, in its thread."""
        raise NotImplementedError


def _may_be_ours(engine: Engine) -> bool:
    return "dialect" not in vars(engine) or isinstance(engine.dialect, QuorateDialect)  # it gets its pool first


per_process(Engine, _may_be_ours, pool=lambda pool: pool.recreate())
