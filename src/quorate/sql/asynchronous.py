"""Opens databases in asyncio programs."""

import asyncio
import functools
import sqlite3
from collections.abc import Awaitable, Callable
from typing import Any, cast

from quorate.api import BorrowedDatabase, BorrowedLoop, SyncRangeKeyspace, SyncRangeTransaction, SyncTransaction
from quorate.client import Database, InnerTransaction, RangeKeyspace, RangeTransaction, Transaction
from quorate.kernel.errors import Refused, UsageError
from quorate.services import Client, run_function
from quorate.sql import databases, dbapi
from quorate.sql.databases.joined_connection import JoinedDatabase
from quorate.sql.databases.joined_sources import joined_attempt
from quorate.sql.databases.opening import joined_place


class AsyncDatabase(dbapi.AsyncConnection):
    """A connection to a database in the cluster, whose methods are awaited."""

    def _join(self, step: Callable[[Transaction], Awaitable[None]]) -> None:
        """Add the commands of a service, after the calls so far. `put_in` is not awaited, so this cannot wait."""
        self._worker.defer(lambda connection: cast("databases.Database", connection)._join(step))


class _JoinedDatabase(AsyncDatabase):
    async def close(self) -> None:
        """Only wait for the calls so far. The connection ends with its transaction."""
        await self.run(lambda _: None)

    aclose = close

    def close_soon(self) -> None:
        """Only roll back, so that half of a block does not commit with the transaction."""
        if not self._worker.is_stopped:
            self._worker.defer(lambda connection: connection.rollback())


class _Thread:
    """The participant that makes a transaction wait for the thread of its connections, and then ends that thread."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._failure: Exception | None = None
        self._connections: list[_JoinedDatabase] = []
        # The task that has opened the latest connection, and its options.
        self._opener: object = None

    async def open(self, connect: Callable[..., dbapi.Connection], options: dict[str, Any]) -> AsyncDatabase:
        opener, opened = (asyncio.current_task(), options), self._connections
        if opened and opened[0]._worker.is_stopped:
            raise UsageError("the transaction has ended; write to it inside its block or handler")
        if opener == self._opener and opened[-1]._worker.is_open and not opened[-1]._worker.is_used:
            # As released, two calls in a row return one object. Its rollback could then mean the rows of either caller.
            cast("JoinedDatabase", opened[-1]._worker.connection)._is_given_twice = True
            return opened[-1]
        opened.append(connection := _JoinedDatabase(opened[0] if opened else None))
        self._opener = opener
        await connection._open(functools.partial(connect, **options))
        connection._worker.is_used = False
        return connection

    async def prepare(self) -> Transaction:
        for connection in self._connections:
            if not connection._worker.is_stopped and connection._worker.is_open:
                try:
                    await connection.close()
                except sqlite3.Error as cause:
                    self._failure = cause
        if self._failure is not None:
            raise Refused(f"the SQL transaction failed: {self._failure}; nothing was applied") from self._failure
        return self._db.transaction()

    def finish(self, *, is_applied: bool) -> None:
        for connection in reversed(self._connections):
            connection._stop()


async def open_async(
    source: Client | RangeKeyspace | Transaction | RangeTransaction | databases.Source,
    name: str | None = None,
    **options: Any,
) -> AsyncDatabase:
    """Open a database without blocking the event loop. The keywords are those of `open`.

    Args:
        source: See `open`.
        name: The name of the database; by default the one in the URL.
        options: See `open`.
    """
    loop = asyncio.get_running_loop()
    tx, keyspace = (source.store_transaction, source.keyspace) if isinstance(source, InnerTransaction) else (source, "")
    if isinstance(tx, Transaction) and tx.db is not None:
        key = (_Thread, keyspace, name)
        if not isinstance(thread := tx.participants.get(key), _Thread):
            # Before the participant of the database, which the thread adds, so that it is prepared first.
            tx.enlist(key, thread := _Thread(tx.db))
        outer = SyncTransaction(BorrowedLoop(loop), tx)
        joined = outer.tx_in(keyspace) if keyspace else outer
        return await thread.open(functools.partial(databases.open, joined, name), options)
    if isinstance(source, Client):
        source = BorrowedDatabase(source, loop)
    elif isinstance(source, RangeKeyspace):
        source = SyncRangeKeyspace(BorrowedLoop(loop), source)
    elif isinstance(source, RangeTransaction):
        source = SyncRangeTransaction(BorrowedLoop(loop), source)
    elif not isinstance(source, databases.Source):
        raise UsageError(
            "a database needs a client, its db.ranges(…), a transaction such as job.tx, or a URL; "
            f"got {type(source).__name__}"
        )
    if attempt := joined_attempt.get():
        place = await run_function(joined_place, attempt, source, name)
        return await open_async(
            attempt.tx.tx_in(place.keyspace) if place.keyspace else attempt.tx, place.name, **options
        )
    return await AsyncDatabase.opened(functools.partial(databases.open, source, name, **options))
