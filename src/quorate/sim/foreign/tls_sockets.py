"""`ssl` on a host: TLS on blocking sockets, and trust in the HTTP fakes."""

import ssl
from collections.abc import Callable
from typing import Any, Final

from quorate.sim.failures import Unsimulated
from quorate.sim.fake_tls import READ_BYTES_MAX, anonymous_context
from quorate.sim.foreign.hosted import Replacements, on_host
from quorate.sim.interfaces import HostProcess
from quorate.sim.program_sockets import ProgramSocket, own_socket
from quorate.sim.running import refusal

UNCONNECTED: Final = (
    "TLS on blocking sockets is simulated only for connected ones: call wrap_socket after connect or accept"
)


class TLSSocket(ProgramSocket):
    """What `wrap_socket` returns. It takes over the connection of a plain socket, as `ssl.SSLSocket` does."""

    def __init__(self, plain: ProgramSocket, context: ssl.SSLContext, **options: Any) -> None:
        super().__init__()
        self.context = context
        self.settimeout(plain.gettimeout())
        self.connected(plain.hand_over())
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._session = context.wrap_bio(self._incoming, self._outgoing, **options)

    def __getattr__(self, name: str) -> Any:
        """Return what describes the session, such as `getpeercert` and `version`."""
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self._session, name)

    def _drive(self, call: Callable[..., Any], *args: Any) -> Any:
        """Repeat a call of the session until it has received all that it needs."""
        while True:
            try:
                result = call(*args)
            except ssl.SSLWantReadError:
                self._flush()
                if self.gettimeout() == 0 and not self.is_readable():
                    raise
                if not self._incoming.write(super().recv(READ_BYTES_MAX)):
                    self._incoming.write_eof()
            else:
                self._flush()
                return result

    def _flush(self) -> None:
        rest = self._outgoing.read()
        while rest:
            rest = rest[super().send(rest) :]

    def do_handshake(self) -> None:
        """Perform the handshake."""
        self._drive(self._session.do_handshake)

    def pending(self) -> int:
        """Return a number above 0 if data has arrived that `select` cannot see."""
        return self._session.pending() + self._incoming.pending

    def recv(self, byte_count: int = 1024, flags: int = 0, /) -> bytes:
        """Return decrypted data; empty at the end."""
        if flags:
            raise ValueError("non-zero flags not allowed in calls to recv() on a TLS socket")
        try:
            data: bytes = self._drive(self._session.read, byte_count)
        except ssl.SSLEOFError, ssl.SSLZeroReturnError:
            return b""
        return data

    def send(self, data: Any, flags: int = 0, /) -> int:
        """Encrypt and send data; return the number of bytes."""
        return int(self._drive(self._session.write, data))

    read, write = recv, send

    def unwrap(self) -> Any:
        """Refuse to continue without TLS."""
        raise refusal(Unsimulated("unwrap is not simulated on blocking sockets: close the socket"))


def _wrap_socket(
    _: HostProcess,
    context: ssl.SSLContext,
    sock: Any,
    server_side: bool = False,  # noqa: FBT001, FBT002  the signature of `ssl`
    do_handshake_on_connect: bool = True,  # noqa: FBT001, FBT002
    suppress_ragged_eofs: bool = True,  # noqa: FBT001, FBT002
    server_hostname: str | None = None,
    session: ssl.SSLSession | None = None,
) -> TLSSocket:
    plain = own_socket(sock)
    if plain._stream is None:
        raise refusal(Unsimulated(UNCONNECTED))
    wrapped = TLSSocket(plain, context, server_side=server_side, server_hostname=server_hostname, session=session)
    try:
        if do_handshake_on_connect:
            wrapped.do_handshake()
    except OSError:
        wrapped.close()
        raise
    return wrapped


def _wrap_bio_of(real: Any) -> Callable[..., Any]:
    def wrap_bio(
        incarnation: HostProcess,
        context: ssl.SSLContext,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,  # noqa: FBT001, FBT002  the signature of `ssl`
        server_hostname: str | bytes | None = None,
        session: ssl.SSLSession | None = None,
    ) -> Any:
        host, world = incarnation.host, incarnation.host.world
        if server_hostname and not server_side:
            target = world.find(server_hostname, host)
            # The port is not known here, so `localhost` means the fakes on it, if there are any.
            candidates = list(world.forwarded.values()) if target is host else [target]
            if any(candidate in world.trusted for candidate in candidates):
                context = anonymous_context(server_side=False)
        return real(context, incoming, outgoing, server_side, server_hostname, session)

    return on_host(wrap_bio)(real)


def replacements() -> Replacements:
    """Yield the methods of `ssl.SSLContext`."""
    yield ssl.SSLContext, "wrap_socket", on_host(_wrap_socket)
    yield ssl.SSLContext, "wrap_bio", _wrap_bio_of
