"""Passes the cancel request of a reader to the other ports.

A driver sends it to the port that it has connected to. That port cannot read the sessions that it forwards, and new
connections may by now go to another server. So the port that reads the request asks all that may have its session.
"""

import asyncio
import contextlib
from collections.abc import Mapping
from typing import Final

from quorate.base.env import parse_address
from quorate.postgresql.port import messages
from quorate.postgresql.port.approach import greet
from quorate.postgresql.port.context import Context
from quorate.postgresql.port.greetings import Greeting, Purpose
from quorate.postgresql.port.messages import CancelKey
from quorate.postgresql.port.opening import open_server

# Anyone can send a request, and the owner does these handshakes itself.
_RUNNING_COUNT_MAX: Final = 2
_TIMEOUT_S: Final = 2.0


class CancelSearch:
    """It outlives the routes."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._places = asyncio.Semaphore(_RUNNING_COUNT_MAX)

    async def pass_on(self, key: CancelKey, epoch: int, ports: Mapping[str, bool]) -> None:
        """Return when some ports have handled a request, or are silent. Each has True if it is a standby's."""
        async with self._places:
            await asyncio.gather(*(self._send(key, epoch, port, is_standby=kind) for port, kind in ports.items()))

    async def _send(self, key: CancelKey, epoch: int, port: str, *, is_standby: bool) -> None:
        context = self._context
        greeting = Greeting(
            epoch, Purpose.CANCEL, context.setup.address, certificate=context.certificate_digest, is_reader=is_standby
        )
        with contextlib.suppress(OSError, UnicodeError):
            async with asyncio.timeout(_TIMEOUT_S):
                remote, answer = await greet(context, parse_address(port, "a port"), greeting)
                with contextlib.closing(remote):
                    if answer == messages.ACCEPTED:
                        await open_server(remote, context.tls)
                        remote.write(key.request())
                        await remote.pump(lambda _answer: None)
