"""Checks of fencing tokens outside of the cluster. A resource remembers the highest token and refuses lower ones."""

import asyncio
import re
from collections.abc import Callable, MutableMapping
from typing import Any, Final
from weakref import WeakValueDictionary

from quorate.kernel.errors import BadPayload, Conflict, Fenced, UsageError
from quorate.services.middleware import App, Receive, Scope, Send, header, problem

_ATTEMPT_COUNT_MAX: Final = 10
_FIRST_LINE: Final = re.compile(rb"fencing-token: (\d{1,19})\n")

_IDLE = 0  # a transaction status of libpq


def _check_token(token: int) -> int:
    if type(token) is not int or not 0 < token < 1 << 63:
        raise UsageError(f"the token must be a positive 64-bit integer such as held.fencing_token, got {token!r}")
    return token


def _fenced(resource: str, token: int) -> Fenced:
    return Fenced(f"{resource!r} has seen a higher token than {token}: another client has taken the lock")


def _commits_each_statement(connection: Any) -> bool:
    """Return whether a connection of sqlite3 or psycopg is outside of a transaction, and begins none by itself."""
    autocommit = getattr(connection, "autocommit", None)
    if hasattr(connection, "in_transaction"):
        has_no_level = getattr(connection, "isolation_level", "") is None
        is_manual = autocommit is True or (autocommit is not False and has_no_level)
        return is_manual and not connection.in_transaction
    return autocommit is True and getattr(getattr(connection, "info", None), "transaction_status", None) == _IDLE


def fence_sql(cursor: Any, resource: str, token: int, *, placeholder: str = "%s") -> None:
    """Raise Fenced if a resource has seen a higher token. Call it first in a transaction of PostgreSQL or SQLite.

    The row stays locked until the transaction ends, so the next holder cannot overtake it.

    Args:
        cursor: A DB-API cursor of a database with `quorate_fences (resource TEXT PRIMARY KEY, token BIGINT NOT NULL)`.
        resource: The name of the lock.
        token: Its fencing token.
        placeholder: How the driver marks a parameter; "?" for sqlite3.
    """
    if _commits_each_statement(getattr(cursor, "connection", None)):
        raise UsageError("in autocommit mode, fence_sql protects nothing; call it in a transaction, such as atomic()")
    cursor.execute(
        f"INSERT INTO quorate_fences (resource, token) VALUES ({placeholder}, {placeholder}) ON CONFLICT (resource) "
        "DO UPDATE SET token = excluded.token WHERE quorate_fences.token <= excluded.token",
        (resource, _check_token(token)),
    )
    if cursor.rowcount != 1:
        raise _fenced(resource, token)


class FencingMiddleware:
    """ASGI middleware that requires the header Fencing-Token, and runs the requests for a resource one at a time.

    Args:
        app: The application.
        resource: Returns the name of the lock that protects a request's scope; None if it needs no token.
        tokens: The highest token of each resource. It must be as durable as the resources.
    """

    def __init__(self, app: App, *, resource: Callable[[Scope], str | None], tokens: MutableMapping[str, int]) -> None:
        self._app, self._resource, self._tokens = app, resource, tokens
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle a request."""
        resource = self._resource(scope) if scope["type"] == "http" else None
        if resource is None:
            return await self._app(scope, receive, send)
        text = header(scope, b"fencing-token") or b""
        if not re.fullmatch(rb"[1-9]\d{0,18}", text):
            return await problem(400 if text else 428, "Send one Fencing-Token: a positive integer.").send(send)
        # Otherwise a request could pass the check, and write after a request of the next holder.
        async with self._turns.setdefault(resource, asyncio.Lock()):
            if int(text) < self._tokens.get(resource, 0):
                return await problem(412, str(_fenced(resource, int(text)))).send(send)
            self._tokens[resource] = int(text)
            return await self._app(scope, receive, send)


class FencedObject:
    """An object in S3, for a client like that of boto3. Both methods raise Fenced if it has seen a higher token.

    The token is the first line of the object. If-Match could not protect it in the metadata, because an ETag depends
    only on the content.
    """

    def __init__(self, client: Any, bucket: str, key: str, token: int) -> None:
        self._client, self._place, self._token = client, {"Bucket": bucket, "Key": key}, _check_token(token)

    def read(self) -> bytes:
        """Return the content, empty if there is no object. Store the token, so that former holders cannot write."""
        return self._replace(None)

    def write(self, data: bytes) -> None:
        """Replace the content."""
        self._replace(data)

    def _replace(self, data: bytes | None) -> bytes:
        for _ in range(_ATTEMPT_COUNT_MAX):
            token, content, condition = self._get({} if data is None else {"Range": "bytes=0-63"})
            if token > self._token:
                raise _fenced(self._place["Key"], self._token)
            try:
                if data is not None or token < self._token:
                    body = b"fencing-token: %d\n%b" % (self._token, content if data is None else data)
                    self._client.put_object(**self._place, **condition, Body=body)
            except Exception as error:
                if _code(error) not in ("PreconditionFailed", "ConditionalRequestConflict"):
                    raise
            else:
                return content
        raise Conflict(f"{self._place['Key']!r} changed during each of {_ATTEMPT_COUNT_MAX} attempts")

    def _get(self, options: dict[str, str]) -> tuple[int, bytes, dict[str, str]]:
        """Return the token, the content, and the condition that they have not changed."""
        try:
            found = self._client.get_object(**self._place, **options)
        except Exception as error:
            if _code(error) != "NoSuchKey":
                raise
            return 0, b"", {"IfNoneMatch": "*"}
        body = found["Body"].read()
        if not (match := _FIRST_LINE.match(body)):
            raise BadPayload(f"{self._place['Key']!r} was not written by FencedObject; use another key")
        return int(match[1]), body[match.end() :], {"IfMatch": found["ETag"]}


def _code(error: Exception) -> object:
    return (getattr(error, "response", None) or {}).get("Error", {}).get("Code")
