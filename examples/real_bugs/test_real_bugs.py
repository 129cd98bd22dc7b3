"""Ten bugs from public issue trackers, each re-created in a few lines of our own code.

`pytest examples/real_bugs` passes. With `WITH_BUG=1` every test finds its bug, shrinks the run and draws it.
"""

import asyncio
import contextlib
import os
import random
import socket
import struct
import threading
import time
from pathlib import Path

from quorate.kernel import seconds
from quorate.sim import World, simulate

WITH_BUG = os.environ.get("WITH_BUG") == "1"


async def echo(idle_s: float | None = None) -> None:
    """Send everything back, and close idle connections."""

    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await asyncio.wait_for(reader.read(100), idle_s):
                writer.write(data)

    await asyncio.start_server(talk, port=7)


class Client:
    """Sends lines over one connection, which it opens when needed."""

    streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def ask(self, line: bytes) -> bytes:
        """Send a line and return the next one that arrives."""
        if self.streams is None or self.streams[0].at_eof():
            self.disconnect()
            self.streams = await asyncio.open_connection("server", 7)
        self.streams[1].write(line)
        return await self.streams[0].readline()

    def disconnect(self) -> None:
        """Close the connection."""
        if self.streams is not None:
            self.streams[1].close()
            self.streams = None


@simulate
async def test_a_cancelled_request_does_not_shift_replies(world: World) -> None:
    """https://github.com/redis/redis-py/issues/2624: the next command reads the reply to the cancelled one."""
    world.host("server").launch(echo)
    client = Client()
    try:
        await asyncio.wait_for(client.ask(b"ann\n"), random.uniform(0, 0.002))
    except TimeoutError:
        if not WITH_BUG:
            client.disconnect()
    assert await client.ask(b"bob\n") == b"bob\n"
    client.disconnect()


@simulate
async def test_a_request_survives_the_end_of_keep_alive(world: World) -> None:
    """https://github.com/psf/requests/issues/3458: the server closes while the next request is on its way."""
    world.host("server").launch(echo, 5)
    client = Client()
    for _ in range(5):
        reply = b""
        for _ in range(1 if WITH_BUG else 2):  # The caller must retry; the library cannot know that this is safe.
            with contextlib.suppress(ConnectionError):
                if reply := await client.ask(b"status\n"):
                    break
            client.disconnect()
        assert reply == b"status\n"
        await asyncio.sleep(random.uniform(4.99, 5.01))
    client.disconnect()


@simulate
async def test_a_header_may_arrive_in_pieces(world: World) -> None:
    """https://github.com/PyMySQL/PyMySQL/issues/16: `recv(4)` returns fewer than four bytes."""
    world.host("server").launch(echo)
    with socket.create_connection(("server", 7)) as sock, sock.makefile("rb") as file:
        for length in range(5):
            sock.sendall(struct.pack("<I", length))
            assert (sock.recv(4) if WITH_BUG else file.read(4)) == struct.pack("<I", length)


