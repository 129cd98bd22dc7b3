"""UDP sockets, pipes, `sendfile` and failing lookups. A program that needs one host also runs on the real system."""

import asyncio
import contextlib
import errno
import fcntl
import inspect
import os
import select
import socket
import tempfile
import threading

import pytest

from quorate.kernel import seconds
from quorate.sim import LinkPolicy, Mix, ProgramFailed, Recipe, Setup, World, run_trial
from quorate.sim.thread_loop import ThreadLoop

pytestmark = pytest.mark.usefixtures("patched_once")

CONTENT = bytes(range(251)) * 4_000


def udp(port=None):
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    sock.settimeout(5)
    if port is not None:
        sock.bind(("127.0.0.1", port))
    return sock


def error_of(call, *args):
    with pytest.raises(OSError) as raised:
        call(*args)
    return raised.value.errno


async def blocking_udp(_):
    with udp(0) as server, udp() as client, udp() as stranger, udp() as second:
        address = server.getsockname()
        errors = [error_of(client.send, b"x"), error_of(second.bind, address), error_of(server.listen)]
        client.connect(address)
        errors.append(error_of(client.send, bytes(70_000)))
        client.sendall(b"truncated")
        peeked, (data, sender) = server.recv(2, socket.MSG_PEEK), server.recvfrom(5)
        stranger.sendto(b"ignored", sender)
        server.sendto(b"", sender)
        reply = select.select([client], [], [], 5)[0] == [client], client.recv(9)
        server.close()
        client.send(b"x")
        errors += [error_of(client.recv, 9), error_of(server.sendto, b"x", sender)]
        second.bind(address)
        second.setblocking(False)
        return peeked, data, sender == client.getsockname(), reply, errors, error_of(second.recv, 9)


async def udp_through_the_loop(loop):
    class Echo(asyncio.DatagramProtocol):
        def connection_made(self, transport):
            self.datagram_received = transport.sendto

    with udp(0) as server, udp() as client:
        address, buffer = server.getsockname(), bytearray(4)
        client.setblocking(False)
        await loop.sock_sendto(client, b"early", address)
        select.select([server], [], [], 5)
        transport, _ = await loop.create_datagram_endpoint(Echo, sock=server)
        early, sender = await loop.sock_recvfrom(client, 9)
        await loop.sock_connect(client, address)
        await loop.sock_sendall(client, b"second")
        count, _ = await loop.sock_recvfrom_into(client, buffer)
        client.send(b"third")
        third = await loop.sock_recv(client, 9)
        transport.close()
        await asyncio.sleep(0)
        return early, sender == address, count, buffer, third


async def blocking_pipe(_):
    def write():
        with open(writer, "wb") as file:
            file.write(CONTENT)

    reader, writer = os.pipe()
    thread = threading.Thread(target=write)
    thread.start()
    with os.fdopen(reader, "rb") as file:
        is_whole = file.read() == CONTENT
    thread.join()
    return is_whole


async def non_blocking_pipe(loop):
    reader, writer = os.pipe()
    os.set_blocking(reader, False)
    fcntl.fcntl(writer, fcntl.F_SETFL, fcntl.fcntl(writer, fcntl.F_GETFL) | os.O_NONBLOCK)
    seen = [os.get_blocking(writer), error_of(os.read, reader, 1), error_of(os.write, reader, b"x")]
    woken = asyncio.Event()
    loop.add_reader(reader, woken.set)
    seen += [0 < os.write(writer, CONTENT) < len(CONTENT), error_of(os.write, writer, b"x")]
    await woken.wait()
    seen += [loop.remove_reader(reader), os.read(reader, 3)]
    os.close(reader)
    seen.append(error_of(os.write, writer, b"x"))
    os.close(writer)
    return seen


async def pipe_transports(loop):
    stream, (reader, writer) = asyncio.StreamReader(), os.pipe()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(stream), os.fdopen(reader, "rb", 0))
    transport, _ = await loop.connect_write_pipe(asyncio.Protocol, os.fdopen(writer, "wb", 0))
    transport.write(CONTENT)
    transport.close()
    return await stream.read() == CONTENT


async def sent_files(loop):
    received = asyncio.Queue()

    async def receive(reader, writer):
        with contextlib.closing(writer):
            received.put_nowait(await reader.read())

    server = await asyncio.start_server(receive, "127.0.0.1", 0)
    address = server.sockets[0].getsockname()
    with tempfile.TemporaryFile() as file:
        file.write(CONTENT)
        file.flush()
        _, writer = await asyncio.open_connection(*address)
        writer.write(b"head")
        seen = [await loop.sendfile(writer.transport, file, 7), file.tell()]
        writer.close()
        seen.append(await received.get() == b"head" + CONTENT[7:])
        with socket.create_connection(address) as sock:
            seen += [sock.sendfile(file, 1, 2), file.tell()]
            sock.setblocking(False)
            seen += [await loop.sock_sendfile(sock, file, 3, 500_000), file.tell()]
        seen.append(await received.get() == CONTENT[1:500_003])
    server.close()
    await server.wait_closed()
    return seen


