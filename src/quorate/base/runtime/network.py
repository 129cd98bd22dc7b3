"""UDP and TCP sockets of the operating system."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable
from functools import partial
from typing import cast

from quorate.base.env import Address, Endpoint, Listener
from quorate.base.runtime.children import keep_from_children
from quorate.base.runtime.node_context import NodeContext
from quorate.base.runtime.resolver import Resolver

DATAGRAM_BYTES_MAX = 65_507
_FIRST_BYTE_S_MAX = 60
HANDSHAKE_COUNT_MAX = 128
"""Per port of a node."""


class _Datagrams(asyncio.DatagramProtocol):
    """Passes datagrams to a receiver and ignores network errors."""

    def __init__(self, receiver: Callable[[Address, bytes], None]) -> None:
        self._receiver = receiver

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        """Pass a datagram to the receiver."""
        self._receiver(Address(addr[0], addr[1]), data)


class RealEndpoint:
    """An open UDP socket."""

    def __init__(self, transport: asyncio.DatagramTransport) -> None:
        self._transport = transport
        host, port = transport.get_extra_info("sockname")[:2]
        self._address = Address(host, port)

    @property
    def address(self) -> Address:
        """The address in use."""
        return self._address

    def send(self, to: Address, payload: bytes) -> None:
        """Send without waiting; a datagram that cannot be sent is lost."""
        assert len(payload) <= DATAGRAM_BYTES_MAX, "a datagram has at most 65,507 bytes"
        if not self._transport.is_closing():
            with contextlib.suppress(OSError):
                self._transport.sendto(payload, tuple(to))

    def close(self) -> None:
        """Close the socket."""
        self._transport.close()


class RealNetwork:
    """Datagrams over UDP."""

    async def listen(self, address: Address, receiver: Callable[[Address, bytes], None]) -> Endpoint:
        """Open a socket; raise an OSError with the address if it cannot be bound."""
        loop = asyncio.get_running_loop()
        # Not bound by the loop, because uvloop leaves its transport open if the address is in use.
        try:
            found = await loop.getaddrinfo(address.host, address.port, type=socket.SOCK_DGRAM)
            family, kind, protocol, _name, place = found[0]
            bound = socket.socket(family, kind, protocol)
            try:
                bound.settimeout(0)
                bound.bind(place)
            except OSError:
                bound.close()
                raise
        except OSError as cause:
            raise _with_address(cause, address) from cause
        transport, _ = await loop.create_datagram_endpoint(lambda: _Datagrams(receiver), sock=bound)
        return RealEndpoint(transport)


class RealListener:
    """An open listening socket."""

    def __init__(self, server: asyncio.Server) -> None:
        self._server = server
        host, port = server.sockets[0].getsockname()[:2]
        self._address = Address(host, port)

    @property
    def address(self) -> Address:
        """The address in use."""
        return self._address

    def close(self) -> None:
        """Stop accepting connections."""
        self._server.close()


class _Detacher(asyncio.Protocol):
    """Takes the socket of a new connection from the event loop, before anything is read."""

    def __init__(self, receiver: Callable[[socket.socket], None]) -> None:
        self._receiver = receiver

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        with contextlib.suppress(OSError):
            self._receiver(transport.get_extra_info("socket").dup())
        cast("asyncio.Transport", transport).abort()


class _Handshakes:
    """The unfinished TLS handshakes of one port.

    A port counts a connection only after its handshake, so without a limit anyone could use up the files of the node.
    """

    def __init__(self, factory: Callable[[], asyncio.Protocol], tls: NodeContext) -> None:
        self._factory, self._tls = factory, tls
        # Oldest first.
        self._tasks: dict[socket.socket, asyncio.Task[None]] = {}

    async def _accept(self, raw: socket.socket) -> None:
        loop, readable = asyncio.get_running_loop(), asyncio.Event()
        with contextlib.ExitStack() as refused:
            refused.callback(raw.close)
            loop.add_reader(raw.fileno(), readable.set)
            try:
                await asyncio.wait_for(readable.wait(), _FIRST_BYTE_S_MAX)
            finally:
                loop.remove_reader(raw.fileno())
            if raw.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT) == b"*":  # a Redis client, which can show the cause
                raw.recv(1 << 16)
                raw.send(b"-UNREACHABLE this port requires TLS\r\n")
                return
            refused.pop_all()
        transport, _ = await loop.connect_accepted_socket(self._factory, raw, ssl=self._tls)
        if self._tls.on_connection is not None:
            self._tls.on_connection(transport)

    def begin(self, raw: socket.socket) -> None:
        """Begin a handshake, and end the oldest if there are too many."""

        async def run() -> None:
            with contextlib.suppress(OSError):
                await self._accept(raw)
            del self._tasks[raw]

        self._tasks[raw] = asyncio.create_task(run(), name="TLS handshake")
        for old in list(self._tasks)[:-HANDSHAKE_COUNT_MAX]:
            with contextlib.suppress(OSError):
                old.shutdown(socket.SHUT_RDWR)


class RealStreams:
    """Connections over TCP, optionally with TLS."""

    def __init__(self) -> None:
        self._resolver = Resolver()

    async def look_up(self, host: str) -> None:
        """Wait until an address of the host is known; raise the error of the lookup."""
        await self._resolver.addresses(host)

    async def connect(
        self, address: Address, factory: Callable[[], asyncio.Protocol], *, tls: ssl.SSLContext | None = None
    ) -> asyncio.Transport:
        """Open a connection with TCP_NODELAY; raise an OSError with the address if it fails."""
        try:
            transport = await self._connect_to_any(address, factory, tls)
        except ssl.SSLError:
            raise
        except OSError as cause:
            raise _with_address(cause, address) from cause
        _no_delay(transport)
        if isinstance(tls, NodeContext) and tls.on_connection is not None:
            tls.on_connection(transport)
        return transport

    async def _connect_to_any(
        self, address: Address, factory: Callable[[], asyncio.Protocol], tls: ssl.SSLContext | None
    ) -> asyncio.Transport:
        """Try the numeric addresses of the host in order; raise the error of the last."""
        loop, failure = asyncio.get_running_loop(), OSError("the name has no address")
        for numeric_host in await self._resolver.addresses(address.host):
            try:
                if tls is None:
                    return (await loop.create_connection(factory, numeric_host, address.port))[0]
                connected = await _connected_socket(Address(numeric_host, address.port))
            except OSError as cause:
                self._resolver.demote(address.host, numeric_host)
                failure = cause
            except asyncio.CancelledError:
                self._resolver.demote(address.host, numeric_host)
                raise
            else:
                return (await loop.create_connection(factory, sock=connected, ssl=tls, server_hostname=address.host))[0]
        raise failure

    async def listen(
        self, address: Address, factory: Callable[[], asyncio.Protocol], *, tls: ssl.SSLContext | None = None
    ) -> Listener:
        """Accept connections; raise an OSError with the address if it cannot be bound."""
        if isinstance(tls, NodeContext):
            factory, tls = partial(_Detacher, _Handshakes(factory, tls).begin), None
        try:
            server = await asyncio.get_running_loop().create_server(
                factory, address.host, address.port, ssl=tls, backlog=1024, reuse_address=True
            )
        except OSError as cause:
            raise _with_address(cause, address) from cause
        for listening in server.sockets:
            keep_from_children(listening.fileno())
        return RealListener(server)


async def _connected_socket(address: Address) -> socket.socket:
    """Connect a socket. If uvloop did that itself, it would call the factory of the protocol first."""
    raw = socket.socket(socket.AF_INET6 if ":" in address.host else socket.AF_INET)
    try:
        raw.settimeout(0)
        await asyncio.get_running_loop().sock_connect(raw, tuple(address))
    except BaseException:
        raw.close()
        raise
    return raw


def _no_delay(transport: asyncio.BaseTransport) -> None:
    raw = transport.get_extra_info("socket")
    if raw is not None and raw.family in (socket.AF_INET, socket.AF_INET6):
        keep_from_children(raw.fileno())
        with contextlib.suppress(OSError):  # macOS refuses options once the peer has reset the connection
            raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def _with_address(cause: OSError, address: Address) -> OSError:
    named = type(cause)(cause.errno, f"{address}: {cause.strerror or cause}")
    return named if cause.errno is not None else OSError(f"{address}: {cause}")
