"""Connections for asyncio programs. SQLite waits for pages inside its calls, so each connection has a thread."""

from __future__ import annotations

import asyncio
import contextvars
import functools
import logging
import sqlite3
import threading
import weakref
from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from queue import SimpleQueue
from types import TracebackType
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

from quorate.base.common.sql_errors import ProgrammingError
from quorate.client import fork_count
from quorate.sql.dbapi.connection import Connection
from quorate.sql.dbapi.cursor import Cursor
from quorate.sql.dbapi.errors import CLOSED
from quorate.sql.dbapi.rows import Description

P = ParamSpec("P")
T = TypeVar("T")

log = logging.getLogger("quorate.sql")

_AHEAD_ROW_COUNT = 100
_CANCEL_CHECK_STEP_COUNT = 100_000


class _Worker:
    """Runs the calls of one connection in their order. A call whose caller was cancelled still runs."""

    connection: Connection

    def __init__(self, beside: _Worker | None = None) -> None:
        """Start a thread, or use that of another worker, which must stop last."""
        self.in_transaction = False
        self.is_used = False
        self.is_stopped = False
        self._fork_count = fork_count()
        self.cursor: Cursor | None = None  # the one that the current call uses, if known
        self._deferred_error: Exception | None = None
        self._waiter: asyncio.Future[Any] | None = None
        self._calls: SimpleQueue[Callable[[], object] | None] = SimpleQueue() if beside is None else beside._calls
        self._has_thread = beside is None
        if self._has_thread:
            threading.Thread(target=self._work, name="quorate sql", daemon=True).start()

    def _work(self) -> None:
        while call := self._calls.get():
            try:
                call()
            except Exception:
                log.exception("an SQL connection has failed in work that no caller awaits")
            del call

    @property
    def is_open(self) -> bool:
        return hasattr(self, "connection")

    def open(self, connect: Callable[[], Connection]) -> None:
        self.connection = connect()

    def watch(self, cursor: Cursor) -> None:
        """Interrupt the query of a cursor if the current call is cancelled. Other workers may use the same engine."""
        self.cursor = cursor
        with self.connection._lock:
            self.connection.engine.set_progress_handler(self._is_unwanted_query, _CANCEL_CHECK_STEP_COUNT, id=_Worker)
            if self.connection._driver is not None:
                self.connection._driver.clock.is_unwanted = self._is_cancelled

    def _is_cancelled(self) -> bool:
        return self._waiter is not None and self._waiter.cancelled()

    def _is_unwanted_query(self) -> bool:
        # An interrupted write would roll back the whole transaction, and its owner would not know.
        if not self._is_cancelled() or self.cursor is None:
            return False
        return self.cursor._ready is None and hasattr(self.cursor, "_statement") and self.cursor._statement.is_readonly

    def _check(self) -> None:
        if self.is_stopped:
            raise ProgrammingError(CLOSED)
        if self._fork_count != fork_count():
            raise ProgrammingError("the thread of this connection stayed in the parent process; open a new one")
        self.is_used = True

    def submit(self, function: Callable[[], T]) -> asyncio.Future[T]:
        self._check()
        waiter: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._calls.put(functools.partial(contextvars.copy_context().run, self._answer, function, waiter))
        return waiter

    def _answer(self, function: Callable[[], Any], waiter: asyncio.Future[Any]) -> None:
        self._waiter, result, error = waiter, None, None
        try:
            result = function()
        except StopIteration as cause:  # a future refuses this one
            error = RuntimeError(f"the function raised {cause!r}")
        except BaseException as cause:  # noqa: BLE001
            error = cause  # type: ignore[assignment]
        self._waiter, self.cursor, self.in_transaction = None, None, False
        with suppress(AttributeError, sqlite3.ProgrammingError):  # not open
            self.in_transaction = self.connection.in_transaction
        with suppress(RuntimeError):  # the loop is closed
            waiter.get_loop().call_soon_threadsafe(_settle, waiter, result, error)

    def defer(self, function: Callable[[Connection], object]) -> None:
        """Run a part of the transaction that no caller awaits. If it fails, so do the transaction and the next call."""

        def run() -> None:
            try:
                self.call(function)
            except Exception as cause:  # noqa: BLE001
                self._deferred_error = cause
                if self.connection.in_transaction:
                    self.connection._run("ROLLBACK")

        self._check()
        self._calls.put(functools.partial(contextvars.copy_context().run, run))

    def call(self, function: Callable[[Connection], T]) -> T:
        self._raise_deferred()
        return function(self.connection)

    def _raise_deferred(self) -> None:
        error, self._deferred_error = self._deferred_error, None
        if error is not None:
            raise error

    def close_cursor(self, cursor: Cursor) -> None:
        self._calls.put(cursor._abandon)

    def close(self) -> None:
        if self.is_open:
            self.connection.close()
        self._raise_deferred()

    def stop(self) -> None:
        self.is_stopped = True
        self._calls.put(self.close)
        if self._has_thread:
            self._calls.put(None)


def _settle(waiter: asyncio.Future[Any], result: object, error: BaseException | None) -> None:
    if waiter.cancelled():
        return
    if error is None:
        waiter.set_result(result)
    else:
        waiter.set_exception(error)


def _awaited(
    method: Callable[Concatenate[Connection, P], T],
) -> Callable[Concatenate[AsyncConnection, P], Coroutine[Any, Any, T]]:
    @functools.wraps(method)
    async def call(self: AsyncConnection, /, *args: P.args, **options: P.kwargs) -> T:
        result: T = await self.run(lambda connection: getattr(connection, method.__name__)(*args, **options))
        return result

    return call


