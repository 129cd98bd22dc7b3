"""The output of a connection: replies are encoded only as fast as the client reads them."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from sys import getsizeof
from typing import Final, Protocol

from quorate.node.doors.resp.wire import ARRAYS, DoorReply, encode, encode_parts
from quorate.node.store import ReplyError

SHORT_BYTES: Final = 4096
"""Output of this size is written immediately, to detect a client that does not read before much is encoded."""
# Bytes of long replies to encode and write before other connections get their turn.
_SENT_BYTES_PER_TURN: Final = 1024 * 1024


class Counters(Protocol):
    """The totals of all connections."""

    error_count: int
    sent_bytes: int


def discard(_data: bytes) -> None:
    """Drop output: the client disabled replies or is disconnected."""


class Output:
    """The replies of one connection on their way to the client. Short ones of a turn are sent in one write."""

    __slots__ = ("_counters", "_transport", "append", "is_writable", "parts", "protocol", "unsent", "unsent_bytes")

    def __init__(self, counters: Counters) -> None:
        self._counters = counters
        self._transport: asyncio.Transport | None = None
        # RESP version: 2 or 3.
        self.protocol = 2
        # Encoded replies of this turn / adds one, or drops it.
        self.parts: list[bytes] = []
        self.append: Callable[[bytes], None] = discard
        # Whether the client reads its output.
        self.is_writable = True
        # Replies that wait for the client to read: size in memory, and parts still to be encoded.
        self.unsent: deque[tuple[int, Iterator[bytes]]] | None = None
        self.unsent_bytes = 0

    def open(self, transport: asyncio.Transport) -> None:
        """Write to a transport from now on."""
        self._transport = transport
        self.append = self.parts.append

    def close(self) -> None:
        """Drop all output from now on."""
        self._transport = None
        self.append = discard
        self.parts.clear()
        self.drop_unsent()

    def drop_unsent(self) -> None:
        """Drop the replies that wait for the client to read."""
        self.unsent = None
        self.unsent_bytes = 0

    def mute(self, *, is_muted: bool) -> None:
        """Stop or resume sending replies."""
        self.append = discard if is_muted or self._transport is None else self.parts.append

    def push(self, data: bytes) -> None:
        """Add an unsolicited message between replies. As in Redis, a client that disabled replies receives it too."""
        if self.unsent:
            self.unsent.append((len(data), iter((data,))))
            self.unsent_bytes += len(data)
        elif self._transport is not None:
            self.parts.append(data)

    def send(self, reply: DoorReply) -> None:
        """Add a reply of any size after those that wait. If `unsent` is not empty afterwards, the client must read."""
        if type(reply) is ReplyError:
            self._counters.error_count += 1
        if self.is_writable and not self.unsent and type(reply) not in ARRAYS:
            data = encode(reply, self.protocol)
            self.append(data)
            if len(data) >= SHORT_BYTES:
                self.write()
        elif self.append is not discard:
            if self.unsent is None:
                self.unsent = deque()
            size_bytes = getsizeof(reply)
            self.unsent.append((size_bytes, encode_parts(reply, self.protocol)))
            self.unsent_bytes += size_bytes
            self.continue_sending()

    def continue_sending(self) -> None:
        """Encode and write waiting replies while the client reads them, up to a limit per turn."""
        unsent = self.unsent
        sent_bytes = gathered_bytes = 0
        while unsent and self.is_writable and sent_bytes <= _SENT_BYTES_PER_TURN:
            part = next(unsent[0][1], None)
            if part is None:
                self.unsent_bytes -= unsent.popleft()[0]
                continue
            self.append(part)
            gathered_bytes += len(part)
            if gathered_bytes >= SHORT_BYTES:
                self.write()
                sent_bytes += gathered_bytes
                gathered_bytes = 0

    def write(self) -> None:
        """Write the replies of this turn."""
        parts = self.parts
        data = parts[0] if len(parts) == 1 else b"".join(parts)
        parts.clear()
        if self._transport is not None:
            self._counters.sent_bytes += len(data)
            self._transport.write(data)
