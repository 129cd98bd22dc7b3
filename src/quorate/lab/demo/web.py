"""One HTTP request on loopback, without retries or proxies."""

import asyncio
import contextlib
from typing import NamedTuple

import h11

from quorate.base.env import parse_address


class Answer(NamedTuple):
    """A response. Its status is 0 if none arrived whole, or in time."""

    status: int = 0
    body: bytes = b""
    is_cached: bool = False


async def request(address: str, path: str, *, form: str | None = None, token: str = "", timeout_s: int = 60) -> Answer:
    """Send GET, or POST if there is a form."""
    body, where, parser = (form or "").encode(), parse_address(address, "address"), h11.Connection(h11.CLIENT)
    headers = [("Host", address), ("Connection", "close"), ("Content-Length", str(len(body)))]
    headers += [("Content-Type", "application/x-www-form-urlencoded")] if form else []
    headers += [("Authorization", f"Bearer {token}")] if token else []
    head = parser.send(h11.Request(method="GET" if form is None else "POST", target=path, headers=headers))
    with contextlib.suppress(OSError, h11.RemoteProtocolError):
        async with asyncio.timeout(timeout_s):
            reader, writer = await asyncio.open_connection(where.host, where.port)
            with contextlib.closing(writer):
                writer.write(head + body)
                parser.receive_data(await reader.read())
        parser.receive_data(b"")
        response, body = parser.next_event(), b""
        while isinstance(event := parser.next_event(), h11.Data):
            body += event.data
        if isinstance(response, h11.Response):
            return Answer(response.status_code, body, b"age" in dict(response.headers))
    return Answer()