@simulate(faults=True, hosts=["sensor"])
async def test_a_reader_notices_a_dead_peer(world: World) -> None:
    """https://github.com/echoDaveD/ehs_sentinel_hacs_integration/issues/51: a power cut sends no FIN."""
    seen_at = 0

    async def report(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while not writer.is_closing():
            writer.write(b"21.5\n")
            await asyncio.sleep(2)

    async def follow() -> None:
        nonlocal seen_at
        while True:
            with contextlib.suppress(OSError):
                reader, writer = await asyncio.open_connection("sensor", 7)
                with contextlib.closing(writer):
                    while await asyncio.wait_for(reader.readline(), None if WITH_BUG else 5):
                        seen_at = world.now
            await asyncio.sleep(1)

    world.host("sensor").launch(asyncio.start_server, report, None, 7)
    world.host("home").launch(follow)
    await asyncio.sleep(60)
    assert seen_at > seconds(50)


@simulate
async def test_a_cancelled_acquire_does_not_leak(world: World) -> None:
    """https://github.com/MagicStack/asyncpg/issues/547: the inner task has finished when the outer one is cancelled."""
    pool: asyncio.Queue[str] = asyncio.Queue()

    async def acquire() -> str:
        inner = asyncio.create_task(pool.get())
        try:
            return await inner
        except asyncio.CancelledError:
            if not WITH_BUG and not inner.cancelled():
                pool.put_nowait(inner.result())
            raise

    async def use() -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(1):
                pool.put_nowait(await acquire())

    task = asyncio.create_task(use())
    await asyncio.sleep(0.8)
    pool.put_nowait("connection")
    await task
    assert pool.qsize() == 1


@simulate
async def test_a_heartbeat_does_not_deadlock(world: World) -> None:
    """https://github.com/dpkp/kafka-python/issues/1985: two threads take two locks in opposite orders."""
    client, coordinator = threading.RLock(), threading.RLock()

    def poll(*, has_failed: bool) -> None:
        with client:
            if has_failed:
                with coordinator:
                    pass  # The error callback marks the coordinator as dead.

    def heartbeat() -> None:
        with contextlib.nullcontext() if WITH_BUG else client, coordinator:
            poll(has_failed=False)

    await asyncio.gather(asyncio.to_thread(heartbeat), asyncio.to_thread(poll, has_failed=True))


@simulate
async def test_a_pool_in_use_is_not_closed(world: World) -> None:
    """https://github.com/urllib3/urllib3/issues/1252: another thread evicts a pool between lookup and use."""
    lock = threading.Lock()
    pools: dict[str, list[str]] = {}

    def request(host: str) -> None:
        with lock:
            pool = pools.setdefault(host, ["connection"])
            if len(pools) > 1:
                evicted = pools.pop(next(iter(pools)))
                if WITH_BUG:  # The fix closes a pool when its last user drops it.
                    evicted.clear()
        assert pool, "the pool is closed"

    await asyncio.gather(*(asyncio.to_thread(request, host) for host in "abc"))


@simulate
async def test_a_timeout_ignores_the_wall_clock(world: World) -> None:
    """https://github.com/paramiko/paramiko/issues/2045: setting the clock ends a wait early."""
    clock, answered = time.time if WITH_BUG else time.monotonic, threading.Event()

    def wait() -> None:
        deadline = clock() + 30
        while not answered.wait(1):
            assert clock() < deadline, "timed out"

    task = world.host("client").launch_sync(wait)
    await asyncio.sleep(1)
    world.host("client").jump_wall(seconds(random.uniform(-60, 60)))
    await asyncio.sleep(2)
    answered.set()
    await world.result(task)


def save_versions(saved: list[str], *, syncs_file: bool = True, syncs_directory: bool = True) -> None:
    """Check that the last saved version has survived, and continue to replace the file."""
    state = Path("/disk/state")
    if saved:
        assert state.exists()
        assert state.read_text() >= saved[-1]
    while True:
        version = f"version {len(saved):03}"
        with open("/disk/state.new", "wb", buffering=0) as file:
            file.write(version.encode())
            if syncs_file:
                os.fsync(file)
        os.replace("/disk/state.new", state)
        if syncs_directory:
            directory = os.open("/disk", os.O_RDONLY)
            os.fsync(directory)
            os.close(directory)
        saved.append(version)
        time.sleep(3)


@simulate(faults=True)
async def test_a_replaced_file_is_complete(world: World) -> None:
    """https://github.com/saltstack/salt/issues/69583: the new file is renamed without a sync."""
    world.host("minion").launch_sync(save_versions, [], syncs_file=not WITH_BUG)
    await asyncio.sleep(15)


@simulate(faults=True)
async def test_a_replaced_file_stays_replaced(world: World) -> None:
    """https://github.com/npm/write-file-atomic/issues/64: the directory is not synced, so the old file returns."""
    world.host("device").launch_sync(save_versions, [], syncs_directory=not WITH_BUG)
    await asyncio.sleep(15)
