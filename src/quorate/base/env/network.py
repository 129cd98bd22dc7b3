"""Network access: datagrams and, separately, reliable streams."""

import asyncio
import ssl
from collections.abc import Callable
from typing import NamedTuple, Protocol

from quorate.kernel.errors import ConfigError


class Address(NamedTuple):
    """Host and port of a socket."""

    host: str
    # 0 asks for any free port.
    port: int

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"


def parse_address(text: str, key: str) -> Address:
    """Return host and port. Raise ConfigError with the key if the text is malformed."""
    host, colon, port = text.rpartition(":")
    if not colon or not host or not port.isdigit() or int(port) > 65_535:
        raise ConfigError(f"{key}: {text!r} is not host:port")
    return Address(host.strip("[]"), int(port))


class Network(Protocol):
    """Best-effort datagrams.

    Guarantees: a datagram arrives whole or not at all; it may be lost, repeated, delayed and reordered; failures are
        not reported. A payload has at most 65,507 bytes (asserted).
    """

    async def listen(self, address: Address, receiver: Callable[[Address, bytes], None]) -> "Endpoint":
        """Receive datagrams sent to an address; raise OSError if the address cannot be bound."""


class Endpoint(Protocol):
    """One open datagram socket."""

    @property
    def address(self) -> Address:
        """The bound address, with the actual port."""

    def send(self, to: Address, payload: bytes) -> None:
        """Send without waiting; never raises for network failures."""

    def close(self) -> None:
        """Stop receiving."""


class Listener(Protocol):
    """An open listening socket."""

    @property
    def address(self) -> Address:
        """The bound address, with the actual port."""

    def close(self) -> None:
        """Stop accepting connections; existing connections stay open."""


class Streams(Protocol):
    """Reliable ordered byte streams (TCP, TLS if a context is given), as plain asyncio protocols.

    Guarantees: bytes arrive in order, once, until the connection breaks. After that, the fate of bytes in flight is
        unknown. Both implementations call the protocols exactly as asyncio documents, flow control included.
        With TLS, `connect` calls the factory between the TCP connection and the handshake.

    If the lookup of a name can be slow, an implementation also has `async look_up(host)`. It returns once `connect` can
    begin without waiting for a name server, and raises the error of the lookup.
    """

    async def connect(
        self, address: Address, factory: Callable[[], asyncio.Protocol], *, tls: ssl.SSLContext | None = None
    ) -> asyncio.Transport:
        """Open a connection; raise OSError if it is refused, times out or the address is unreachable."""

    async def listen(
        self, address: Address, factory: Callable[[], asyncio.Protocol], *, tls: ssl.SSLContext | None = None
    ) -> Listener:
        """Accept connections; raise OSError, with the address in its message, if the address cannot be bound."""
