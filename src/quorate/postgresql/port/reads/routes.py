"""Listens on the read port, and leads each reader to the server that the primary's port has chosen.

That is a standby, or else the primary, where the session is read-only. Readers reach another node through its first
port, with a greeting. So the primary needs no read port to serve them.
"""

import asyncio
import contextlib
import logging
import math
import socket
from collections.abc import Callable
from typing import Final

from quorate.kernel.errors import ConfigError
from quorate.postgresql.channel import Route
from quorate.postgresql.port import greetings, messages
from quorate.postgresql.port.admission import Newcomers
from quorate.postgresql.port.client_handle import ClientHandle
from quorate.postgresql.port.context import Context, now_s
from quorate.postgresql.port.forwarder import Forwarder
from quorate.postgresql.port.greetings import Greeting, Offer, Purpose
from quorate.postgresql.port.listener import Listener
from quorate.postgresql.port.messages import CancelKey, Refusal, Startup
from quorate.postgresql.port.primary import Primary
from quorate.postgresql.port.reads.cancels import CancelSearch
from quorate.postgresql.port.reads.choice import port_for
from quorate.postgresql.port.reads.standby import Standby
from quorate.postgresql.port.relay_messages import EndReaders
from quorate.postgresql.port.relays import Relays
from quorate.postgresql.port.session_record import Origin
from quorate.postgresql.session import looks_like_own_process

_RETRY_INTERVAL_S: Final = 0.05
# The readers of a crashed server have ended at most this long before its supervisor says so.
_NOTICE_S: Final = 5.0
_AFTER_CRASH: Final = "a standby recovers from a crash, which a report may have caused by using too much memory"


