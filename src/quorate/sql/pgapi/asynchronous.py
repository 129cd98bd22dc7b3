"""The interface of `psycopg.AsyncConnection`. Each call that may wait runs in the thread of an `AsyncDatabase`."""

import contextlib
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Any, Self, TypeVar

from psycopg.adapt import AdaptersMap

from quorate.sql.asynchronous import AsyncDatabase, open_async
from quorate.sql.databases.keys import Step
from quorate.sql.pgapi.connection import PgConnection, opening
from quorate.sql.pgapi.options import SessionOptions

T = TypeVar("T")


class _InThread:
    """Stands for an object of the thread. The methods in `_waiting` are awaited, and the rest is passed through."""

    _waiting: tuple[str, ...] = ()

    def __init__(self, thread: AsyncDatabase, blocking: Any) -> None:
        self.thread = thread
        self.blocking = blocking

    def __getattr__(self, name: str) -> Any:
        found = getattr(self.blocking, name)
        return partial(self.call, found) if name in self._waiting else found

    async def call(self, function: Callable[..., T], *args: Any, **options: Any) -> T:
        """Call a function in the thread."""
        return await self.thread.run(lambda _: function(*args, **options))

    @contextlib.asynccontextmanager
    async def _entered(self, context: Any) -> AsyncIterator[Any]:
        stack = contextlib.ExitStack()
        try:
            yield await self.call(stack.enter_context, context)
        except BaseException as error:
            if not await self.call(stack.__exit__, type(error), error, error.__traceback__):
                raise
        else:
            await self.call(stack.close)


class AsyncPgCopy(_InThread):
    """See `PgCopy`."""

    _waiting = ("read", "read_row", "write", "write_row")

    async def __aiter__(self) -> AsyncIterator[memoryview]:
        while data := await self.read():
            yield data

    async def rows(self) -> AsyncIterator[tuple[Any, ...]]:
        """Yield the values of the remaining rows."""
        while (row := await self.read_row()) is not None:
            yield row


class AsyncPgCursor(_InThread):
    """See `PgCursor`."""

    _waiting = ("executemany", "fetchone", "fetchmany", "fetchall", "close")

    async def call(self, function: Callable[..., T], *args: Any, **options: Any) -> T:
        """Call a function in the thread. If the task is cancelled, its query or its wait for a row is interrupted."""

        def watched(_database: object) -> T:
            self.thread._worker.watch(self.blocking._inner)
            return function(*args, **options)

        return await self.thread.run(watched)

    async def execute(self, *args: Any, **options: Any) -> Self:
        """Run one or several statements."""
        await self.call(self.blocking.execute, *args, **options)
        return self

    @contextlib.asynccontextmanager
    async def copy(self, statement: Any, params: Any = None) -> AsyncIterator[AsyncPgCopy]:
        """Run a COPY during a block."""
        async with self._entered(self.blocking.copy(statement, params)) as copy:
            yield AsyncPgCopy(self.thread, copy)

    async def __aiter__(self) -> AsyncIterator[Any]:
        while rows := await self.fetchmany(1):
            yield rows[0]

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class AsyncPgConnection(_InThread):
    """See `PgConnection`."""

    _waiting = ("commit", "rollback")

    def cursor(self, *args: Any, **options: Any) -> AsyncPgCursor:
        """Return a cursor."""
        return AsyncPgCursor(self.thread, self.blocking.cursor(*args, **options))

    async def execute(self, *args: Any, **options: Any) -> AsyncPgCursor:
        """Run a statement on a new cursor."""
        return await self.cursor().execute(*args, **options)

    def transaction(self, *args: Any, **options: Any) -> contextlib.AbstractAsyncContextManager[object]:
        """Run a block as a transaction, or with a savepoint."""
        return self._entered(self.blocking.transaction(*args, **options))

    async def set_autocommit(self, value: bool) -> None:  # noqa: FBT001  (as in psycopg)
        """Choose whether each statement commits by itself."""
        await self.call(setattr, self.blocking, "autocommit", value)

    async def close(self) -> None:
        """Close the connection and end its thread."""
        await self.thread.close()

    def _join(self, step: Step) -> None:
        """Add the commands of a service, after the calls so far. `put_in` is not awaited, so this cannot wait."""
        self.thread._worker.defer(lambda _: self.blocking._join(step))


async def connect(source: Any, name: str | None, options: SessionOptions, adapters: AdaptersMap) -> AsyncPgConnection:
    """Open a database; see `quorate.sql.open_async`."""
    with opening(options) as keywords:
        thread: Any = await open_async(source, name, **keywords)
        return AsyncPgConnection(thread, await thread.run(PgConnection, options, adapters))
