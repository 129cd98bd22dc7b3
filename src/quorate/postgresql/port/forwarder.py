"""Passes connections, still encrypted, to the port of the primary's node.

Each connection begins with a greeting. The other port accepts it only if it serves that epoch from its own server, and
no byte of the client is sent before. So a connection is never forwarded twice, and can be held while the nodes differ.
A probe is a connection with only a greeting. Probes tell when to try again, and that the primary has vanished.

A drain may have made this port do a client's handshake itself, to find cancels. It then encrypts that connection again.

The owner probes and decides. The connection for a client is opened by the client's relay, which then moves the bytes.
"""

import asyncio
import contextlib
import math
from collections.abc import AsyncIterator, Callable
from typing import Final

from msgspec.structs import replace

from quorate.base.env import Address, parse_address
from quorate.postgresql.channel import LEASE_S, Route
from quorate.postgresql.port import greetings, messages
from quorate.postgresql.port.admission import Newcomers
from quorate.postgresql.port.approach import greet
from quorate.postgresql.port.client_handle import ClientHandle
from quorate.postgresql.port.context import Context, expire, now_s
from quorate.postgresql.port.greetings import Condition, Greeting, Offer, Purpose
from quorate.postgresql.port.link import Link
from quorate.postgresql.port.messages import CancelKey, Refusal, Request, Startup
from quorate.postgresql.port.relay_messages import Forward, Greet, Greeted, Hold, Unreachable

_PROBE_INTERVAL_S: Final = 0.25
_RETRY_INTERVAL_S: Final = 0.05
# Before and after a drain, for the bytes that are on their way.
_SETTLE_S: Final = 0.5
_POLL_S: Final = 0.005