class AsyncConnection:
    """A `Connection` whose methods are awaited. `async with` commits or rolls back, and does not close.

    If a task is cancelled, its query or wait for a row is interrupted. Its write or commit runs to the end.
    """

    def __init__(self, _beside: AsyncConnection | None = None) -> None:
        self._worker: _Worker = _Worker(None if _beside is None else _beside._worker)
        self._stop = weakref.finalize(self, self._worker.stop)

    @classmethod
    async def opened(cls, connect: Callable[[], Connection]) -> Self:
        """Call a function that connects, in the thread of the new connection."""
        self = cls()
        try:
            await self._open(connect)
        except BaseException:
            self._stop()
            raise
        return self

    def _open(self, connect: Callable[[], Connection]) -> asyncio.Future[None]:
        return self._worker.submit(functools.partial(self._worker.open, connect))

    async def run(self, function: Callable[Concatenate[Connection, P], T], /, *args: P.args, **options: P.kwargs) -> T:
        """Call a plain function with the synchronous connection, in its thread. This serves blobs and pandas."""
        worker = self._worker
        return await worker.submit(lambda: worker.call(lambda connection: function(connection, *args, **options)))

    async def execute(self, sql: str, parameters: Any = (), /) -> AsyncCursor:
        """Run one statement."""
        return await AsyncCursor(self)._start(lambda cursor: cursor.execute(sql, parameters))

    async def executemany(self, sql: str, parameters: Iterable[Any], /) -> AsyncCursor:
        """Run one statement for each item."""
        return await AsyncCursor(self)._start(lambda cursor: cursor.executemany(sql, parameters))

    async def executescript(self, sql_script: str, /) -> None:
        """Run several statements."""
        await self.run(lambda connection: connection.executescript(sql_script))

    commit = _awaited(Connection.commit)
    rollback = _awaited(Connection.rollback)
    create_function = _awaited(Connection.create_function)
    create_aggregate = _awaited(Connection.create_aggregate)
    create_window_function = _awaited(Connection.create_window_function)
    create_collation = _awaited(Connection.create_collation)
    set_authorizer = _awaited(Connection.set_authorizer)
    set_progress_handler = _awaited(Connection.set_progress_handler)
    set_trace_callback = _awaited(Connection.set_trace_callback)

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction was open after the last call."""
        return self._worker.in_transaction

    @property
    def row_factory(self) -> Any:
        """As in `sqlite3`. It runs in the thread of the connection."""
        return self._worker.connection.row_factory

    @row_factory.setter
    def row_factory(self, factory: Any) -> None:
        self._worker.connection.row_factory = factory

    @property
    def text_factory(self) -> Any:
        """As in `sqlite3`. It runs in the thread of the connection."""
        return self._worker.connection.text_factory

    @text_factory.setter
    def text_factory(self, factory: Any) -> None:
        self._worker.connection.text_factory = factory

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.run(lambda connection: connection.__exit__(kind, error, traceback))

    async def close(self) -> None:
        """Close the connection and end its thread. An open transaction is rolled back."""
        if not self._worker.is_stopped:
            closed = self._worker.submit(self._worker.close)
            self._stop()
            await closed

    aclose = close

    def close_soon(self) -> None:
        """Roll back and close after the calls in progress, without waiting."""
        self._stop()


class AsyncCursor:
    """The result of a statement: `await cursor.fetchall()` or `async for row in cursor`."""

    description: Description | None = None
    rowcount = -1
    lastrowid: int | None = None
    arraysize = 1

    def __init__(self, connection: AsyncConnection) -> None:
        self.connection = connection
        self._rows: deque[Any] = deque()
        self._cursor: Cursor | None = None  # while it has further rows

    async def _start(self, execute: Callable[[Cursor], object], row_count: int = _AHEAD_ROW_COUNT) -> Self:
        def start(connection: Connection) -> None:
            self.connection._worker.watch(cursor := connection.cursor())
            execute(cursor)
            self.description, self.lastrowid = cursor.description, cursor.lastrowid
            self._read(cursor, row_count)

        await self.connection.run(start)
        return self

    def _read(self, cursor: Cursor, count: int) -> None:
        self.connection._worker.watch(cursor)
        try:
            self._rows.extend(cursor.fetchmany(count))
        except BaseException:
            cursor.close()  # A further fetch then fails, and does not look like the end of the rows.
            raise
        self.rowcount = cursor.rowcount
        self._cursor = None if cursor._next_row is None else cursor

    async def fetchmany(self, size: int | None = None) -> list[Any]:
        """Return at most `size` rows; by default `arraysize`."""
        size = self.arraysize if size is None else size
        if (cursor := self._cursor) is not None and not 0 <= size <= len(self._rows):
            count = -1 if size < 0 else max(size - len(self._rows), _AHEAD_ROW_COUNT)
            await self.connection.run(lambda _: self._read(cursor, count))
        return [self._rows.popleft() for _ in range(len(self._rows) if size < 0 else min(size, len(self._rows)))]

    async def fetchall(self) -> list[Any]:
        """Return the remaining rows."""
        return await self.fetchmany(-1)

    async def fetchone(self) -> Any:
        """Return the next row, or None."""
        return next(iter(await self.fetchmany(1)), None)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        for row in await self.fetchmany(1):
            return row
        raise StopAsyncIteration

    async def close(self) -> None:
        """Drop the remaining rows."""
        self.close_soon()

    def close_soon(self) -> None:
        """Drop the remaining rows. The statement ends before the next call of the connection."""
        cursor, self._cursor = self._cursor, None
        self._rows.clear()
        if cursor is not None:
            self.connection._worker.close_cursor(cursor)

    # To end a statement may need the cluster, so the event loop must not do it.
    __del__ = close_soon