def on_host(program):
    async def main():
        return await program(asyncio.get_running_loop())

    with World(patch=True, lag=seconds(1)) as world:
        return world.run(world.result(world.host("a").launch(main)), timeout=seconds(60))


@pytest.mark.real
@pytest.mark.parametrize(
    "program", [blocking_udp, udp_through_the_loop, blocking_pipe, non_blocking_pipe, pipe_transports, sent_files]
)
def test_a_program_has_the_results_of_the_real_system(program):
    async def main():
        return await asyncio.wait_for(program(asyncio.get_running_loop()), 60)

    real = asyncio.run(main())
    assert real
    assert on_host(program) == real


def test_datagrams_between_hosts_can_be_lost_and_a_full_socket_drops_them():
    def count_received(link, size):
        async def main():
            with udp(53) as server, contextlib.suppress(TimeoutError):
                world.host("client").launch_sync(lambda: [udp().sendto(bytes(size), ("lab", 53)) for _ in range(50)])
                await asyncio.sleep(1)
                while True:
                    received.append(server.recv(size))

        received = []
        with World(patch=True, link=link) as world:
            world.run(main())
        return len(received)

    assert count_received(None, 1) == 50
    assert 10 < count_received(LinkPolicy(lose=0.5), 1) < 40
    assert count_received(None, 50_000) == 5


def test_sendfile_waits_for_a_slow_reader_and_fails_when_it_crashes():
    async def main():
        server, writers = world.host("server"), []
        await world.result(server.launch(asyncio.start_server, lambda _, writer: writers.append(writer), None, 7))
        _, writer = await asyncio.open_connection("server", 7)
        world.at(seconds(5), server.crash)
        with tempfile.SpooledTemporaryFile(mode="w+b") as file:
            file.write(CONTENT)
            with pytest.raises(ConnectionError):
                await asyncio.get_running_loop().sendfile(writer.transport, file)
            assert 0 < file.tell() < len(CONTENT)
        assert world.now > seconds(5)

    with World(patch=True) as world:
        world.run(main(), timeout=seconds(60))


@pytest.mark.parametrize(
    ("attempt", "reason"),
    [
        (lambda: socket.socket(socket.AF_INET, socket.SOCK_RAW), "only SOCK_STREAM and SOCK_DGRAM"),
        (lambda: udp().sendto(b"x", ("239.1.2.3", 5)), "multicast are not simulated"),
        (lambda: udp().recvmsg(1), "this socket call is not simulated"),
        (lambda: os.dup(os.pipe()[0]), "a simulated pipe can only"),
    ],
)
def test_the_rest_is_refused(attempt, reason):
    async def program(_):
        with contextlib.suppress(Exception):
            attempt()

    with pytest.raises(ProgramFailed, match=reason):
        on_host(program)


def test_a_real_pipe_is_refused():
    reader, writer = os.pipe()
    with open(reader, "rb") as real, open(writer, "wb"), pytest.raises(ProgramFailed, match="on the same host"):
        on_host(lambda loop: loop.connect_read_pipe(asyncio.Protocol, real))


def test_the_loop_has_every_method_of_asyncio():
    methods = inspect.getmembers(asyncio.AbstractEventLoop, inspect.isfunction)
    assert [name for name, method in methods if name[0] != "_" and getattr(ThreadLoop, name) is method] == []


def test_lookups_fail_in_some_partitions_and_work_again_after_them():
    errors = {}

    async def program(world):
        server, loop = world.host("server"), asyncio.get_running_loop()
        server.launch(asyncio.sleep, 100)
        for _ in range(20):
            await asyncio.sleep(0.5)
            await loop.getaddrinfo(server.ip, 80)
            await loop.getaddrinfo("localhost", 80)
            try:
                await loop.getaddrinfo("server", 80)
            except socket.gaierror as error:
                assert world.links.cut
                assert error_of(socket.gethostbyname, "server") == error.errno
                errors[world.choices.seed] = error.errno
        await asyncio.sleep(10)
        assert socket.gethostbyname("server") == server.ip

    assert [run_trial(program, Setup(faults=Mix()), Recipe(seed=seed)).error for seed in range(10)] == [None] * 10
    assert set(errors.values()) == {socket.EAI_AGAIN}
    assert len(errors) < 10


def test_a_partition_that_a_test_makes_affects_lookups_only_on_request():
    async def main():
        world.partitions.cut(world.host("server"), world.lab.host)
        address = socket.gethostbyname("server")
        world.partitions.cut_names()
        assert error_of(socket.create_connection, ("server", 80)) == socket.EAI_AGAIN
        world.partitions.heal()
        assert error_of(socket.create_connection, ("server", 80)) == errno.ECONNREFUSED
        world.partitions.cut(world.host("server"), world.lab.host)
        assert socket.gethostbyname("server") == address

    with World(patch=True) as world:
        world.run(main())
