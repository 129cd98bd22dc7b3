"""One socket, with TLS and back-pressure.

A coroutine reads the first bytes with `peek` and `take`. Later bytes go straight to a function, without a task switch.
TLS is done here and not by the event loop, which cannot begin it with bytes that were already read (direct TLS), and
cannot end one direction alone.
"""

import asyncio
import contextlib
import enum
import socket
import ssl
from collections.abc import Callable
from typing import Final, cast

from quorate.base.env import Address
from quorate.base.system.tcp_liveness import keep_alive, limit_retry_interval, limit_silence, unanswered_s
from quorate.postgresql.port.server_settings import TcpSettings

_BUFFER_BYTES_MAX: Final = 16 << 10
_RECORD_BYTES_MAX: Final = 16 << 10  # of TLS
# The event loop reads one socket up to 32 times in a row while each read is full, and the others wait meanwhile.
_TURN_BYTES: Final = 64 << 10
# A peer that sends this much after its reader has left is told so by a reset.
_UNWANTED_BYTES_MAX: Final = 16 << 20
_LINGER_S: Final = 10.0
_RETRY_INTERVAL_MS_MAX: Final = 15_000


class Pause(enum.Enum):
    """A reason not to read from a socket."""

    UNREAD_BYTES = enum.auto()
    SLOW_RECEIVER = enum.auto()
    HELD_REPLIES = enum.auto()
    HELD_REQUESTS = enum.auto()
    WITHHELD_REQUEST = enum.auto()
    END_OF_TURN = enum.auto()


