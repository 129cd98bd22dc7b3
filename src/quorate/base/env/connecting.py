"""Opening a connection in steps, each with a timeout of its own.

One timeout for all steps is either too short for a slow name server or link, or too long for a dead machine. It also
cannot tell the operator which step fails.
"""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from enum import Enum

from quorate.base.env.network import Address, Listener, Streams


class Step(Enum):
    """A step of opening a connection. Its value names it in messages."""

    LOOKUP = "the lookup of the name"
    CONNECTION = "the TCP connection"
    HANDSHAKE = "the TLS handshake"
    GREETING = "the greeting"


async def look_up_any(streams: Streams, addresses: Iterable[Address]) -> None:
    """Begin the lookups of all hosts, and wait until one has ended. The connection reports a failure."""

    async def try_to_look_up(host: str) -> None:
        with contextlib.suppress(OSError):
            await _look_up(streams, host)

    tasks = [asyncio.create_task(try_to_look_up(address.host)) for address in addresses]
    try:
        if tasks:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()


async def _look_up(streams: Streams, host: str) -> None:
    if look_up := getattr(streams, "look_up", None):
        await look_up(host)


class ConnectionAttempt:
    """One attempt, which stands in for the `Streams`. What follows `connect` within `limited` is the greeting."""

    def __init__(self, streams: Streams, timeouts_s: Mapping[Step, float]) -> None:
        # The step in progress; after a failure, the one that has failed.
        self.step = Step.LOOKUP
        self._streams = streams
        self._timeouts_s = timeouts_s
        self._limit: asyncio.Timeout | None = None

    @contextlib.asynccontextmanager
    async def limited(self) -> AsyncIterator[None]:
        """Raise TimeoutError from the block if a step takes too long."""
        try:
            async with asyncio.timeout(self._timeouts_s[self.step]) as self._limit:
                yield
        finally:
            self._limit = None

    async def connect(
        self, address: Address, factory: Callable[[], asyncio.Protocol], *, tls: ssl.SSLContext | None = None
    ) -> asyncio.Transport:
        """Open a connection, as `Streams.connect` does."""

        def begin_handshake() -> asyncio.Protocol:
            self._begin(Step.HANDSHAKE)
            return factory()

        await _look_up(self._streams, address.host)
        self._begin(Step.CONNECTION)
        try:
            transport = await self._streams.connect(address, factory if tls is None else begin_handshake, tls=tls)
        except socket.gaierror:  # from streams without `look_up`
            self.step = Step.LOOKUP
            raise
        self._begin(Step.GREETING)
        return transport

    async def listen(
        self, address: Address, factory: Callable[[], asyncio.Protocol], *, tls: ssl.SSLContext | None = None
    ) -> Listener:
        """Accept connections, as `Streams.listen` does."""
        return await self._streams.listen(address, factory, tls=tls)

    def describe(self, failure: OSError) -> str:
        """Return which step has failed, and why."""
        if isinstance(failure, TimeoutError):
            return f"{self.step.value} timed out"
        return f"{self.step.value} failed: {failure}"

    def _begin(self, step: Step) -> None:
        if self._limit is not None and not self._limit.expired():
            self.step = step
            self._limit.reschedule(asyncio.get_running_loop().time() + self._timeouts_s[step])
