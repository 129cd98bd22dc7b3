"""Clients with servers that send invalid data: the error says whether the operation may have been applied."""

import asyncio
import random
import struct
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from quorate.base.env import Address
from quorate.kernel import errors
from quorate.lab import free_address
from quorate.lab.systems.etcd import EtcdClient
from quorate.lab.systems.nats import NATSClient
from quorate.lab.systems.postgres_client import PostgresClient
from quorate.lab.systems.zookeeper_client import ZooKeeperClient

Play = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
Make = Callable[[Address], Any]


def zookeeper(address: Address) -> Any:
    return ZooKeeperClient(address, timeout_s=2.0, syncs=False)


def postgres(address: Address) -> Any:
    return PostgresClient(lambda: address, timeout_s=0.5)


def nats(address: Address) -> Any:
    return NATSClient(address, timeout_s=0.5, bucket="b")


def etcd(address: Address) -> Any:
    return EtcdClient(address, timeout_s=0.5)


def framed(kind: bytes, body: bytes) -> bytes:
    """Return a message of PostgreSQL."""
    return kind + struct.pack(">i", len(body) + 4) + body


# A valid greeting of each server, so that the invalid data arrives in a session.
GREETINGS: list[tuple[Make, bytes]] = [
    (zookeeper, struct.pack(">iiiq", 36, 0, 30_000, 1) + struct.pack(">i", 16) + bytes(16)),
    (postgres, framed(b"R", bytes(4)) + framed(b"S", b"server_version\x0015.0\0") + framed(b"Z", b"I")),
    (nats, b'INFO {"headers":true,"max_payload":1000}\r\nPONG\r\n'),
]


async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, greeting: bytes) -> str:
    """Start a session (in NATS the server begins); return the client's message."""
    first, _, rest = (
        greeting.rpartition(b"\r\n")[0].rpartition(b"\r\n") if greeting.startswith(b"INFO") else (b"", b"", b"")
    )
    if first:
        writer.write(first + b"\r\n")
    hello = await reader.read(4096)
    writer.write(rest + b"\r\n" if first else greeting)
    return hello.decode("latin-1")


