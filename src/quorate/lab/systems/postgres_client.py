"""A client of PostgreSQL, on asyncpg. It never cancels a statement on the server.

asyncpg sends a cancel request if a timeout or the end of a task interrupts a statement. If that ends the wait for a
synchronous standby, the transaction is committed on the primary alone, and the server reports success with a warning.
The client would cause the data loss that the trial then attributes to the server. So the connection is closed instead,
and a warning counts as an unknown outcome. asyncpg repeats a statement only if the server refused to execute it.
"""

import asyncio
import contextlib
import functools
from collections.abc import Callable, Sequence
from typing import Any, Final

from quorate.base.env import Address
from quorate.kernel import errors
from quorate.lab.processes import client_library
from quorate.lab.systems.sandbox import Sandbox

# The workloads of a server that has these tables.
SQL_WORKLOADS: Final = ("registers", "inserts", "transactions")
TABLES: Final = (
    "CREATE TABLE IF NOT EXISTS kv (k text PRIMARY KEY, v bigint NOT NULL)",
    "CREATE TABLE IF NOT EXISTS lists (k text PRIMARY KEY, v bigint[] NOT NULL)",
)
_APPEND: Final = (
    "INSERT INTO lists VALUES ($1, ARRAY[$2::bigint]) ON CONFLICT (k) DO UPDATE SET v = lists.v || EXCLUDED.v"
)
_SERIALIZATION_FAILURE: Final = "40001"
# "append" or "r", a key, and the element or the list.
_Step = tuple[str, str, Any]


