"""Ready-made servers for tests. Faults hit their hosts like any other.

Kafka has no fake, because tests would depend on what it gets wrong.
"""

import asyncio
import contextlib
import pkgutil
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Generic, Self, TypeVar

import msgspec

from quorate.kernel.errors import UsageError
from quorate.sim.failures import Unsimulated
from quorate.sim.fake_tls import TLS_HANDSHAKE, decrypted
from quorate.sim.host import Host
from quorate.sim.interfaces import Surroundings
from quorate.sim.running import outside, refusal

T = TypeVar("T")

# A plug-in, loaded by name: the simulator does not depend on the store, and can be installed without it.
CLUSTER: Final = "quorate.races.cluster:SimCluster"
NODE_COUNT_MAX: Final = 9


class Cluster:
    """The production server of Quorate on some hosts, each with a Redis port."""

    def __init__(self, world: Surroundings, scheme: str, names: list[str]) -> None:
        try:
            with outside():
                kind = pkgutil.resolve_name(CLUSTER)
        except ImportError as cause:
            raise UsageError(f"world.{scheme}() needs the store: install quorate-db instead of quorate-sim") from cause
        self._nodes = kind(world, node_count=len(names), host_names=names)
        self._nodes.start()
        self.hosts: list[Host] = self._nodes.hosts
        self.url = f"{scheme}://" + ",".join(f"{name.removesuffix(':6379')}:6379" for name in names)

    async def ready(self) -> Self:
        """Wait until a node leads."""
        while self._nodes.leader() is None:  # noqa: ASYNC110  in virtual time
            await asyncio.sleep(0.01)
        return self


class Request(msgspec.Struct, frozen=True):
    """A request that the HTTP fake has received. The names of headers are in lower case."""

    method: str
    path: str
    headers: dict[str, str]
    body: bytes


class Mail(msgspec.Struct, frozen=True):
    """A message that the SMTP fake has accepted."""

    recipients: list[str]
    data: bytes


Respond = Callable[[Request], tuple[int, bytes]]


class Fake(Generic[T]):
    """The service of another party. It records each request before it answers, and the record survives crashes."""

    def __init__(
        self, host: Host, port: int, talk: Callable[..., Awaitable[None]], *, more_ports: Sequence[int] = ()
    ) -> None:
        self.host = host
        self.received: list[T] = []

        async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.IncompleteReadError):
                await talk(reader, writer, self.received)

        async def serve() -> None:
            for other in more_ports:
                await asyncio.start_server(handle, port=other)
            await (await asyncio.start_server(handle, port=port)).serve_forever()

        host.launch(serve)


async def talk_http(
    respond: Respond, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, received: list[Request]
) -> None:
    """Answer the HTTP/1.1 requests of one connection, with TLS if the client begins a handshake."""
    begun = await reader.readexactly(1)
    if begun != TLS_HANDSHAKE:
        await _answer_requests(respond, reader, writer.write, received, begun)
        return
    async with decrypted(reader, writer, begun) as (plain, write):
        await _answer_requests(respond, plain, write, received, b"")


async def _answer_requests(
    respond: Respond,
    reader: asyncio.StreamReader,
    write: Callable[[bytes], None],
    received: list[Request],
    begun: bytes,
) -> None:
    headers: dict[str, str] = {}
    while headers.get("connection") != "close":
        head, begun = begun + await reader.readuntil(b"\r\n\r\n"), b""
        first, *lines = head[:-4].decode("latin-1").split("\r\n")
        headers = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
        if "transfer-encoding" in headers or "expect" in headers:
            raise refusal(Unsimulated("world.http() supports neither chunked requests nor Expect: run a real server"))
        method, path, _ = first.split()
        received.append(Request(method, path, headers, await reader.readexactly(int(headers.get("content-length", 0)))))
        status, body = respond(received[-1])
        write(b"HTTP/1.1 %d \r\nContent-Length: %d\r\n\r\n%b" % (status, len(body), body * (method != "HEAD")))


async def talk_smtp(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, received: list[Mail]) -> None:
    """Accept the messages of one connection. Source: RFC 5321, without extensions."""
    recipients: list[str] = []
    writer.write(b"220 ready\r\n")
    while (verb := (line := await reader.readuntil(b"\r\n"))[:4].upper()) != b"QUIT":
        if verb in {b"MAIL", b"RSET"}:
            recipients = []
        elif verb == b"RCPT":
            recipients.append(line.partition(b"<")[2].partition(b">")[0].decode())
        elif verb == b"DATA":
            writer.write(b"354 continue\r\n")
            lines = []
            while (line := await reader.readuntil(b"\r\n")) != b".\r\n":
                lines.append(line.removeprefix(b"."))
            received.append(Mail(recipients, b"".join(lines)))
        elif verb not in {b"HELO", b"EHLO", b"NOOP"}:
            writer.write(b"502 not implemented\r\n")
            continue
        writer.write(b"250 OK\r\n")
    writer.write(b"221 closing\r\n")
