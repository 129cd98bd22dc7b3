"""The dialect for `create_async_engine`. SQLAlchemy calls it in a greenlet, from which it can wait for the loop."""

import inspect
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from sqlalchemy import URL, AdaptedConnection, AsyncAdaptedQueuePool, Pool
from sqlalchemy.util import await_only

from quorate.sql import dbapi, open_async
from quorate.sql.alchemy.older.engines import DbapiDialect


class _Cursor:
    """Reads a whole result at once, unless it is streamed. SQLAlchemy fetches ordinary results outside the greenlet."""

    arraysize = 1

    def __init__(self, connection: dbapi.AsyncConnection, *, server_side: bool) -> None:
        self.server_side = server_side
        self._result = dbapi.AsyncCursor(connection)
        self._rows: deque[Any] = deque()

    def __getattr__(self, name: str) -> Any:
        if name in ("description", "rowcount", "lastrowid"):
            return getattr(self._result, name)
        raise AttributeError(name)

    def start(self, execute: Callable[[dbapi.Cursor], object]) -> None:
        self.close()
        await_only(self._result._start(execute, 1 if self.server_side else -1))
        if not self.server_side:
            self._rows = deque(await_only(self._result.fetchall()))

    def execute(self, sql: str, parameters: Any = ()) -> None:
        self.start(lambda cursor: cursor.execute(sql, parameters))

    def executemany(self, sql: str, parameters: Iterable[Any]) -> None:
        self.start(lambda cursor: cursor.executemany(sql, parameters))

    def fetchmany(self, size: int | None = None) -> list[Any]:
        size = self.arraysize if size is None else size
        if self.server_side:
            return await_only(self._result.fetchmany(size))
        return [self._rows.popleft() for _ in range(len(self._rows) if size < 0 else min(size, len(self._rows)))]

    def fetchall(self) -> list[Any]:
        return self.fetchmany(-1)

    def fetchone(self) -> Any:
        return next(iter(self.fetchmany(1)), None)

    def __iter__(self) -> Iterator[Any]:
        return iter(self.fetchone, None)

    def close(self) -> None:
        self._rows.clear()
        self._result.close_soon()

    async def _async_soft_close(self) -> None:
        """Do nothing: SQLAlchemy calls this before it leaves the greenlet, and `close` needs no greenlet."""


class _Connection(AdaptedConnection):
    """What event handlers get as their DB-API connection."""

    __slots__ = ()
    _connection: Any

    def __init__(self, connection: dbapi.AsyncConnection) -> None:
        self._connection = connection

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._connection, name)
        if not inspect.iscoroutinefunction(found):
            return found
        return lambda *args, **options: await_only(found(*args, **options))

    def cursor(self, *, server_side: bool = False) -> _Cursor:
        return _Cursor(self._connection, server_side=server_side)

    def execute(self, sql: str, parameters: Any = ()) -> _Cursor:
        cursor = self.cursor()
        cursor.execute(sql, parameters)
        return cursor

    @property
    def isolation_level(self) -> Any:
        return self._connection._worker.connection.isolation_level

    @isolation_level.setter
    def isolation_level(self, level: str | None) -> None:
        self.run(setattr, "isolation_level", level)

    @property
    def autocommit(self) -> Any:
        return self._connection._worker.connection._autocommit

    @autocommit.setter
    def autocommit(self, mode: int) -> None:
        self.run(setattr, "autocommit", mode)


class AsyncQuorateDialect(DbapiDialect):
    """Connects with `quorate.sql.open_async`."""

    driver = "quorate_async"
    is_async = True
    has_terminate = True
    supports_server_side_cursors = True

    @classmethod
    def get_pool_class(cls, url: URL) -> type[Pool]:
        """Keep connections open; each has a thread."""
        return AsyncAdaptedQueuePool

    def connect(self, *args: Any, async_creator_fn: Any = None, **options: Any) -> Any:
        """Open a connection."""
        return _Connection(await_only((async_creator_fn or open_async)(*args, **options)))

    def get_driver_connection(self, connection: Any) -> Any:
        """Return the `AsyncConnection`."""
        return connection.driver_connection

    def do_terminate(self, dbapi_connection: Any) -> None:
        """Close a connection whose task was cancelled or that is collected as garbage."""
        dbapi_connection.close_soon()

    def _database_of(self, connection: Any) -> Any:
        return connection.driver_connection._worker.connection

    def _start(self, cursor: Any, function: Callable[[dbapi.Cursor], object]) -> None:
        cursor.start(function)
