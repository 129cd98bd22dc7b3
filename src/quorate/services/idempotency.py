"""ASGI middleware for the header Idempotency-Key.

Source: draft-ietf-httpapi-idempotency-key-header. Deviation: keys without quotes are accepted too.
"""

import asyncio
import hashlib
import re
from collections.abc import Callable
from typing import Final, Literal

import msgspec

from quorate.client import Database
from quorate.kernel.errors import Conflict, OperationError, TooLarge, UsageError
from quorate.services.middleware import App, Message, Receive, Response, Scope, Send, header, problem
from quorate.services.once import Attempt, Claim, InDoubt, KeyReused, check_resolve, prefix_of_key
from quorate.services.telemetry import observe
from quorate.services.values import PAYLOAD_BYTES_MAX, Span, to_seconds

# A string of RFC 8941, whose parameters are ignored, or a plain word.
_KEY: Final = re.compile(rb'"((?:[ !#-\[\]-~]|\\["\\]){1,255})"(?:;[^,]+)?|([\w.:/+=~-]{1,255})')
_NOT_PROCESSED: Final = (401, 429)
_PROBLEMS: Final[dict[type[Exception], tuple[int, str]]] = {
    Conflict: (409, "A request with this Idempotency-Key is in progress. Retry later."),
    KeyReused: (422, "This Idempotency-Key was used for a different request. Use a new key."),
    InDoubt: (500, "An earlier request with this Idempotency-Key was interrupted. It may have taken effect."),
}
_UNAVAILABLE: Final = (503, "This request was not processed. Retry with the same Idempotency-Key.")


class IdempotencyMiddleware:
    """Processes a POST or PATCH request once per caller and key, and repeats its response.

    Args:
        app: The application.
        db: The database, or a function that returns it if it is opened in the lifespan.
        caller: Returns the authenticated user of a request's scope. Users never get each other's responses.
        required: Whether requests without the header are refused.
        keep: How long a key is remembered.
        resolve: What answers after an interrupted request. None: an error. "repeat": `app`. Or another ASGI app.
        lease: How long a key stays in progress after its process is gone.
    """

    def __init__(
        self,
        app: App,
        *,
        db: Database | Callable[[], Database],
        caller: Callable[[Scope], str],
        required: bool = False,
        keep: Span = "24h",
        resolve: App | Literal["repeat"] | None = None,
        lease: Span = 15,
    ) -> None:
        check_resolve(resolve)
        self._app, self._db, self._caller, self._is_required, self._resolve = app, db, caller, required, resolve
        self._keep_s, self._lease_s = to_seconds(keep, "keep", least=1), to_seconds(lease, "lease", least=1)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle a request."""
        if scope["type"] != "http" or scope["method"] not in ("POST", "PATCH"):
            return await self._app(scope, receive, send)
        value = header(scope, b"idempotency-key")
        if value is None and not self._is_required:
            return await self._app(scope, receive, send)
        if not (match := _KEY.fullmatch(value or b"")):
            return await problem(400, "Send one Idempotency-Key: 1 to 255 ASCII characters in quotes.").send(send)
        body, has_more = bytearray(), True
        while has_more:
            message = await receive()
            if message["type"] == "http.disconnect":
                return None
            body += message.get("body", b"")
            has_more = message.get("more_body", False)
            if len(body) > PAYLOAD_BYTES_MAX:
                return await problem(413, f"The body may have at most {PAYLOAD_BYTES_MAX} bytes.").send(send)
        return await self._answer(scope, match[1] or match[2], bytes(body), send)

    async def _answer(self, scope: Scope, key: bytes, body: bytes, send: Send) -> None:
        exchange: _Exchange | None = None

        async def work(attempt: Attempt) -> bytes:
            nonlocal exchange
            app = self._resolve if attempt.is_in_doubt else self._app
            if not callable(app):
                raise InDoubt("an earlier request may have happened")
            if exchange is not None:  # its transaction had a conflict
                exchange.task.cancel()
            exchange = _Exchange(app, scope, body)
            response = await exchange.response()
            if response.status in _NOT_PROCESSED:
                raise _NotProcessedError(response)
            if response.status >= 400:
                attempt.tx = None
            return msgspec.msgpack.encode(response)

        db = self._db() if callable(self._db) else self._db
        digest = _digest(self._caller(scope), key).hex()
        fingerprint = _digest(scope["method"], scope["path"], scope["query_string"], body)
        try:
            try:
                name = f"quorate:request:{await prefix_of_key(db, digest)}{digest}"
                claim = Claim(db, name, work, self._keep_s, self._resolve == "repeat", _NotProcessedError, fingerprint)
                with observe("once.request", scope["method"]):
                    response = msgspec.msgpack.decode(await claim.run(self._lease_s, wait=False), type=Response)
                if exchange is None:
                    response.headers.append((b"idempotent-replayed", b"true"))
            except _NotProcessedError as refusal:
                response = refusal.args[0]
            except OperationError as error:
                if exchange is not None:
                    raise  # the server logs it and answers 500
                response = problem(*_PROBLEMS.get(type(error), _UNAVAILABLE))
            try:
                await response.send(send)
            finally:  # background tasks run even if the client is gone
                if exchange is not None:
                    await exchange.finish()
        finally:
            if exchange is not None:
                exchange.task.cancel()


def _digest(*parts: str | bytes) -> bytes:
    return hashlib.sha256(msgspec.msgpack.encode(parts)).digest()


class _NotProcessedError(Exception):
    """Carries a response that is not recorded, so that the client can retry with the same key."""


class _Exchange:
    """Runs an application up to the end of its response, and holds it there until `finish`."""

    def __init__(self, app: App, scope: Scope, body: bytes) -> None:
        self._request = [{"type": "http.request", "body": body}]
        self._start: Message = {}
        self._body = bytearray()
        self._complete: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._sent = asyncio.Event()
        # Files and trailers that the server sends by itself could not be recorded.
        offered = scope.get("extensions") or {}
        extensions = {name: value for name, value in offered.items() if not name.startswith("http.response.")}
        self.task = asyncio.ensure_future(app({**scope, "extensions": extensions}, self._receive, self._send))

    async def response(self) -> Response:
        await asyncio.wait([self.task, self._complete], return_when=asyncio.FIRST_COMPLETED)
        if not self._complete.done():
            self.task.result()
            raise UsageError("the application returned without a complete response")
        return Response(self._start["status"], list(self._start.get("headers", ())), bytes(self._body))

    async def finish(self) -> None:
        self._sent.set()
        await self.task

    async def _receive(self) -> Message:
        if self._request:
            return self._request.pop()
        await self._sent.wait()  # a client that disconnects must not interrupt the work: it will ask for the result
        return {"type": "http.disconnect"}

    async def _send(self, message: Message) -> None:
        if message["type"] == "http.response.start":
            self._start = message
            return
        self._body += message.get("body", b"")
        if len(self._body) > PAYLOAD_BYTES_MAX:
            raise TooLarge(f"a response that is recorded may have at most {PAYLOAD_BYTES_MAX:,} bytes")
        if not message.get("more_body"):
            self._complete.set_result(None)
            await self._sent.wait()
