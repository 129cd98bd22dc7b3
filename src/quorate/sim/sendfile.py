"""`sendfile` and `sock_sendfile` of an event loop."""

import os
from collections.abc import Awaitable, Callable
from typing import Any, Final

from quorate.sim.interfaces import HostLoop
from quorate.sim.program_sockets import own_socket
from quorate.sim.transports import SimTransport

PART_BYTES: Final = 64 << 10


class FileSending:
    """Sends files in parts, each when the connection has taken the one before."""

    def __init__(self, loop: HostLoop) -> None:
        self._loop = loop

    async def sendfile(
        self, transport: Any, file: Any, offset: int = 0, count: int | None = None, *, fallback: bool = True
    ) -> int:
        """Send a file through a TCP transport, with or without TLS; return the number of bytes."""
        if transport.is_closing():
            raise RuntimeError("Transport is closing")
        plain = transport._ssl_protocol._transport if hasattr(transport, "_ssl_protocol") else transport
        if not isinstance(plain, SimTransport):
            raise RuntimeError(f"sendfile is not supported for transport {transport!r}")  # noqa: TRY004  as asyncio says it
        if plain is not transport and not fallback:
            raise RuntimeError(f"fallback is disabled and native sendfile is not supported for transport {transport!r}")

        async def send(part: bytes) -> None:
            transport.write(part)
            await plain.until_sent()

        return await _send_parts(send, file, offset, count)

    async def sock_sendfile(
        self, sock: Any, file: Any, offset: int = 0, count: int | None = None, *, fallback: bool = True
    ) -> int:
        """Send a file through a socket; return the number of bytes."""
        return await _send_parts(own_socket(sock).send_all, file, offset, count)


async def _send_parts(send: Callable[[bytes], Awaitable[None]], file: Any, offset: int, count: int | None) -> int:
    """Send a range of a file. Its position is then after the last part that was sent, also after an error."""
    if "b" not in getattr(file, "mode", "b"):
        raise ValueError("file should be opened in binary mode")
    if offset < 0 or (count is not None and count <= 0):
        raise ValueError(f"offset must not be negative and count must be positive, got {offset!r} and {count!r}")
    sent_count = 0
    file.seek(offset, os.SEEK_SET)
    try:
        while part := file.read(PART_BYTES if count is None else min(PART_BYTES, count - sent_count)):
            await send(part)
            sent_count += len(part)
    finally:
        if not file.closed:
            file.seek(offset + sent_count, os.SEEK_SET)
    return sent_count