class ReadRoutes:
    """It outlives the routes. `on_socket` gets each connection of the read port, and passes its client to `serve`."""

    def __init__(
        self,
        context: Context,
        relays: Relays,
        newcomers: Newcomers[ClientHandle],
        on_socket: Callable[[socket.socket, str], None],
    ) -> None:
        # Why it does not listen although it should; empty if it does.
        self.problem = ""
        self._context, self._relays, self._newcomers = context, relays, newcomers
        self._listener = Listener(context.setup.read_listen, on_socket) if context.setup.read_listen else None
        self._refusal = ""
        self._route, self._routed_at = Route(), -math.inf
        self._target: Primary | Forwarder | None = None
        self._followed_epoch = 0
        self._standby: Standby | None = None
        self._was_primary_draining = False
        # To the other standbys, by the addresses of their first ports.
        self._others: dict[str, Forwarder] = {}
        # When a reader has last left the standby of this node, and when that has crashed with readers.
        self._served_at = self._crashed_at = -math.inf
        self._count_on_primary = 0
        self._cancels = CancelSearch(context)

    @property
    def session_count(self) -> int:
        """The readers on the standby of this node."""
        return 0 if self._standby is None else self._standby.sessions.count

    def client_hosts(self) -> dict[int, str]:
        """Return the machine of each of those readers, by the process id of its backend."""
        return {} if self._standby is None else self._standby.sessions.client_hosts()

    @property
    def leads_to(self) -> str:
        """Where a new reader would go, in words; empty if nowhere."""
        if self._listener is None or not self._listener.is_open or (destination := self._destination("")) is None:
            return ""
        if destination is self._standby:
            return "own standby"
        return "primary" if destination is self._target else "another standby"

    def offer(self) -> Offer:
        """Return what the standby of this node can do."""
        if self._standby is not None and self._standby.takes_readers:
            return Offer.USABLE
        if now_s() < self._crashed_at + self._context.limits.reader_crash_s:
            return Offer.CRASHED
        return Offer.ONLY_OLD_READERS if self.session_count else Offer.NONE

    # -- the servers --------

    def note_crash(self) -> None:
        """Handle the end of this node's server. The supervisor has withdrawn it from the readers before."""
        if self.session_count or now_s() < self._served_at + _NOTICE_S:
            self._crashed_at = now_s()

    def change_route(self, route: Route, target: Primary | Forwarder | None) -> None:
        """End all readers, and use another primary."""
        self._close_standby()
        for other in self._others.values():
            other.close()
        self._route, self._routed_at, self._target, self._others = route, now_s(), target, {}
        self.follow(self._followed_epoch)

    def follow(self, epoch: int) -> None:
        """Note the epoch whose primary the server of this node follows; 0 for none."""
        self._followed_epoch, target = epoch, self._target
        if self._listener is None or not isinstance(target, Forwarder) or epoch != self._route.epoch:
            self._close_standby()
        elif self._standby is None:
            self._standby = Standby(
                self._context, self._route, self._relays.read_needs, self._newcomers, target.is_ready
            )

    def _close_standby(self) -> None:
        if self._standby is not None:
            if self.session_count:
                self._served_at = now_s()
            self._standby.close()
            self._standby = None
            self._relays.broadcast(EndReaders())

    def review(self, refusal: str, outage_s: float) -> None:
        """Follow the first port, given why that refuses sessions, and after how long it ends those of an outage."""
        self._refusal = refusal
        if self._listener is None:
            return
        self._review_listener(self._listener)
        self._review_others(outage_s)
        if self.offer() is Offer.USABLE:
            self._crashed_at = -math.inf
        standby, is_primary_draining = self._standby, self._target is not None and self._target.is_draining
        if standby is not None and standby.sessions.count and now_s() > standby.heard_at + outage_s:
            standby.sessions.end_all()
            self._context.report_loss(f"the primary has not answered for its readers for {outage_s:g} s")
        if standby is not None and is_primary_draining and not self._was_primary_draining:
            self._context.start(self._drain_for_primary(standby))
        self._was_primary_draining = is_primary_draining

    def _review_listener(self, listener: Listener) -> None:
        self.problem = ""
        if self._refusal:
            listener.close()
        elif not listener.is_open:
            try:
                listener.open()
            except (OSError, ConfigError) as cause:
                self.problem = f"cannot listen for readers on {self._context.setup.read_listen}: {cause}"
                self._context.log("readers", self.problem, logging.ERROR)

    def _review_others(self, outage_s: float) -> None:
        ports = self._other_standbys()
        for port in ports:
            if port not in self._others:
                route = Route(self._route.epoch, port)
                self._others[port] = Forwarder(self._context, route, self._newcomers, is_to_standby=True)
        for port, other in list(self._others.items()):
            if other.session_count and now_s() > other.usable_at + outage_s:
                other.end_sessions()
                self._context.report_loss(f"the standby at {port} has been silent for {outage_s:g} s")
            if port not in ports and not other.session_count:
                self._others.pop(port).close()

    def _other_standbys(self) -> list[str]:
        ports = () if self._target is None else self._target.condition.standby_ports
        return [port for port in ports if port != self._context.setup.address]

    async def _drain_for_primary(self, standby: Standby) -> None:
        """The primary does not wait for this. The end of its epoch ends the readers that are left."""
        await standby.sessions.drains.drain_all(may_end_sessions=False)

    async def drain_standby(self) -> tuple[str, ...]:
        """Drain the readers on the server of this node, which is about to stop. Return the notes of that drain."""
        if self._standby is None:
            return ()
        return (await self._standby.sessions.drains.drain_all(may_end_sessions=True)).notes

    async def drain_forwarded(self) -> None:
        """Have the other standbys drain the readers that come through this port."""
        await asyncio.gather(*(other.drain() for other in self._others.values()))

    def _destination(self, host: str) -> Standby | Forwarder | Primary | None:
        """Return the server for a client's machine; None if the client must wait."""
        target = self._target
        if target is None or not target.is_ready() or target.is_draining:
            return None
        if target.condition.refuses_readers or target.condition.holds_readers:
            return None
        if ports := target.condition.chosen_ports:
            if (port := port_for(host, ports)) == self._context.setup.address:
                return self._standby if self._standby is not None and self._standby.takes_readers else None
            other = self._others.get(port)
            return other if other is not None and other.is_ready() and not other.is_draining else None
        # Otherwise all reports would begin on a new primary, a moment before its standbys can serve them.
        return target if now_s() > self._routed_at + self._context.limits.reader_lag_s else None

    # -- one reader --------

    async def serve(self, client: ClientHandle) -> None:
        """Hold a client of the read port until a server takes it. Raise Refusal if none does, or OSError."""
        context, limits = self._context, self._context.limits
        gives_up_at = now_s() + 2 * limits.hold_s
        client.is_direct = True
        is_plain_cancel = messages.is_cancel(await client.peek(messages.PACKET_BYTES_MIN))
        request = await client.read_request(limits.login_s) if is_plain_cancel else None
        while not isinstance(request, CancelKey):
            destination = self._destination(client.host)
            refusal = _AFTER_CRASH if self._target and self._target.condition.refuses_readers else self._refusal
            if refusal or now_s() > max(gives_up_at, context.expects_primary_until):
                if isinstance(request := request or await client.read_request(limits.login_s), Startup):
                    reason = refusal or "no server takes the connection"
                    raise Refusal(messages.CANNOT_CONNECT_NOW, f"cannot connect now: {reason}")
            elif destination is None:
                await asyncio.sleep(_RETRY_INTERVAL_S)
            elif not client.has_relay:
                await client.find_relay()
            elif isinstance(destination, Forwarder):
                if await destination.serve(client, request, is_reader=True):
                    return
            elif request is None:
                request = await client.read_request(limits.login_s)
            else:
                await self._serve_here(destination, client, Origin(client.host), request)
                return
        await self._cancel(client, request)

    async def serve_port(self, remote: ClientHandle, greeting: Greeting) -> None:
        """Serve another port from the standby of this node. Raise Refusal or OSError."""
        standby = self._standby
        if standby is None or greeting.epoch != self._route.epoch:
            remote.write(messages.DECLINED)
            return
        standby.sessions.other_ports.note(greeting.port, greeting.certificate)
        if greeting.purpose is Purpose.CLIENT and not standby.takes_readers:
            remote.write(greetings.DRAINING)
            return
        remote.write(messages.ACCEPTED)
        if greeting.purpose is Purpose.PROBE:
            self._newcomers.discard(remote)
            with contextlib.closing(await remote.keep()) as probe:
                await standby.sessions.other_ports.serve_probe(probe, greeting.port)
        elif greeting.purpose is Purpose.DRAIN:
            self._newcomers.discard(remote)
            for note in (await standby.sessions.drains.drain_port(greeting.port)).notes:
                self._context.log_session(f"the drain of the readers of the port at {greeting.port} {note}")
        else:
            await self.serve_forwarded(standby, remote, greeting)

    async def serve_forwarded(self, server: Standby | Primary, remote: ClientHandle, greeting: Greeting) -> None:
        """Serve a reader that a server of this node has accepted from another port. Raise Refusal or OSError."""
        request = await remote.read_request(self._context.limits.login_s)
        if isinstance(request, CancelKey):
            await self._cancel(remote, request, is_passed_on=greeting.purpose is Purpose.CANCEL)
        elif (server is self._standby or server is self._target) and not server.sessions.drains.holds_connections:
            origin = Origin(greeting.client_host, greeting.port, greeting.number)
            await self._serve_here(server, remote, origin, request)
        else:
            raise Refusal(messages.CANNOT_CONNECT_NOW, "cannot connect now: the server has just begun to stop")

    async def _serve_here(
        self, server: Standby | Primary, client: ClientHandle, origin: Origin, startup: Startup
    ) -> None:
        if isinstance(server, Standby):
            try:
                await server.sessions.serve(client, origin, _read_only(startup), is_reader=True)
            finally:
                self._served_at = now_s()
            return
        if self._count_on_primary >= (count_max := max(1, self._context.capacity.session_count // 2)):
            text = f"sorry, too many clients already: no standby is usable, and the primary takes {count_max} readers"
            raise Refusal(messages.TOO_MANY_CONNECTIONS, text)
        self._count_on_primary += 1
        try:
            await server.sessions.serve(client, origin, _read_only(startup), is_reader=True)
        finally:
            self._count_on_primary -= 1

    async def _cancel(self, client: ClientHandle, key: CancelKey, *, is_passed_on: bool = False) -> None:
        """Return when the server of the session has the signal, because its driver then sends the next statement."""
        target = self._target
        async with asyncio.timeout(self._context.limits.login_s):
            if self._standby is not None and await self._standby.cancel(key):
                return
            if isinstance(target, Primary) and target.sessions.find(key) is not None:
                await target.sessions.serve(client, Origin(client.host), key)
            elif target is not None and not is_passed_on:
                ports = dict.fromkeys(self._other_standbys(), True)
                if isinstance(target, Forwarder):
                    ports[self._route.address] = False
                await self._cancels.pass_on(key, self._route.epoch, ports)


def _read_only(startup: Startup) -> Startup:
    """Return the request that the server gets. Raise Refusal for a session that is not that of a reader."""
    if startup.is_replication:
        raise Refusal(messages.NOT_SUPPORTED, "the read port takes no connections for replication; use the first port")
    if looks_like_own_process((b"%s %s " % (startup.user, startup.database)).decode(errors="replace")):
        raise Refusal(messages.NOT_AUTHORIZED, "the read port does not take the cluster's own role")
    return messages.with_parameter(startup, b"default_transaction_read_only", b"on")
