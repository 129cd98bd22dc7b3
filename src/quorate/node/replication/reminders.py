"""Reminders: a node that has joined a cluster greets the members that no longer connect to it.

The node with the smaller id connects. A founder knows later members only from its data, so with an emptied directory it
would never meet them, and could found the cluster again. So while a link is down, the later member connects too and
reads the other's greeting. It answers only if that shows a loss of data, and this connection never becomes a link.
"""

import asyncio
import contextlib
import ssl
from collections.abc import Callable
from typing import cast

from quorate.base.env import Address, ConnectionAttempt
from quorate.kernel import Malformed
from quorate.node.replication.dialing import LONGEST_TIMEOUTS_S
from quorate.node.replication.frames import FrameReader, Kind
from quorate.node.replication.greeting import HELLOS, Hello
from quorate.node.replication.links import Links


async def remind(links: Links, address: Address, tls: ssl.SSLContext | None, is_stray: Callable[[Hello], bool]) -> None:
    """Send this node's greeting to the node at an address, if its own shows that it has left the cluster."""
    reminder = _Reminder(links, address, is_stray)
    attempt = ConnectionAttempt(links.env.streams, LONGEST_TIMEOUTS_S)
    with contextlib.suppress(OSError), contextlib.closing(reminder):
        async with attempt.limited():
            await attempt.connect(address, lambda: reminder, tls=tls)
            await reminder.ended.wait()


class _Reminder(asyncio.Protocol):
    def __init__(self, links: Links, address: Address, is_stray: Callable[[Hello], bool]) -> None:
        self.ended = asyncio.Event()
        self._links = links
        self._address = address
        self._is_stray = is_stray
        self._reader = FrameReader()
        self._transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        assert self._transport is not None, "data arrives on a connection"
        with contextlib.suppress(Malformed):
            match self._reader.feed(data):
                case [] if self._reader.waiting_bytes <= self._links.config.greeting_bytes_max:
                    return
                case [(Kind.HELLO, payload)]:
                    self._links.on_answer(self._address, payload)
                    if self._is_stray(HELLOS.decode(payload)):
                        self._transport.write(self._links.hello(is_reminder=True))
                        return  # the other node refuses it, and closes the connection
        self.close()

    def connection_lost(self, exc: Exception | None) -> None:
        self.ended.set()

    def close(self) -> None:
        if self._transport is not None:
            self._transport.abort()
