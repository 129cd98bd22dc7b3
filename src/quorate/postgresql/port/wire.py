"""The socket between the owner and one relay. It carries messages and sockets, and never blocks."""

import asyncio
import socket
import traceback
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

import msgspec

from quorate.postgresql.channel import HEADER
from quorate.postgresql.port.event_loop import fail

Incoming = TypeVar("Incoming")

_READ_BYTES_MAX: Final = 64 << 10
_READ_SOCKET_COUNT_MAX: Final = 64
_RETRY_INTERVAL_S: Final = 0.05


@dataclass
class _Part:
    data: bytearray
    # It goes with the first byte.
    passed: socket.socket | None


class Wire(Generic[Incoming]):
    """One end. The messages of one turn of the event loop are sent together.

    Args:
        connection: the socket, which it closes at its end.
        decoder: reads the messages of the other side.
        on_message: is called for each of them.
        on_end: is called when the other side has closed its socket.
    """

    def __init__(
        self,
        connection: socket.socket,
        decoder: msgspec.msgpack.Decoder[Incoming],
        on_message: Callable[[Incoming], None],
        on_end: Callable[[], None],
    ) -> None:
        self._connection, self._decoder, self._on_message, self._on_end = connection, decoder, on_message, on_end
        self._loop = asyncio.get_running_loop()
        self._unsent: deque[_Part] = deque()
        self._unread = bytearray()
        self._descriptors: deque[int | None] = deque()
        self._has_ended = False
        connection.setblocking(False)  # noqa: FBT003
        self._loop.add_reader(connection.fileno(), self._read)

    def send(self, message: msgspec.Struct, passed: socket.socket | None = None) -> None:
        """Send a message, and a socket with it. The caller keeps that open until the other side has answered."""
        if self._has_ended:
            return
        if not self._unsent:
            self._loop.call_soon(self._write)
        if passed is not None or not self._unsent:
            self._unsent.append(_Part(bytearray(), passed))
        body = msgspec.msgpack.encode(message)
        self._unsent[-1].data += HEADER.pack(len(body)) + body

    def take_socket(self) -> socket.socket | None:
        """Return the socket that has come with the present message; None if this process has too many open files."""
        descriptor = self._descriptors.popleft()
        return None if descriptor is None else socket.socket(fileno=descriptor)

    def _write(self) -> None:
        while self._unsent:
            part = self._unsent[0]
            try:
                if part.passed is None:
                    sent_bytes = self._connection.send(part.data)
                else:
                    sent_bytes = socket.send_fds(self._connection, [part.data], [part.passed.fileno()])
            except BlockingIOError:
                self._loop.add_writer(self._connection.fileno(), self._write_again)
                return
            except OSError:  # the kernel is short of something, or the end is about to be read
                self._loop.call_later(_RETRY_INTERVAL_S, self._write)
                return
            part.data, part.passed = part.data[sent_bytes:], None
            if not part.data:
                self._unsent.popleft()

    def _write_again(self) -> None:
        self._loop.remove_writer(self._connection.fileno())
        self._write()

    def _read(self) -> None:
        try:
            data, descriptors, flags, _ = socket.recv_fds(self._connection, _READ_BYTES_MAX, _READ_SOCKET_COUNT_MAX)
        except BlockingIOError:
            return
        except ConnectionError:
            data = b""
        if not data:
            self._end()
            return
        self._descriptors.extend(descriptors)
        if flags & int(socket.MSG_CTRUNC):
            self._descriptors.append(None)
        unread = self._unread
        unread += data
        while len(unread) >= HEADER.size and len(unread) >= (end := HEADER.size + HEADER.unpack_from(unread)[0]):
            body = unread[HEADER.size : end]
            del unread[:end]
            try:
                self._on_message(self._decoder.decode(body))
            except Exception:  # noqa: BLE001 - the event loop would go on, with the two sides out of step
                fail(f"has failed: {traceback.format_exc()}")

    def _end(self) -> None:
        self._has_ended = True
        self._unsent.clear()
        self._loop.remove_reader(self._connection.fileno())
        self._loop.remove_writer(self._connection.fileno())
        self._connection.close()
        self._on_end()