async def against(make: Make, play: Play, use: Callable[[Any], Awaitable[None]]) -> None:
    """Run a client against a fake server."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await play(reader, writer)
        except OSError:
            pass  # the client has disconnected
        finally:
            writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        client = make(Address(*server.sockets[0].getsockname()[:2]))
        try:
            await use(client)
        finally:
            await client.close()


@pytest.mark.parametrize(("make", "greeting"), GREETINGS)
def test_a_write_with_an_invalid_answer_may_have_been_applied(make: Make, greeting: bytes) -> None:
    rng = random.Random(7)
    answers = [
        b"",
        b"\xff" * 64,
        b"\0" * 64,
        bytes(range(256)),
        *(rng.randbytes(rng.randrange(200)) for _ in range(40)),
    ]
    if make is postgres:
        # asyncpg never returns from a message with an invalid length, so only kinds and contents are wrong.
        kinds = [bytes([rng.choice(b"12CDEGINRSTZnt")]) for _ in range(120)]
        frames = [framed(kind, rng.randbytes(rng.randrange(60))) for kind in kinds]
        answers = [b"".join(frames[place : place + 3]) for place in range(0, 120, 3)]

    async def meet(answer: bytes) -> None:
        async def play(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await greet(reader, writer, greeting)
            await reader.read(4096)
            writer.write(answer)

        async def use(client: Any) -> None:
            with pytest.raises(errors.IndefiniteError):
                await client.write("k", 1)

        await against(make, play, use)

    async def meet_all() -> None:
        for answer in answers:
            await meet(answer)

    asyncio.run(meet_all())


@pytest.mark.parametrize(("make", "greeting"), GREETINGS)
def test_a_read_with_an_invalid_answer_fails_definitely(make: Make, greeting: bytes) -> None:
    async def play(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await greet(reader, writer, greeting)
        await reader.read(4096)
        writer.write(framed(b"?", b"garbage") if make is postgres else b"\x01\x02garbage\r\n" * 9)

    async def use(client: Any) -> None:
        with pytest.raises(errors.DefiniteError):
            await client.read("k")

    asyncio.run(against(make, play, use))


@pytest.mark.parametrize("make", [zookeeper, postgres, nats])
def test_after_an_invalid_greeting_nothing_was_sent(make: Make) -> None:
    async def play(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"220 mail.example ESMTP\r\n" * 20)
        await reader.read(4096)

    async def use(client: Any) -> None:
        with pytest.raises(errors.Unreachable):
            await client.write("k", 1)

    asyncio.run(against(make, play, use))


@pytest.mark.parametrize(
    "answer", [b"", b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\n", b"\xff" * 64, b"220 mail\r\n"]
)
def test_etcd_may_have_applied_a_write_whose_answer_is_broken(answer: bytes) -> None:
    """The request was sent once, whatever the server answers; a refused connection has sent nothing."""
    requests: list[bytes] = []

    async def play(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        requests.append(await reader.read(4096))
        writer.write(answer)

    async def use(client: Any) -> None:
        with pytest.raises(errors.IndefiniteError):
            await client.write("k", 1)

    asyncio.run(against(etcd, play, use))
    assert len(requests) == 1


@pytest.mark.parametrize("make", [etcd, zookeeper, postgres, nats])
def test_a_refused_connection_has_sent_nothing(make: Make) -> None:
    async def write() -> None:
        client = make(free_address())
        with pytest.raises(errors.Unreachable):
            await client.write("k", 1)
        await client.close()

    asyncio.run(write())


def test_a_commit_with_a_warning_may_be_on_the_primary_alone() -> None:
    """If the wait for a standby was cancelled, PostgreSQL sends a warning and reports success."""
    warning = framed(b"N", b"SWARNUNG\0VWARNING\0C01000\0Mcanceling wait for synchronous replication\0\0")
    prepared = framed(b"1", b"") + framed(b"t", struct.pack(">hii", 2, 25, 20)) + framed(b"n", b"")

    async def play(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await greet(reader, writer, GREETINGS[1][1])
        await reader.read(4096)
        writer.write(prepared)
        await reader.read(4096)
        writer.write(framed(b"2", b"") + warning + framed(b"C", b"INSERT 0 1\0") + framed(b"Z", b"I"))
        await reader.read(4096)

    async def use(client: Any) -> None:
        with pytest.raises(errors.IndefiniteError, match="canceling wait"):
            await client.write("k", 1)

    asyncio.run(against(postgres, play, use))


@pytest.mark.parametrize("is_cancelled", [True, False])
def test_a_late_statement_of_postgres_is_not_cancelled_on_the_server(*, is_cancelled: bool) -> None:
    """A cancel request would use another connection."""
    connections = []

    async def play(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connections.append(await greet(reader, writer, GREETINGS[1][1]))
        while await reader.read(4096):
            pass

    async def use(client: Any) -> None:
        with pytest.raises(TimeoutError if is_cancelled else errors.TimedOut):
            async with asyncio.timeout(0.1 if is_cancelled else 5):
                await client.write("k", 1)
        await asyncio.sleep(0.05)
        assert len(connections) == 1

    asyncio.run(against(postgres, play, use))


def test_a_late_answer_of_nats_is_not_taken_for_the_next_one() -> None:
    """Inboxes are unique: replies to other requests are ignored."""

    async def play(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await greet(reader, writer, GREETINGS[2][1])
        said = b""
        while b"PUB " not in said or not said.endswith(b"1\r\n"):
            said += await reader.read(4096)
        inbox = said.partition(b"PUB ")[2].split()[1]
        for to, body in ((inbox[:-1] + b"_", b'{"error":{"code":400}}'), (inbox, b'{"stream":"KV_b","seq":1}')):
            writer.write(b"MSG %s 1 %d\r\n%s\r\n" % (to, len(body), body))
        await reader.read(4096)

    async def use(client: Any) -> None:
        await client.write("k", 1)

    asyncio.run(against(nats, play, use))
