"""DNS over UDP and TCP, on the same port, or only over TLS (RFC 7858)."""

import asyncio
import contextlib
import ssl
from collections.abc import Sequence
from ipaddress import ip_address, ip_network
from typing import Final

from quorate.base.common.instances import InstanceList
from quorate.base.env import Address, Env, Tracer
from quorate.node.doors.dns.messages import respond, trace_of
from quorate.node.doors.dns.zone import NOERROR, NXDOMAIN, Zone

CONNECTION_COUNT_MAX: Final = 32
QUERY_S_MAX: Final = 5.0


class DNSServer:
    """The DNS port of one node."""

    def __init__(
        self, env: Env, catalog: InstanceList, tracer: Tracer | None = None, networks: Sequence[str] = ()
    ) -> None:
        self._networks = [ip_network(network) for network in networks]
        self.query_count = 0
        self._env, self._catalog, self._tracer = env, catalog, tracer
        self._sockets = contextlib.ExitStack()
        self._connections: dict[asyncio.StreamWriter, asyncio.Task[None]] = {}
        self._zone: Zone | None = None

    async def start(self, address: Address, tls: ssl.SSLContext | None = None) -> Address:
        """Listen; return the address in use. Raise OSError if it cannot be bound."""
        listener = await self._env.streams.listen(
            address, lambda: asyncio.StreamReaderProtocol(asyncio.StreamReader(), self._accept), tls=tls
        )
        self._sockets.callback(listener.close)
        if tls is None:
            self._endpoint = await self._env.network.listen(listener.address, self._on_datagram)
            self._sockets.callback(self._endpoint.close)
        self._zone = Zone(self._catalog, listener.address.host)
        return listener.address

    async def stop(self) -> None:
        """Stop listening, and close all connections."""
        self._sockets.close()
        for writer in self._connections:
            writer.transport.abort()
        await asyncio.gather(*self._connections.values())

    def _respond(self, query: bytes, *, is_udp: bool) -> bytes | None:
        self.query_count += 1
        span = self._tracer.serve("DNS", trace_of(query)) if self._tracer else None
        response = None if self._zone is None else respond(self._zone, query, self._env.rng.random(), is_udp=is_udp)
        if span is not None:
            span.end("" if response and response[3] & 15 in (NOERROR, NXDOMAIN) else "ERR")
        return response

    def _is_allowed(self, host: str) -> bool:
        return not self._networks or any(ip_address(host.removeprefix("::ffff:")) in one for one in self._networks)

    def _on_datagram(self, sender: Address, query: bytes) -> None:
        if self._is_allowed(sender.host) and (response := self._respond(query, is_udp=True)):
            self._endpoint.send(sender, response)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if not self._is_allowed((writer.get_extra_info("peername") or ["::"])[0]):
            writer.transport.abort()
            return
        self._connections[writer] = self._env.background.spawn(self._serve(reader, writer), name="DNS over TCP")
        # The oldest ones, so that idle clients cannot keep others out.
        for old in list(self._connections)[:-CONNECTION_COUNT_MAX]:
            old.transport.abort()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while True:
                async with asyncio.timeout(QUERY_S_MAX):
                    query = await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
                    response = self._respond(query, is_udp=False)
                    if response is None or writer.is_closing():
                        return
                    writer.write(len(response).to_bytes(2) + response)
                    await writer.drain()
                await asyncio.sleep(0)  # a client that sends many queries at once must not stall the node
        except OSError, EOFError:
            pass
        finally:
            del self._connections[writer]
            writer.transport.abort()