class PostgresClient:
    """A client of a primary. Every operation is one transaction. It connects on demand.

    Args:
        address_of: returns the server's address; called before each statement, so that a client can follow a primary.
        timeout_s: timeout of a statement, seconds.
        connect_timeout_s: timeout of a connection attempt, seconds.
        user: the role.
        password: its password, for servers that require one.
        database: the database.
        table: name of an existing table of keys and values.
        is_primary_required: do not use a standby, such as a former primary, whose reads would be stale.
    """

    def __init__(
        self,
        address_of: Callable[[], Address],
        *,
        timeout_s: float,
        connect_timeout_s: float = 1.0,
        user: str = "postgres",
        password: str = "",
        database: str = "postgres",
        table: str = "kv",
        is_primary_required: bool = False,
    ) -> None:
        self._asyncpg = client_library("asyncpg")
        self._address_of = address_of
        self._timeout_s = timeout_s
        self._open = functools.partial(
            self._asyncpg.connect,
            user=user,
            password=password,
            database=database,
            timeout=connect_timeout_s,
            ssl=False,
            target_session_attrs="primary" if is_primary_required else "any",
            server_settings={"application_name": "quorate-trial"},
        )
        self.table = table
        # The client of a read port, which `close` also closes.
        self.reports: PostgresClient | None = None
        self._address: Address | None = None
        self._connection: Any = None
        self._warnings: list[str] = []

    async def read(self, key: str) -> int | None:
        """Return the value of a key; None if it has none."""
        try:
            rows = await self.query(f"SELECT v FROM {self.table} WHERE k = $1", key)
        except errors.IndefiniteError as cause:
            raise errors.Refused(f"read: {cause}") from cause  # a read changes nothing
        return rows[0][0] if rows else None

    async def write(self, key: str, value: int) -> None:
        """Insert or update a key."""
        sql = f"INSERT INTO {self.table} VALUES ($1, $2) ON CONFLICT (k) DO UPDATE SET v = EXCLUDED.v"
        await self.query(sql, key, value)

    async def compare_and_set(self, key: str, *, expected: int, value: int) -> bool:
        """Set a key if it has the expected value; return whether it had."""
        sql = f"UPDATE {self.table} SET v = $3 WHERE k = $1 AND v = $2 RETURNING v"
        return bool(await self.query(sql, key, expected, value))

    async def increment(self, key: str) -> int:
        """Add one to a counter; return the new value."""
        table = self.table
        sql = f"INSERT INTO {table} VALUES ($1, 1) ON CONFLICT (k) DO UPDATE SET v = {table}.v + 1 RETURNING v"
        total: int = (await self.query(sql, key))[0][0]
        return total

    async def add(self, key: str, element: int) -> None:
        """Append an element to a list."""
        await self.query(_APPEND, key, element)

    async def elements(self, key: str) -> list[int]:
        """Return a list. For an array, asyncpg would first look up its type, which takes several round trips."""
        try:
            rows = await self.query("SELECT unnest(v) FROM lists WHERE k = $1", key)
        except errors.IndefiniteError as cause:
            raise errors.Refused(f"read: {cause}") from cause
        return [element for (element,) in rows]

    async def transact(self, steps: Sequence[_Step]) -> list[_Step]:
        """Run steps on the table `lists` in a serializable transaction; return them with the lists that were read."""
        # All statements use this connection. On a new one, the remaining steps would commit one by one.
        connection = await self._connected()
        try:
            await self._run(connection, "BEGIN ISOLATION LEVEL SERIALIZABLE")
            results = [await self._take_step(connection, step) for step in steps]
        except errors.IndefiniteError as cause:
            raise errors.Refused(f"before the commit: {cause}") from cause
        except errors.DefiniteError:
            with contextlib.suppress(errors.IndefiniteError):  # then the connection is closed
                await self._run(connection, "ROLLBACK")
            raise
        await self._run(connection, "COMMIT")
        return results

    async def _take_step(self, connection: Any, step: _Step) -> _Step:
        function, key, element = step
        if function == "append":
            await self._run(connection, _APPEND, key, element)
            return step
        rows = await self._run(connection, "SELECT v FROM lists WHERE k = $1", key)
        return function, key, rows[0][0] if rows else []

    async def query(self, statement: str, *values: str | int) -> list[Any]:
        """Run one statement in its own transaction; return its rows.

        Raises:
            Unreachable: nothing was sent.
            Refused, Conflict: the server reported an error, and rolled the statement back.
            TimedOut, ConnectionLost: it may have been committed.
        """
        return await self._run(await self._connected(), statement, *values)

    async def _run(self, connection: Any, statement: str, *values: str | int) -> list[Any]:
        running = asyncio.ensure_future(connection.fetch(statement, *values))
        running.add_done_callback(lambda done: done.cancelled() or done.exception())  # the caller may have given up
        try:
            # Unlike `asyncio.timeout`, this does not cancel the statement.
            await asyncio.wait([running], timeout=self._timeout_s)
        finally:
            if not running.done():
                self._disconnect()
        if not running.done():
            raise errors.TimedOut(f"no answer from {self._address} within {self._timeout_s} s")
        error = running.exception()
        if error is None and not self._warnings:
            rows: list[Any] = running.result()
            return rows
        # Errors of the library itself have no severity, and after a fatal one the server closes the connection.
        if getattr(error, "severity_en", None) == "ERROR":
            if getattr(error, "sqlstate", None) == _SERIALIZATION_FAILURE:
                raise errors.Conflict(str(error)) from error
            raise errors.Refused(str(error)) from error
        self._disconnect()
        raise errors.ConnectionLost(f"{self._address}: {error or self._warnings[0]}") from error

    async def close(self) -> None:
        """Close the connection without cancelling the statement on the server. Never raises."""
        self._disconnect()
        if self.reports is not None:
            await self.reports.close()

    def _disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.terminate()

    async def _connected(self) -> Any:
        address = self._address_of()
        if address == self._address and self._connection is not None and not self._connection.is_closed():
            return self._connection
        self._disconnect()
        self._address, self._warnings = address, []
        try:
            self._connection = await self._open(host=address.host, port=address.port)
        except Exception as cause:  # asyncpg has no common base class of its errors
            raise errors.Unreachable(f"{address}: {cause or 'no session in time'}") from cause
        self._connection.add_log_listener(self._note)
        return self._connection

    def _note(self, _connection: Any, message: Any) -> None:
        """Remember a warning: "committed locally, but might not have been replicated" is one, followed by success."""
        if message.severity_en == "WARNING":
            self._warnings.append(f"warning from the server: {message.message}")


class PostgresSandbox(Sandbox):
    """A table."""

    def client(self, address: Address, *, timeout_s: float) -> PostgresClient:
        """Return a client of one server."""
        user = self.url.user or "postgres"
        return PostgresClient(
            lambda: address,
            timeout_s=timeout_s,
            user=user,
            password=self.url.password,
            database=self.url.path or user,
            table=self.name.replace("-", "_"),
        )

    async def prepare(self, client: PostgresClient) -> None:
        """Create the table."""
        await client.query(f"CREATE TABLE {client.table} (k text PRIMARY KEY, v bigint NOT NULL)")

    async def remove(self, client: PostgresClient, keys: list[str]) -> None:
        """Drop the table."""
        del keys
        await client.query(f"DROP TABLE {client.table}")
