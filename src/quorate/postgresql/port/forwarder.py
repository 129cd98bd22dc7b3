"""Passes connections, still encrypted, to the port of the primary's node.

Each connection begins with a greeting. The other port accepts it only if it serves that epoch from its own server, and
no byte of the client is sent before. So a connection is never forwarded twice, and can be held while the nodes differ.
A probe is a connection with only a greeting. Probes tell when to try again, and that the primary has vanished.

A drain may have made this port do a client's handshake itself, to find cancels. It then encrypts that connection again.
"""

import asyncio
import contextlib
import itertools
import math
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from quorate.base.env import parse_address
from quorate.postgresql.channel import LEASE_S, Route
from quorate.postgresql.port import greetings, messages
from quorate.postgresql.port.context import Context, expire, now_s, request_of
from quorate.postgresql.port.greetings import Condition, Greeting, Purpose
from quorate.postgresql.port.link import Link
from quorate.postgresql.port.messages import CancelKey, Refusal, Request, Startup
from quorate.postgresql.port.opening import open_server

_PROBE_INTERVAL_S: Final = 0.25
_RETRY_INTERVAL_S: Final = 0.05
# The kernel repeats a lost SYN at growing intervals, so a new attempt finds a healed network sooner.
_CONNECT_S: Final = 2.0
# Before and after a drain, for the bytes that are on their way.
_SETTLE_S: Final = 0.5
_POLL_S: Final = 0.005