class Link(asyncio.Protocol):
    """A connection to a client, a server or another port. Writing to one that has ended does nothing."""

    _transport: asyncio.Transport

    def __init__(self, unread: bytes = b"") -> None:
        self.host = ""
        self.tls: ssl.SSLObject | None = None
        # Those that the kernel has, and those of the client's session if they are not the server's.
        self.tcp = TcpSettings()
        self.session_tcp: TcpSettings | None = None
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._buffer = bytearray(unread)
        self._receiver: Callable[[bytes], None] = self._keep
        self._changed = asyncio.Event()
        self._pauses: set[Pause] = set()
        self._has_input_ended = False
        self._has_output_ended = False
        self._is_closed = False
        # The link whose bytes are written to this one, and the link that is told of the end of this one.
        self._source: Link | None = None
        self._follower: Link | None = None
        self._on_loss: Callable[[], None] | None = None
        # None until `read_to_end`.
        self._unwanted_bytes: int | None = None

    @staticmethod
    async def connect(address: Address) -> "Link":
        """Open a connection, or raise OSError."""
        _, link = await asyncio.get_running_loop().create_connection(Link, address.host, address.port)
        return link

    @staticmethod
    async def adopt(connection: socket.socket, unread: bytes) -> "Link":
        """Take over an accepted socket, given the bytes that were read from it already. Raise OSError."""
        _, link = await asyncio.get_running_loop().connect_accepted_socket(lambda: Link(unread), connection)
        return link

    # -- reading --------

    @property
    def has_unread_bytes(self) -> bool:
        """Whether bytes have arrived that were not taken."""
        return bool(self._buffer)

    async def peek(self, size_bytes: int) -> bytes:
        """Return the next bytes, and keep them. Raise ConnectionError if the input ends before."""
        while len(self._buffer) < size_bytes:
            if self._has_input_ended:
                raise ConnectionError("the connection was closed")
            self.resume(Pause.UNREAD_BYTES)
            self._changed.clear()
            await self._changed.wait()
        return bytes(self._buffer[:size_bytes])

    async def take(self, size_bytes: int) -> bytes:
        """Return the next bytes. Raise ConnectionError if the input ends before."""
        data = await self.peek(size_bytes)
        del self._buffer[:size_bytes]
        return data

    async def pump(self, receiver: Callable[[bytes], None]) -> None:
        """Give all further bytes to a function, and return at the end of the input."""
        self._divert(receiver)
        while not self._has_input_ended:
            self._changed.clear()
            await self._changed.wait()

    def relay_to(self, server: "Link", send: Callable[[bytes], None], on_loss: Callable[[], None]) -> None:
        """Pass all further bytes of a client to `send`, which writes them to a server, and pass their end on.

        Each link pauses while the other cannot write. `on_loss` is called when the client can get no further byte.
        """
        self._source, server._source = server, self
        self._follower, self._on_loss = server, on_loss
        self._divert(send)
        self._tell_follower()

    def read_to_end(self, receiver: Callable[[bytes], object]) -> None:
        """End the output, give all further bytes to a function, and close it when the peer does."""
        if self._unwanted_bytes is not None:
            return
        self._unwanted_bytes = 0

        def receive(data: bytes) -> None:
            receiver(data)
            self._unwanted_bytes = (self._unwanted_bytes or 0) + len(data)
            if self._unwanted_bytes > _UNWANTED_BYTES_MAX:
                self.abort()

        self._end_output()
        self._divert(receive)
        for reason in Pause:
            self.resume(reason)
        if self._has_input_ended:
            self.abort()

    def pause(self, reason: Pause) -> None:
        """Stop reading until all reasons are gone."""
        if not self._pauses and not self._transport.is_closing():
            self._transport.pause_reading()
        self._pauses.add(reason)

    def resume(self, reason: Pause) -> None:
        """Remove a reason not to read."""
        if reason in self._pauses:
            self._pauses.remove(reason)
            if not self._pauses and not self._has_input_ended and not self._transport.is_closing():
                self._transport.resume_reading()

    async def start_tls(self, context: ssl.SSLContext, *, is_server: bool) -> ssl.SSLObject:
        """Do the handshake, of which unread bytes are the beginning. Raise OSError."""
        tls = context.wrap_bio(self._incoming, self._outgoing, server_side=is_server)
        while True:
            self._incoming.write(self._buffer)
            self._buffer.clear()
            try:
                with contextlib.suppress(ssl.SSLWantReadError):
                    tls.do_handshake()
                    break
            finally:
                self.write(self._outgoing.read())  # after an error, this is the alert
            await self.peek(1)
        self.tls = tls
        self._decrypt(tls)
        return tls

    # -- writing --------

    def write(self, data: bytes) -> None:
        """Send bytes without waiting."""
        if self._has_output_ended or self._transport.is_closing():
            return
        if self.tls is not None:
            try:
                self.tls.write(data)
            except ssl.SSLError:
                self.abort()
                return
            data = self._outgoing.read()
        self._transport.write(data)

    def close(self) -> None:
        """Close it after the peer has taken what was written, or after a time."""
        if self._transport.is_closing():
            return
        if self.tls is not None and not self._has_output_ended:
            with contextlib.suppress(ssl.SSLError):  # the answer of the peer is not needed
                self.tls.unwrap()
            self._transport.write(self._outgoing.read())
        self._transport.close()
        if self._transport.get_write_buffer_size():
            asyncio.get_running_loop().call_later(_LINGER_S, self.abort)

    def abort(self) -> None:
        """Close it at once."""
        if not self._is_closed:
            self._transport.abort()

    # -- the machine of the peer --------

    def follow(self, settings: TcpSettings) -> None:
        """Have the kernel end the connection as some settings say."""
        self.tcp = settings
        if not self._transport.is_closing():
            with contextlib.suppress(OSError):  # it has been reset
                connection = self._transport.get_extra_info("socket")
                keep_alive(
                    connection, idle_s=settings.idle_s, interval_s=settings.interval_s, count=settings.probe_count
                )
                limit_silence(connection, settings.user_timeout_ms)
                limit_retry_interval(connection, _RETRY_INTERVAL_MS_MAX)

    def unanswered_s(self) -> float:
        """Return for how long the peer's machine has ignored this connection; 0 if it answers."""
        return 0.0 if self._transport.is_closing() else unanswered_s(self._transport.get_extra_info("socket"))

    # -- calls of the event loop --------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Turn on keepalives."""
        self._transport = cast("asyncio.Transport", transport)  # uvloop's are not asyncio's by inheritance
        if peer := transport.get_extra_info("peername"):
            self.host = peer[0].removeprefix("::ffff:")  # a listener for both families writes IPv4 in this way
            with contextlib.suppress(OSError):  # it has been reset
                transport.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.follow(TcpSettings())

    def data_received(self, data: bytes) -> None:
        """Give the bytes to the receiver."""
        if len(data) >= _TURN_BYTES:
            self.pause(Pause.END_OF_TURN)
            asyncio.get_running_loop().call_soon(self.resume, Pause.END_OF_TURN)
        if self.tls is None:
            self._receiver(data)
        elif not self._has_input_ended:
            self._incoming.write(data)
            self._decrypt(self.tls)

    def eof_received(self) -> bool:
        """End the input, but not the output."""
        self._end_input()
        return True

    def connection_lost(self, _error: Exception | None) -> None:
        """End the input, and tell the follower."""
        self._is_closed = True
        self._end_input()
        # Without cycles, the buffers of TLS are freed at once.
        self._receiver = _ignore
        self._source = self._follower = self._on_loss = None

    def pause_writing(self) -> None:
        """Pause the source, because the peer reads too slowly."""
        if self._source is not None:
            self._source.pause(Pause.SLOW_RECEIVER)

    def resume_writing(self) -> None:
        """Resume the source."""
        if self._source is not None:
            self._source.resume(Pause.SLOW_RECEIVER)

    def _decrypt(self, tls: ssl.SSLObject) -> None:
        records = []
        is_closed = False
        try:
            while self._incoming.pending and not is_closed:
                records.append(tls.read(_RECORD_BYTES_MAX))
                is_closed = not records[-1]
        except ssl.SSLWantReadError:
            pass  # OpenSSL keeps the beginning of the next record
        except ssl.SSLError:
            self.abort()
            return
        if data := b"".join(records):
            self._receiver(data)
        if is_closed:
            self._end_input()

    def _keep(self, data: bytes) -> None:
        self._buffer += data
        self._changed.set()
        if len(self._buffer) > _BUFFER_BYTES_MAX:
            self.pause(Pause.UNREAD_BYTES)

    def _divert(self, receiver: Callable[[bytes], None]) -> None:
        self._receiver = receiver
        if self._buffer:
            receiver(bytes(self._buffer))
            self._buffer.clear()
        self.resume(Pause.UNREAD_BYTES)

    def _end_input(self) -> None:
        self._has_input_ended = True
        self._changed.set()
        self._tell_follower()
        if self._unwanted_bytes is not None:
            self.abort()

    def _tell_follower(self) -> None:
        if self._follower is None or self._on_loss is None or not self._has_input_ended:
            return
        if self._transport.is_closing():
            self._on_loss()
        else:
            # The backend may still run a statement. Its session keeps its place until the server closes the connection.
            self._follower._end_output()

    def _end_output(self) -> None:
        if not self._has_output_ended and not self._transport.is_closing():
            self._has_output_ended = True
            try:
                self._transport.write_eof()
            except OSError:
                self.abort()


def _ignore(_data: bytes) -> None:
    pass
