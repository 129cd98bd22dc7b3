"""Load tests of libraries, as their maintainers could have had them before a bug was reported.

All use one load with the same round numbers, and the defaults of `simulate`. They were written before their first
run, except for the one that ends in `_changed`.
`python cases.py NAME [LAG_NS]` prints the first errors of 200 seeds, with the release that is on the path.

Each test makes ten bursts of eight calls of 10 to 50 ms, half with a timeout of 0.1 s. Only Redis gets faults, and
psycopg's connections are stand-ins. The bug of anyio's lock needs a new caller in the turn that cancels a waiter. In
this load, a timeout would have to strike after a fifth of its delay, which would fail correct tests.
"""

import asyncio
import contextlib
import importlib
import itertools
import json
import logging
import random
import sys
import types

import msgspec

from quorate.sim import Recipe, burying, measured, patched, run_trial, simulate

SEED_COUNT = 200
FAILURE_COUNT_MAX = 3
TIMEOUT_S = 0.1


def pick(options):
    return random.choice(options)  # noqa: TID251  on a simulated host it draws from the seed


async def work():
    await asyncio.sleep(random.uniform(0.01, 0.05))


@contextlib.asynccontextmanager
async def asyncio_timeout(delay):
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(delay):
            yield


@contextlib.asynccontextmanager
async def anyio_timeout(delay):
    import anyio

    with anyio.move_on_after(delay):
        yield


async def load(operation, timeout=asyncio_timeout, *, client_count=8, call_count=1):
    """Run ten bursts of eight calls. Half of the calls have a timeout; the others must finish."""

    async def call():
        await asyncio.sleep(random.uniform(0, 0.02))
        for _ in range(call_count):
            async with timeout(pick([TIMEOUT_S, None])):
                await operation()

    for _ in range(10):
        async with asyncio.timeout(120):
            await asyncio.gather(*(call() for _ in range(client_count)))


def capacity():
    return pick([1, 2])


async def hold(lock):
    async with lock:
        await work()


@simulate
async def aiohttp_connector(world):
    import aiohttp
    from aiohttp import web

    async def handle(_):
        await work()
        return web.Response(text="ok")

    async def serve():
        runner = web.ServerRunner(web.Server(handle, access_log=None))
        await runner.setup()
        await web.TCPSite(runner, port=80).start()

    async def get():
        async with session.get("http://server/") as response:
            assert await response.text() == "ok"

    await world.result(world.host("server").launch(serve))
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=capacity())) as session:
        await load(get)


@simulate
async def aiorwlock_lock(world):
    import aiorwlock

    lock = aiorwlock.RWLock()
    await load(lambda: hold(pick([lock.reader_lock, lock.writer_lock])))


@simulate
async def anyio_limiter(world):
    import anyio

    limiter = anyio.CapacityLimiter(capacity())
    await load(lambda: hold(limiter), anyio_timeout)


@simulate
async def anyio_lock(world, **changes):
    import anyio

    lock = pick([anyio.Lock(), anyio.Semaphore(capacity())])
    await load(lambda: hold(lock), anyio_timeout, **changes)


@simulate(order="mixed")
async def anyio_lock_changed(world):
    await anyio_lock.__wrapped__(world, client_count=3, call_count=40)


@simulate
async def anyio_stream(world):
    import anyio

    sender, receiver = anyio.create_memory_object_stream()
    received = []

    async def produce():
        for number in itertools.count():
            await work()
            await sender.send(number)

    async def consume():
        received.append(await receiver.receive())

    with sender, receiver:
        producer = asyncio.create_task(produce())
        await load(consume, anyio_timeout)
        producer.cancel()
    assert sorted(received) == list(range(len(received))), "an item was lost"


class Connection:
    """What psycopg's pool needs of a connection; libpq cannot be simulated."""

    closed = False

    def __init__(self):
        from psycopg.pq import TransactionStatus

        self.pgconn = types.SimpleNamespace(transaction_status=TransactionStatus.IDLE)

    @classmethod
    async def connect(cls, *_, **__):
        await work()
        return cls()

    async def close(self):
        self.closed = True

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        pass


async def load_psycopg_pool(**options):
    from psycopg_pool import AsyncConnectionPool

    size = capacity()
    async with AsyncConnectionPool(connection_class=Connection, min_size=size, open=False, **options) as pool:
        await load(lambda: hold(pool.connection()))
        await asyncio.sleep(1)
        assert pool.get_stats()["pool_available"] == size, "a connection was lost"


@simulate
async def psycopg_pool_queue(world):
    await load_psycopg_pool()


@simulate
async def psycopg_pool_check(world):
    await load_psycopg_pool(check=lambda _: asyncio.sleep(0.001))


@simulate(faults=True, hosts=["redis"])
async def redis_pool(world):
    import redis.asyncio

    async def handle(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(1_000):
                await work()
                writer.write(b"+PONG\r\n" * data.count(b"*"))

    async def ping():
        with contextlib.suppress(redis.ConnectionError, redis.TimeoutError):
            await client.ping()

    await world.result(world.host("redis").launch(asyncio.start_server, handle, None, 6379))
    pool = redis.asyncio.BlockingConnectionPool(
        host="redis", max_connections=capacity(), timeout=None, socket_timeout=1
    )
    client = redis.asyncio.Redis(connection_pool=pool)
    await load(ping)
    await pool.disconnect()


@simulate
async def asynciolimiter_bucket(world):
    from asynciolimiter import LeakyBucketLimiter

    await load(LeakyBucketLimiter(30, capacity=capacity()).wait)


@simulate
async def async_lru_cache(world):
    from async_lru import alru_cache

    @alru_cache(maxsize=2)
    async def double(number):
        await work()
        return 2 * number

    async def use():
        number = random.randrange(5)
        if number == 0:
            double.cache_clear()
        assert await double(number) == 2 * number

    await load(use)


def failures(test, **changes):
    """Return the errors of the first seeds that fail."""
    found = {}
    with patched(), burying():
        setup = measured(test.__wrapped__, msgspec.structs.replace(test.quorate_setup, **changes))
        for seed in range(SEED_COUNT):
            error = run_trial(test.__wrapped__, setup, Recipe(seed=seed)).error
            if error is not None:
                found[seed] = f"{type(error).__name__}: {error}"
            if len(found) == FAILURE_COUNT_MAX:
                break
    return found


if __name__ == "__main__":
    logging.disable()
    if "psycopg" in sys.argv[1]:
        importlib.import_module("psycopg")  # it starts a process to find libpq, which a host may not do
    print(json.dumps(failures(globals()[sys.argv[1]], **({"lag": int(sys.argv[2])} if sys.argv[2:] else {}))))
