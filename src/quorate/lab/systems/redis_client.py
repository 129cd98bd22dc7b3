"""A client based on redis-py that classifies every error as definite (not applied) or indefinite (may be applied).

It avoids two pitfalls. By default, redis-py retries a command after a lost connection, which could apply an INCR twice:
retries are disabled. And its pipeline reports a connection lost during EXEC as a `WatchError`, like a definite
conflict: the commands of a transaction are sent one by one instead.
"""

import contextlib
import functools
import re
from collections.abc import Callable
from typing import Any

from quorate.base.env import Address
from quorate.kernel import errors
from quorate.lab.processes import client_library
from quorate.lab.systems.sandbox import Sandbox
from quorate.lab.systems.urls import ClusterURL


def definite_or_not(error: Exception, *, was_sent: bool) -> errors.OperationError:
    """Convert an error of redis-py into one that says whether the operation may have been applied.

    Args:
        error: the error raised by redis-py.
        was_sent: whether a command that changes data may have been sent.

    Returns:
        A `DefiniteError` if nothing was sent or the server refused, an `IndefiniteError` otherwise.
    """
    redis = client_library("redis")
    code = str(getattr(error, "status_code", None) or str(error).partition(" ")[0])
    if isinstance(error, redis.ResponseError) or code in {"LOADING", "ERR"}:
        known = errors.from_code(code, str(error))
        if isinstance(known, errors.StorageError):
            return errors.Stopped(str(error))  # the node stopped with an unknown outcome
        return known if isinstance(known, errors.OperationError) else errors.Refused(str(error))
    if not was_sent:
        return errors.Unreachable(str(error))
    if isinstance(error, TimeoutError | redis.TimeoutError):
        return errors.TimedOut(str(error))
    return errors.ConnectionLost(str(error))


class RedisClient:
    """A client of a Redis port. It reconnects before an operation if the connection is lost.

    Args:
        address_of: returns the server's address; called before each operation, so that a client can follow a primary.
        timeout_s: timeout of an operation, seconds.
        connect_timeout_s: timeout of a connection attempt, seconds.
        user: user name; empty for the default user.
        password: its password; empty for none.
        database: number of the database.
    """

    def __init__(
        self,
        address_of: Callable[[], Address],
        *,
        timeout_s: float = 1.0,
        connect_timeout_s: float = 0.5,
        user: str = "",
        password: str = "",
        database: int = 0,
    ) -> None:
        self._library = redis = client_library("redis")
        self._address_of = address_of
        self._open = functools.partial(
            redis.asyncio.Redis,
            db=database,
            username=user or None,
            password=password or None,
            single_connection_client=True,
            socket_timeout=timeout_s,
            socket_connect_timeout=connect_timeout_s,
            retry=redis.asyncio.retry.Retry(redis.backoff.NoBackoff(), 0),
            decode_responses=True,
        )
        self._address: Address | None = None
        self._redis: Any = None

    async def read(self, key: str) -> int | None:
        """Return the value of a key; None if it has none."""
        text = await self.command("GET", key)
        return None if text is None else int(text)

    async def write(self, key: str, value: int) -> None:
        """Set a key."""
        await self.command("SET", key, value)

    async def increment(self, key: str) -> int:
        """Add one to a counter; return the new value."""
        return int(await self.command("INCR", key))

    async def compare_and_set(self, key: str, *, expected: int, value: int) -> bool:
        """Set a key if it has the expected value, with WATCH, MULTI and EXEC; return whether it had.

        Raises:
            Conflict: the server aborted the transaction, because the key was modified.
        """
        await self._connected()
        await self._step("WATCH", key)
        current = await self._step("GET", key)
        if current is None or int(current) != expected:
            await self._step("UNWATCH")
            return False
        await self._step("MULTI")
        await self._step("SET", key, value)  # queued until EXEC
        replies = await self._step("EXEC", changes=True)
        if replies is None:
            raise errors.Conflict("the transaction was aborted")
        for reply in replies:
            if isinstance(reply, Exception):
                raise definite_or_not(reply, was_sent=True)
        return True

    async def info(self, section: str) -> dict[str, Any]:
        """Return one section of INFO."""
        found: dict[str, Any] = await self.command("INFO", section)
        return found

    async def command(self, *words: str | int) -> Any:
        """Send a command; return its reply."""
        await self._connected()
        try:
            return await self._redis.execute_command(*words)
        except (self._library.RedisError, OSError) as cause:
            # Except after an error reply, the reply may still arrive, so the connection must not be reused.
            if not isinstance(cause, self._library.ResponseError):
                await self.close()
            raise definite_or_not(cause, was_sent=True) from cause

    async def close(self) -> None:
        """Close the connection."""
        opened, self._redis = self._redis, None
        if opened is not None:
            with contextlib.suppress(self._library.RedisError, OSError):
                await opened.aclose()

    async def _connected(self) -> None:
        address = self._address_of()
        if address != self._address:
            await self.close()
            self._address = address
        if self._redis is None:
            self._redis = self._open(host=address.host, port=address.port)
        connection: Any = self._redis.connection
        if connection is not None and connection.is_connected:
            return
        try:
            await self._redis.initialize()
            connection = self._redis.connection
            await connection.connect()
        except (self._library.RedisError, OSError) as cause:
            await self.close()
            raise definite_or_not(cause, was_sent=False) from cause

    async def _step(self, *words: str | int, changes: bool = False) -> Any:
        """Send one command of a transaction. Only EXEC changes data, so only its errors can be indefinite."""
        assert self._redis is not None, "a command is sent on a connection"
        try:
            return await self._redis.execute_command(*words)
        except (self._library.RedisError, OSError) as cause:
            await self.close()  # a WATCH or MULTI may still be active
            raise definite_or_not(cause, was_sent=changes) from cause


class RedisSandbox(Sandbox):
    """Keys with a prefix in Redis or Quorate."""

    separator = ":"

    def __init__(self, url: ClusterURL, name: str) -> None:
        if url.path and not re.fullmatch("[0-9]{1,4}", url.path):
            raise errors.UsageError(f"{url}: the path must be a database number, got {url.path!r}")
        super().__init__(url, name)

    def client(self, address: Address, *, timeout_s: float) -> RedisClient:
        """Return a client of one server."""
        url = self.url
        return RedisClient(
            lambda: address, timeout_s=timeout_s, user=url.user, password=url.password, database=int(url.path or 0)
        )

    async def remove(self, client: RedisClient, keys: list[str]) -> None:
        """Delete all keys."""
        for key in keys:
            await client.command("DEL", key)
