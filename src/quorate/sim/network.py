"""The methods of asyncio's interface that reach other hosts: names, connections, servers and datagrams."""

import asyncio
import errno
import ssl as tls
from collections.abc import Callable, Sequence
from typing import Any, Final

from quorate.sim.datagram_sockets import DatagramSocket
from quorate.sim.datagrams import SimDatagramTransport
from quorate.sim.failures import Unsimulated
from quorate.sim.futures import settle
from quorate.sim.interfaces import HostLoop
from quorate.sim.listeners import SimServer, connect
from quorate.sim.names import address_info, addresses_of, is_address, port_of, resolve
from quorate.sim.program_sockets import own_socket
from quorate.sim.running import refusal
from quorate.sim.tls import make_shell
from quorate.sim.transports import SimTransport

Factory = Callable[[], asyncio.BaseProtocol]

# The longest lookup of a name; a share of them is not answered from a cache.
LOOKUP_NS: Final = 500_000
SLOW_LOOKUP_NS: Final = 20_000_000
SLOW_LOOKUP_SHARE: Final = 0.1


class Network:
    """The network of one process."""

    def __init__(self, loop: HostLoop) -> None:
        self._loop = loop
        self._host = loop.incarnation.host

    async def getaddrinfo(self, host: Any, port: Any, **hints: int) -> list[Any]:
        """Return the address of a host of this world."""
        await self._wait_for_resolver()
        return address_info(self._host, host, port, **hints)

    async def getnameinfo(self, sockaddr: Any, flags: int = 0) -> tuple[str, str]:
        """Return the name of an address."""
        del flags
        await self._wait_for_resolver()
        return (resolve(self._host, sockaddr[0]).name, str(sockaddr[1]))

    async def _wait_for_resolver(self) -> None:
        """Take the time of a lookup, which a real loop leaves to a thread. A later lookup can end first."""
        world = self._host.world
        if world.scheduler.turns is not None:
            dice = world.choices.stream("names", self._host.name)
            longest = SLOW_LOOKUP_NS if dice.chance(SLOW_LOOKUP_SHARE) else LOOKUP_NS
            done = self._loop.create_future()
            when = self._host.departs_at() + 1 + dice.below(min(longest, world.scheduler.turns.lag))
            world.scheduler.at(when, self._host.kernel_gate, self._loop.enter, settle, done)
            await done

    async def create_connection(
        self,
        protocol_factory: Factory,
        host: Any = None,
        port: Any = None,
        *,
        ssl: tls.SSLContext | bool | None = None,
        server_hostname: str | None = None,
        ssl_handshake_timeout: float | None = None,
        ssl_shutdown_timeout: float | None = None,
        sock: Any = None,
        **_: Any,
    ) -> tuple[Any, Any]:
        """Connect to a host of this world."""
        if server_hostname is not None and not ssl:
            raise ValueError("server_hostname is only meaningful with ssl")
        if sock is None:
            if not is_address(host):
                await self._wait_for_resolver()
            connected = await connect(self._loop, host, port_of(port))
        else:
            connected = own_socket(sock).hand_over()
        protocol = protocol_factory()
        waiter = self._loop.create_future()
        if ssl:
            shell = make_shell(
                self._loop,
                protocol,
                tls.create_default_context() if ssl is True else ssl,
                waiter,
                server_side=False,
                server_hostname=server_hostname if server_hostname is not None else host,
                ssl_handshake_timeout=ssl_handshake_timeout,
                ssl_shutdown_timeout=ssl_shutdown_timeout,
            )
            SimTransport(self._loop, connected, shell).begin()
            transport: Any = shell._app_transport
        else:
            transport = SimTransport(self._loop, connected, protocol)
            transport.begin(waiter)
        await _begun(waiter, transport)
        return transport, protocol

    async def connect_accepted_socket(
        self, protocol_factory: Factory, sock: Any, *, ssl: Any = None, **_: Any
    ) -> tuple[Any, Any]:
        """Use a connection that `sock_accept` returned."""
        if ssl:
            raise refusal(Unsimulated("TLS is not supported on accepted sockets: use create_server, or start_tls"))
        return await self.create_connection(protocol_factory, sock=sock)

    async def create_server(
        self,
        protocol_factory: Factory,
        host: Any = None,
        port: Any = None,
        *,
        ssl: tls.SSLContext | None = None,
        ssl_handshake_timeout: float | None = None,
        ssl_shutdown_timeout: float | None = None,
        start_serving: bool = True,
        sock: Any = None,
        **_: Any,
    ) -> SimServer:
        """Listen on this host."""
        arrived: Sequence[Any] = ()
        if sock is not None:
            host, port, arrived = own_socket(sock).hand_over_bound()
        handshake = {"ssl_handshake_timeout": ssl_handshake_timeout, "ssl_shutdown_timeout": ssl_shutdown_timeout}
        server = SimServer(self._loop, addresses_of(self._host, host, port), protocol_factory, ssl, handshake)
        for stream in arrived:
            server.accept(stream)
        if start_serving:
            server.start()
        return server

    async def start_tls(
        self,
        transport: Any,
        protocol: asyncio.BaseProtocol,
        sslcontext: tls.SSLContext,
        *,
        server_side: bool = False,
        **options: Any,
    ) -> Any:
        """Switch an existing connection to TLS."""
        loop, waiter = self._loop, self._loop.create_future()
        shell = make_shell(
            loop, protocol, sslcontext, waiter, server_side=server_side, call_connection_made=False, **options
        )
        transport.pause_reading()
        transport.set_protocol(shell)
        begun = [loop.call_soon(shell.connection_made, transport), loop.call_soon(transport.resume_reading)]
        await _begun(waiter, transport, begun)
        return shell._app_transport

    async def create_datagram_endpoint(
        self, protocol_factory: Factory, local_addr: Any = None, remote_addr: Any = None, *, sock: Any = None, **_: Any
    ) -> tuple[SimDatagramTransport, Any]:
        """Open a UDP endpoint on this host."""
        arrived: Sequence[tuple[bytes, tuple[str, int]]] = ()
        if isinstance(sock, DatagramSocket):
            local_addr, remote_addr, arrived = sock.hand_over_port()
        elif sock is not None:
            raise ValueError(f"a UDP socket of this host was expected, got {sock!r}")
        remote = None if remote_addr is None else (resolve(self._host, remote_addr[0]).ip, int(remote_addr[1]))
        name, port = (None, 0) if local_addr is None else local_addr[:2]
        local = addresses_of(self._host, name, port)[0]
        if port and port in self._host.datagrams:
            raise OSError(errno.EADDRINUSE, f"address {local} is in use")
        protocol = protocol_factory()
        transport = SimDatagramTransport(self._loop, local, protocol, remote)
        self._loop.call_soon(protocol.connection_made, transport)
        for payload, sender in arrived:
            self._loop.call_soon(transport._received, sender, payload)
        waiter = self._loop.create_future()
        self._loop.call_soon(settle, waiter)
        await waiter
        return transport, protocol


async def _begun(waiter: "asyncio.Future[None]", transport: Any, begun: Sequence[asyncio.Handle] = ()) -> None:
    """Wait until a connection can be used; close it if that fails."""
    try:
        await waiter
    except BaseException:
        transport.close()
        for handle in begun:
            handle.cancel()
        raise
