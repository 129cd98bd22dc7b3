"""A RESP3 connection: returns replies in the order of requests, and passes push messages to a listener."""

import asyncio
import ssl
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final, Protocol, cast

from quorate.base.env import Address, Streams
from quorate.client.identity import cluster_id_in
from quorate.client.tracing import request_span
from quorate.kernel.errors import ConnectionLost, QuorateError, Refused, TimedOut, Unreachable, from_code

NO_REPLY = object()
"""Returned by the parser while a reply is incomplete."""


class Reader(Protocol):
    """A parser of replies."""

    def feed(self, data: bytes, /) -> None:
        """Add bytes that have arrived."""

    def gets(self) -> Any:
        """Return the next reply, or `NO_REPLY`."""


def _find_codec() -> Any:
    """Return hiredis, or else our own module. Before version 3.2, hiredis cannot tell a push message from a reply."""
    with suppress(ImportError):
        import hiredis

        if hasattr(hiredis, "PushNotification"):
            return hiredis
    from quorate.client import plain_resp

    return plain_resp


_codec: Final = _find_codec()
_pack: Final[Callable[[Any], bytes]] = _codec.pack_command
PushNotification: Final[type[list[Any]]] = _codec.PushNotification


def encode_request(args: Sequence[bytes]) -> bytes:
    """Return a request encoded as RESP: an array of bulk strings."""
    try:
        return _pack(tuple(args))
    except TypeError:  # hiredis takes no bytearray
        return _pack(tuple(map(memoryview, args)))


def to_error(text: str) -> QuorateError:
    """Return the exception for the text of an error reply."""
    code, _, sentence = text.partition(" ")
    if text == "ERR max number of clients reached":  # it has the code of Redis, but another node may have room
        return Unreachable(sentence)
    return from_code(code, sentence or text)


def new_reader() -> Reader:
    """Return a parser of replies. It returns error replies as exceptions, and raises ConnectionLost for other data."""
    if _codec.__name__ == "hiredis":
        return cast("Reader", _codec.Reader(protocolError=ConnectionLost, replyError=to_error, notEnoughData=NO_REPLY))
    return cast("Reader", _codec.Reader(protocol_error=ConnectionLost, reply_error=to_error, not_enough_data=NO_REPLY))


def hello(user: str, password: str, name: str = "") -> list[bytes]:
    """Return the first request of a connection. `name` is the one that CLIENT LIST shows."""
    auth = [b"AUTH", user.encode(), password.encode()] if password or user != "default" else []
    naming = [b"SETNAME", name.encode()] if name else []
    return [b"HELLO", b"3", *auth, *naming]


