"""One accepted connection, as the owner sees it.

The owner reads only its first bytes, and holds it while there is no primary. With the first order, the socket goes to a
relay. The owner goes on deciding what happens to the client, and the relay does it (`relay_client`).
"""

import asyncio
import contextlib
import itertools
import socket
from collections import deque
from typing import Final

from quorate.postgresql.port import messages
from quorate.postgresql.port.link import Link
from quorate.postgresql.port.messages import Refusal, Request
from quorate.postgresql.port.relay_messages import (
    Abort,
    Adopt,
    Answer,
    Close,
    Ended,
    FollowTcp,
    KeyKnown,
    Order,
    ReadRequest,
    Refused,
    Requested,
    Result,
    Work,
)
from quorate.postgresql.port.relays import Relay, Relays
from quorate.postgresql.port.server_settings import TcpSettings

_READ_BYTES_MAX: Final = 16 << 10
_numbers: Final = itertools.count(1)


class ClientHandle:
    """A client, another port or a backup. Orders for one that has ended do nothing."""

    def __init__(self, connection: socket.socket, host: str, relays: Relays) -> None:
        self.host = host
        self.number = next(_numbers)
        # False for the connection of another port, whose machine is not that of the client.
        self.is_direct = False
        self.relay: Relay | None = None
        # Those of its session, if they are not the server's.
        self.session_tcp: TcpSettings | None = None
        self._relays = relays
        # It is kept until the relay has answered, because macOS may lose a socket that is only in transit.
        self._socket: socket.socket | None = connection
        self._is_reading = False
        self._unread = b""
        self._order_count = 0
        self._results: deque[Result] = deque()
        self._has_ended = False
        self._changed = asyncio.Event()

    # -- before the first order --------

    async def peek(self, size_bytes: int) -> bytes:
        """Return the next bytes, and keep them. Raise OSError if the input ends before."""
        while len(self._unread) < size_bytes:
            if self._socket is None:
                raise ConnectionError("the connection was closed")
            try:
                data = self._socket.recv(_READ_BYTES_MAX)
            except BlockingIOError:
                await self._wait_for_bytes(self._socket)
                continue
            if not data:
                raise ConnectionError("the connection was closed")
            self._unread += data
        return self._unread[:size_bytes]

    async def take(self, size_bytes: int) -> bytes:
        """Return the next bytes. Raise OSError if the input ends before."""
        data = await self.peek(size_bytes)
        self._unread = self._unread[size_bytes:]
        return data

    def write(self, data: bytes) -> None:
        """Send the first few bytes, for which a new socket always has room."""
        assert not self._order_count, "the relay may be writing"
        if self._socket is not None:
            with contextlib.suppress(OSError):  # it has been reset
                self._socket.send(data)

    async def keep(self) -> Link:
        """Serve it in this process. The caller closes the link. Raise OSError."""
        connection, self._socket, self._has_ended = self._socket, None, True
        if connection is None:
            raise ConnectionError("the connection was closed")
        return await Link.adopt(connection, self._unread)

    @property
    def has_relay(self) -> bool:
        """Whether it can be given orders. A relay that has ended before the first one does not count."""
        return self.relay is not None and (self._order_count > 0 or not self.relay.has_ended.is_set())

    async def find_relay(self) -> None:
        """Choose the relay that will get the socket, unless it has one."""
        if not self.has_relay:
            self.relay = await self._relays.choose()

    # -- through the relay --------

    def order(self, work: Work) -> None:
        """Have the relay give up its present work for this client, and do some other."""
        assert self.relay is not None, "it has found a relay"
        if self.relay.has_ended.is_set():
            self._on_message(Ended(self.number))
        if self._has_ended:
            return
        if not self._order_count:
            self.relay.clients[self.number] = self._on_message
            self.relay.send(Adopt(self.number, self._unread, self.is_direct), self._socket)
        self._order_count += 1
        self._results.clear()
        self.relay.send(Order(self.number, self._order_count, work))

    async def result(self) -> Result:
        """Return the next result of the last order. Raise Refusal, or ConnectionError if the connection has ended."""
        while not self._results:
            if self._has_ended:
                raise ConnectionError("the connection was closed")
            self._changed.clear()
            await self._changed.wait()
        if isinstance(result := self._results.popleft(), Refused):
            raise Refusal(result.state, result.text)
        return result

    async def read_request(self, timeout_s: float | None = None) -> Request:
        """Have the relay negotiate encryption, and return what the client asks for. Raise Refusal or OSError."""
        async with asyncio.timeout(timeout_s):
            await self.find_relay()
            self.order(ReadRequest())
            result = await self.result()
        assert isinstance(result, Requested), "it is the only result of that order"
        return messages.parse_packet(result.packet)

    async def wait_for_end(self) -> None:
        """Return when the relay has finished with it."""
        while not self._has_ended:
            self._changed.clear()
            await self._changed.wait()

    def confirm_key(self) -> None:
        """Have the relay give the client its key for cancels."""
        assert self.relay is not None, "the key has come from it"
        self.relay.send(KeyKnown(self.number))

    def follow(self, settings: TcpSettings | None) -> None:
        """Note the settings of its session, and have the relay apply them to the connection of a client."""
        if settings != self.session_tcp and self.is_direct and self.relay is not None:
            self.relay.send(FollowTcp(self.number, settings))
        self.session_tcp = settings

    def close(self, last_bytes: bytes = b"") -> None:
        """Close it after some last bytes."""
        if not self._order_count and last_bytes:
            self.write(last_bytes)
        self._finish(Close(last_bytes))

    def abort(self) -> None:
        """Close it at once."""
        self._finish(Abort())

    def _finish(self, work: Close | Abort) -> None:
        if self._order_count:
            self.order(work)
        else:
            self._close_socket()
        self._has_ended = True
        self._changed.set()

    def _on_message(self, message: Answer | Ended) -> None:
        self._close_socket()
        if isinstance(message, Ended):
            self._has_ended = True
        elif message.number == self._order_count:
            self._results.append(message.result)
        self._changed.set()

    async def _wait_for_bytes(self, connection: socket.socket) -> None:
        self._changed.clear()
        asyncio.get_running_loop().add_reader(connection.fileno(), self._changed.set)
        self._is_reading = True
        try:
            await self._changed.wait()
        finally:
            self._stop_reading(connection)

    def _stop_reading(self, connection: socket.socket) -> None:
        if self._is_reading:
            self._is_reading = False
            asyncio.get_running_loop().remove_reader(connection.fileno())

    def _close_socket(self) -> None:
        if self._socket is not None:
            self._stop_reading(self._socket)
            self._socket.close()
            self._socket = None