class Forwarder:
    """The route to another node: to the primary, which is told what `offer` returns, or for readers to a standby."""

    def __init__(
        self,
        context: Context,
        route: Route,
        newcomers: Newcomers[ClientHandle],
        *,
        is_to_standby: bool = False,
        offer: Callable[[], Offer] = lambda: Offer.NONE,
    ) -> None:
        # When the other port last accepted a connection.
        self.usable_at = -math.inf
        # What the other port has last said.
        self.condition = Condition()
        self._context = context
        self._route = route
        self._newcomers = newcomers
        self._is_to_standby, self._offer = is_to_standby, offer
        self._address = parse_address(route.address, "the address of the primary")
        # Where the last probe was accepted, so that no relay has to find out which addresses of a name are silent.
        self._reached = self._address
        self._error = ""
        self._is_closed = False
        self._attempts: set[asyncio.Timeout] = set()
        self._clients: dict[int, ClientHandle] = {}
        self._probes = context.start(self._probe())

    @property
    def session_count(self) -> int:
        """The number of forwarded connections."""
        return len(self._clients)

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

    async def serve(self, client: ClientHandle, request: Request | None, *, is_reader: bool = False) -> bool:
        """Forward a client until its end, given its request if that was read already. Raise Refusal or OSError.

        Return False, with no further byte read, if that cannot begin. The client must have a relay.
        """
        purpose = Purpose.CANCEL if isinstance(request, CancelKey) else Purpose.CLIENT
        if (greeted := await self._introduce(client, purpose, is_reader=is_reader)) is None:
            client.order(Hold())
            return False
        if (refusal := self._refusal(greeted, request)) is not None:
            if isinstance(request or await client.read_request(self._context.limits.login_s), Startup):
                raise refusal  # libpq would ignore it before its request
            return True
        self._newcomers.discard(client)
        self._clients[client.number] = client
        try:
            client.order(Forward(b"" if request is None else messages.packet_of(request)))
            await client.wait_for_end()
        finally:
            self._clients.pop(client.number, None)
        return True

    async def drain(self) -> None:
        """Have the other port drain the sessions of this one, which cannot read them. This one refuses new ones."""
        await _settle(lambda: not self._attempts)
        if self._clients and not self._error:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._context.limits.drain_s + _SETTLE_S):
                    if (remote := await self._connect(Purpose.DRAIN)) is not None:
                        with contextlib.closing(remote):
                            await remote.pump(lambda _data: None)
            await _settle(lambda: not self._clients)

    def end_sessions(self) -> None:
        """Close all forwarded connections."""
        for client in self._clients.values():
            client.abort()
        self._clients.clear()

    def close(self) -> None:
        """End the sessions and the probes. Clients that were not yet forwarded return to being held."""
        self._is_closed = True
        self._probes.cancel()
        for attempt in self._attempts:
            expire(attempt)
        self.end_sessions()

    def _refusal(self, greeted: Greeted, request: Request | None) -> Refusal | None:
        if len(self._clients) >= (count_max := self._context.capacity.forwarded_count):
            text = f"sorry, too many clients already: this port forwards at most {count_max}"
            return Refusal(messages.TOO_MANY_CONNECTIONS, text)
        # The client has verified this port's certificate, and binds its login to it.
        if isinstance(request, Startup) and greeted.has_other_certificate:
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
        with contextlib.suppress(ConnectionError, ValueError):
            while True:
                size_bytes = greetings.condition_size(await probe.take(greetings.LENGTH_BYTES))
                self._note(greetings.decode_condition(await probe.take(size_bytes)))

    def _note(self, condition: Condition) -> None:
        for number in condition.session_tcp.keys() | self.condition.session_tcp.keys():
            if number in self._clients:
                self._clients[number].follow(condition.session_tcp.get(number))
        self.condition = condition
        if condition.is_draining and not self._is_to_standby:
            self._context.expect_switch()
        self._context.announce_change()

    async def _connect(self, purpose: Purpose) -> Link | None:
        """Return a connection of the owner that the other port has accepted, or None."""
        try:
            async with self._attempt(self._context.limits.hold_s):
                remote, answer = await greet(self._context, self._address, self._greeting(purpose))
        except (OSError, UnicodeError) as cause:  # the latter for a malformed name of a host
            self._error = str(cause) or "it does not answer"
            return None
        if not self._is_accepted(answer):
            remote.abort()
            return None
        self._reached = Address(remote.host or self._address.host, self._address.port)
        return remote

    async def _introduce(self, client: ClientHandle, purpose: Purpose, *, is_reader: bool) -> Greeted | None:
        """Have the relay of a client greet the other port. Return None unless that accepts it. Raise OSError."""
        greeting = replace(self._greeting(purpose), client_host=client.host, number=client.number, is_reader=is_reader)
        client.order(Greet(self._reached.host, self._reached.port, greeting))
        try:
            async with self._attempt(None):  # the relay has the limit, so a slow relay is not held against the primary
                result = await client.result()
        except TimeoutError:
            return None
        if isinstance(result, Unreachable):
            self._error = result.reason or "it does not answer"
            return None
        assert isinstance(result, Greeted), "that order has no other result"
        return result if self._is_accepted(result.answer) else None

    def _greeting(self, purpose: Purpose) -> Greeting:
        address, certificate = self._context.setup.address, self._context.certificate_digest
        return Greeting(
            self._route.epoch,
            purpose,
            address,
            certificate=certificate,
            is_reader=self._is_to_standby,
            offer=self._offer(),
        )

    @contextlib.asynccontextmanager
    async def _attempt(self, timeout_s: float | None) -> AsyncIterator[None]:
        """Raise TimeoutError in a block after some time, or at `close`."""
        async with asyncio.timeout(timeout_s) as attempt:
            self._attempts.add(attempt)
            try:
                yield
            finally:
                self._attempts.remove(attempt)

    def _is_accepted(self, answer: bytes) -> bool:
        """Note the answer to a greeting, and return whether its connection may be used."""
        if answer == greetings.DRAINING:
            self._note(replace(self.condition, is_draining=True))
        if answer in (messages.ACCEPTED, greetings.DRAINING):
            self._error, self.usable_at = "", now_s()
        else:
            self._error = f"it does not serve the epoch {self._route.epoch}"
        return answer == messages.ACCEPTED and not self._is_closed


async def _settle(is_done: Callable[[], bool]) -> None:
    deadline = now_s() + _SETTLE_S
    while not is_done() and now_s() < deadline:  # noqa: ASYNC110
        await asyncio.sleep(_POLL_S)
