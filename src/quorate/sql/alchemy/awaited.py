"""Shows an `AsyncPgConnection` as the synchronous connection that SQLAlchemy uses inside its greenlet."""

from collections.abc import Iterator
from typing import Any, Self

from sqlalchemy.util import await_only

from quorate.sqlalchemy import internals


class _AwaitedCursor(internals.CursorHooks):
    """SQLAlchemy fetches outside of the greenlet unless it streams. A cursor without a name has all rows by then."""

    def __init__(self, cursor: Any) -> None:
        self._cursor = cursor
        self.server_side = bool(cursor.name)

    def __getattr__(self, name: str) -> Any:
        if name in ("execute", "executemany") or (self.server_side and name.startswith("fetch")):
            return lambda *args, **options: await_only(getattr(self._cursor, name)(*args, **options))
        return getattr(self._cursor.blocking, name)

    def __iter__(self) -> Iterator[Any]:
        return iter(self.fetchone, None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Drop the remaining rows. To end a statement may need the cluster, so the event loop must not do it."""
        if self.server_side:
            self.server_side = False
            self._cursor.blocking.closed = True
            self._cursor.thread._worker.close_cursor(self._cursor.blocking._inner)

    __del__ = close


class AwaitedConnection(internals.AdaptedHooks):
    """What event handlers get as their DB-API connection."""

    __slots__ = ()

    def __getattr__(self, name: str) -> Any:
        if name in ("commit", "rollback", "close", "set_autocommit"):
            return lambda *args: await_only(getattr(self.driver_connection, name)(*args))
        return getattr(self.driver_connection.blocking, name)

    def __setattr__(self, name: str, value: object) -> None:
        await_only(self.driver_connection.call(setattr, self.driver_connection.blocking, name, value))

    def cursor(self, name: str = "") -> _AwaitedCursor:
        """Return a cursor. One with a name streams."""
        return _AwaitedCursor(self.driver_connection.cursor(name))

    def execute(self, query: Any, params: Any = None) -> _AwaitedCursor:
        """Run a statement on a new cursor."""
        cursor = self.cursor()
        cursor.execute(query, params)
        return cursor
