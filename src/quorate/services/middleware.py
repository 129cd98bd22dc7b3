"""What the ASGI middlewares share."""

from collections.abc import Awaitable, Callable, MutableMapping
from http import HTTPStatus
from typing import Any, TypeAlias

import msgspec

Message: TypeAlias = MutableMapping[str, Any]
Scope: TypeAlias = MutableMapping[str, Any]
Receive: TypeAlias = Callable[[], Awaitable[Message]]
Send: TypeAlias = Callable[[Message], Awaitable[None]]
App: TypeAlias = Callable[[Scope, Receive, Send], Awaitable[None]]


class Response(msgspec.Struct, array_like=True):
    """A complete HTTP response."""

    status: int
    headers: list[tuple[bytes, bytes]]
    body: bytes

    async def send(self, send: Send) -> None:
        """Send it to the client."""
        await send({"type": "http.response.start", "status": self.status, "headers": self.headers})
        await send({"type": "http.response.body", "body": self.body})


def problem(status: int, detail: str) -> Response:
    """Return an error response in the format of RFC 9457."""
    body = msgspec.json.encode({"title": HTTPStatus(status).phrase, "status": status, "detail": detail})
    return Response(status, [(b"content-type", b"application/problem+json")], body)


def header(scope: Scope, name: bytes) -> bytes | None:
    """Return a header of a request; several lines are joined by commas."""
    values = [value for key, value in scope["headers"] if key.lower() == name]
    return b", ".join(values) if values else None