class Forwarder:
    """The route to another node."""

    def __init__(self, context: Context, route: Route) -> None:
        # When the other port last accepted a connection.
        self.usable_at = -math.inf
        # What the other port has last said.
        self.condition = Condition()
        self._context = context
        self._route = route
        self._address = parse_address(route.address, "the address of the primary")
        self._error = ""
        self._is_closed = False
        # False once the other port has turned out to be of version 0.5.0.
        self._understands_greetings = True
        self._attempts: set[asyncio.Timeout] = set()
        # By their numbers: each client, and its connection to the other port.
        self._links: dict[int, tuple[Link, Link]] = {}
        self._numbers = itertools.count(1)
        self._probes = context.start(self._probe())

    @property
    def session_count(self) -> int:
        """The number of forwarded connections."""
        return len(self._links)

    @property
    def obstacle(self) -> str:
        """Why it is not ready."""
        return f"the primary's port at {self._address} is not usable: {self._error or 'it does not answer'}"

    @property
    def is_draining(self) -> bool:
        """Whether the other port serves only cancels."""
        return self.condition.is_draining

    def is_ready(self) -> bool:
        """Return whether a new connection should be tried now."""
        return not self._error and now_s() < self.usable_at + LEASE_S

    async def serve(self, client: Link, request: Request | None) -> bool:
        """Forward a client until its end, given its request if that was read already. Raise Refusal or OSError.

        Return False, with no further byte read, if that cannot begin.
        """
        purpose = Purpose.CANCEL if isinstance(request, CancelKey) else Purpose.CLIENT
        number = next(self._numbers)
        if (remote := await self._connect(purpose, client, number)) is None:
            return False
        try:
            if (refusal := self._refusal(remote, request)) is not None:
                remote.abort()
                if isinstance(request or await request_of(self._context, client), Startup):
                    raise refusal  # libpq would ignore it before its request
                return True
            self._context.newcomers.discard(client)
            self._links[number] = client, remote
            if request is not None:
                remote.write(request.packet if isinstance(request, Startup) else request.request())
            client.relay_to(remote, remote.write)
            await remote.pump(client.write)
        finally:
            self._links.pop(number, None)
            remote.abort()
        return True

    async def drain(self) -> None:
        """Have the other port drain the sessions of this one, which cannot read them. This one refuses new ones."""
        await _settle(lambda: not self._attempts)
        if self._links and self._understands_greetings and not self._error:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._context.limits.drain_s + _SETTLE_S):
                    if (remote := await self._connect(Purpose.DRAIN)) is not None:
                        with contextlib.closing(remote):
                            await remote.pump(lambda _data: None)
            await _settle(lambda: not self._links)

    def end_sessions(self) -> None:
        """Close all forwarded connections."""
        for client, remote in self._links.values():
            client.abort()
            remote.abort()
        self._links.clear()

    def close(self) -> None:
        """End the sessions and the probes. Clients that were not yet forwarded return to being held."""
        self._is_closed = True
        self._probes.cancel()
        for attempt in self._attempts:
            expire(attempt)
        self.end_sessions()

    def _refusal(self, remote: Link, request: Request | None) -> Refusal | None:
        if len(self._links) >= (count_max := self._context.capacity.forwarded_count):
            text = f"sorry, too many clients already: this port forwards at most {count_max}"
            return Refusal(messages.TOO_MANY_CONNECTIONS, text)
        # The client has verified this port's certificate, and binds its login to it.
        tls = self._context.tls
        if isinstance(request, Startup) and remote.tls is not None and not (tls and tls.is_certificate_of(remote.tls)):
            return Refusal(messages.CANNOT_CONNECT_NOW, "cannot connect now: the new primary has another certificate")
        return None

    async def _probe(self) -> None:
        with contextlib.ExitStack() as last_probe:
            while not self._is_closed:
                if (remote := await self._connect(Purpose.PROBE)) is None:
                    await asyncio.sleep(_RETRY_INTERVAL_S)
                    continue
                last_probe.close()
                last_probe.callback(remote.close)
                last_probe.callback(self._context.start(self._read_conditions(remote)).cancel)
                self._context.announce_change()
                await asyncio.sleep(_PROBE_INTERVAL_S)

    async def _read_conditions(self, probe: Link) -> None:
        with contextlib.suppress(ConnectionError, ValueError):  # a port of version 0.5.0 sends none
            while True:
                size_bytes = greetings.condition_size(await probe.take(greetings.LENGTH_BYTES))
                self._note(greetings.decode_condition(await probe.take(size_bytes)))

    def _note(self, condition: Condition) -> None:
        for number in condition.session_tcp.keys() | self.condition.session_tcp.keys():
            if number in self._links:
                client, _remote = self._links[number]
                client.session_tcp = condition.session_tcp.get(number)
        self.condition = condition
        if condition.is_draining:
            self._context.expect_switch()
        self._context.announce_change()

    async def _connect(self, purpose: Purpose, client: Link | None = None, number: int = 0) -> Link | None:
        """Return a connection that the other port has accepted, or None. It has TLS if that of the client has."""
        context = self._context
        host = client.host if client else ""
        greeting = Greeting(self._route.epoch, purpose, context.setup.address, host, context.certificate_digest, number)
        try:
            async with asyncio.timeout(context.limits.hold_s) as attempt:
                self._attempts.add(attempt)
                try:
                    remote, answer = await self._greet(greeting)
                    if answer == messages.ACCEPTED and client is not None and client.tls is not None:
                        await open_server(remote, context.tls)
                finally:
                    self._attempts.remove(attempt)
        except (OSError, UnicodeError) as cause:  # the latter for a malformed name of a host
            self._error = str(cause) or "it does not answer"
            return None
        if answer == greetings.DRAINING:
            self._note(replace(self.condition, is_draining=True))
        if answer in (messages.ACCEPTED, greetings.DRAINING):
            self._error, self.usable_at = "", now_s()
        else:
            self._error = f"it does not serve the epoch {self._route.epoch}"
        if self._is_closed or answer != messages.ACCEPTED:
            remote.abort()
            return None
        return remote

    async def _greet(self, greeting: Greeting) -> tuple[Link, bytes]:
        if self._understands_greetings:
            remote, answer = await self._ask(greetings.encode_greeting(greeting, self._context.setup.password))
            if answer != greetings.NOT_UNDERSTOOD:
                return remote, answer
            remote.abort()
            self._understands_greetings = False
        return await self._ask(messages.preamble(greeting.epoch))

    async def _ask(self, packet: bytes) -> tuple[Link, bytes]:
        """Open a connection with a packet. Return it, and the first byte of the answer."""
        remote = await self._context.hosts.connect(self._address, _CONNECT_S)
        try:
            remote.write(packet)
            return remote, await remote.take(1)
        except BaseException:
            remote.abort()
            raise


async def _settle(is_done: Callable[[], bool]) -> None:
    deadline = now_s() + _SETTLE_S
    while not is_done() and now_s() < deadline:  # noqa: ASYNC110
        await asyncio.sleep(_POLL_S)