class Connection(asyncio.Protocol):
    """A connection to one node. A request fails with a definite error if nothing was sent, else an indefinite one."""

    def __init__(self) -> None:
        self.is_open = False
        # Called once when the connection ends, unless cleared.
        self.on_lost: Callable[[], None] | None = None
        self.on_push: Callable[[list[Any]], None] | None = None
        self.address: Address | None = None
        # The socket address to which that has led.
        self.peer: tuple[Any, ...] | None = None
        # See `cluster_id_in`.
        self.cluster_id = b"0"
        # The reply to the last QUORATE.TRACE.
        self._traced: asyncio.Future[Any] | None = None
        self._transport: asyncio.Transport | None = None
        self._waiting: deque[tuple[asyncio.Future[Any], asyncio.TimerHandle | None]] = deque()
        # The newest requests. They are written together, which saves system calls on both sides.
        self._unsent: list[bytes] = []
        self._reader = new_reader()

    @classmethod
    async def open(
        cls,
        streams: Streams,
        address: Address,
        *,
        user: str = "default",
        password: str = "",
        tls: ssl.SSLContext | None = None,
        name: str = "",
    ) -> "Connection":
        """Connect and log in. Raise Unreachable, or the node's error."""
        connection = cls()
        connection.address = address
        try:
            await streams.connect(address, lambda: connection, tls=tls)
        except OSError as cause:
            raise Unreachable(f"no node answers at {address}: {cause}") from cause
        except asyncio.CancelledError:
            connection.close()  # after a handshake, asyncio would wait until the node confirms the end of TLS
            raise
        try:
            connection.cluster_id = cluster_id_in(await connection.request(hello(user, password, name)))
        except BaseException as cause:
            connection.close()
            if isinstance(cause, Refused) and str(cause).startswith("HELLO must be called"):  # the text of Redis
                raise Refused(f"{address} requires authentication, but no password was given") from None
            raise
        return connection

    async def request(self, args: Sequence[bytes], timeout_s: float | None = None) -> Any:
        """Send a request and return its reply. Raise an error reply as an exception.

        Without a reply after `timeout_s`, raise TimedOut and close the connection. It is closed even if the caller was
        cancelled, so that callers with short timeouts of their own do not stay with a silent node.
        """
        reply = await self.send(args, timeout_s)
        if isinstance(reply, QuorateError):
            raise reply
        return reply

    async def traced_request(self, args: Sequence[bytes], timeout_s: float) -> Any:
        """Like `request`, in a span. The node gets its context, unless it has refused one, as version 0.1 does."""
        with request_span(args, self.address) as context:
            if not (self._traced and self._traced.done() and isinstance(self._traced.result(), QuorateError)):
                self._traced = self.send([b"QUORATE.TRACE", *context.to_headers()])
            return await self.request(args, timeout_s)

    def send(self, args: Sequence[bytes], timeout_s: float | None = None) -> asyncio.Future[Any]:
        """Send a request at the end of this turn of the event loop. The future's result is the reply or the error."""
        if not self.is_open:
            raise Unreachable("the connection is closed; nothing was sent")
        loop = asyncio.get_running_loop()
        future: asyncio.Future[Any] = loop.create_future()
        timer = None if timeout_s is None else loop.call_later(timeout_s, self._time_out, future)
        self._waiting.append((future, timer))
        if not self._unsent:
            loop.call_soon(self._flush)
        self._unsent.append(encode_request(args))
        return future

    def _flush(self) -> None:
        if self._unsent and self._transport is not None and not self._transport.is_closing():
            self._transport.write(b"".join(self._unsent))
            self._unsent.clear()

    def _time_out(self, future: asyncio.Future[Any]) -> None:
        if not future.done():
            future.set_result(TimedOut("no answer in time; the request may still happen"))
        self.close()

    def _answer(self, reply: Any) -> None:
        future, timer = self._waiting.popleft()
        if timer is not None:
            timer.cancel()
        if not future.done():
            future.set_result(reply)

    def close(self) -> None:
        """Close the connection at once. Requests that were sent fail with an indefinite error."""
        self.is_open = False
        if self._transport is not None:
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport."""
        self._transport = cast("asyncio.Transport", transport)  # uvloop's are not asyncio's by inheritance
        self.peer = transport.get_extra_info("peername")
        self.is_open = True

    def data_received(self, data: bytes) -> None:
        """Pass replies to the waiting requests, and push messages to the listener."""
        self._reader.feed(data)
        while True:
            try:
                reply = self._reader.gets()
            except ConnectionLost:  # not RESP, so the rest of the stream cannot be parsed
                self.close()
                return
            if reply is NO_REPLY:
                return
            if isinstance(reply, PushNotification):
                if self.on_push is not None:
                    self.on_push(list(reply))
            elif self._waiting:
                self._answer(reply)

    def connection_lost(self, exc: Exception | None) -> None:
        """Fail all pending requests."""
        self.is_open = False
        # With TLS it has 256 KiB of buffers, and cycles can keep this object until a full collection, for hours.
        self._transport = None
        if self.on_lost is not None:
            self.on_lost()
        while len(self._waiting) > len(self._unsent):
            self._answer(ConnectionLost("the connection broke; the request may have happened"))
        while self._waiting:
            self._answer(Unreachable("the connection broke; nothing was sent"))
        self._unsent.clear()
