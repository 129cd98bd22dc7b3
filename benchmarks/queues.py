"""Durable jobs per second, from the first put to the last acknowledgement. Every system has three nodes.

PostgreSQL waits for a standby and uses the same batches as Quorate. Redis syncs every write but waits for no replica.
Celery has no batches; it gets one producer process and one worker process, the others one process for both.
"""

import asyncio
import contextlib
import functools
import importlib
import statistics
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TypeAlias

import quorate
from benchmarks.distance import start_cluster
from quorate.kernel import NodeId
from quorate.lab.systems.postgres import PostgresSystem
from quorate.services import Job, Queue

Rate: TypeAlias = Callable[[], Awaitable[float]]

PAYLOAD = "x" * 100
TAKE_COUNT = 500
# Name → jobs per put, producers, puts per producer.
LOADS = {"100 per put": (100, 4, 50), "1 per put": (1, 32, 100)}
_NODES = [NodeId(node) for node in (1, 2, 3)]
_TAKE = f"""DELETE FROM jobs WHERE id = ANY(ARRAY(
    SELECT id FROM jobs ORDER BY id LIMIT {TAKE_COUNT} FOR UPDATE SKIP LOCKED)) RETURNING payload"""


async def _rate(
    put: Callable[[list[str]], Awaitable[object]], drain: Callable[[int], Awaitable[None]], load: str
) -> float:
    batch_count, producer_count, put_count = LOADS[load]

    async def produce() -> None:
        for _ in range(put_count):
            await put([PAYLOAD] * batch_count)

    job_count, started_at = batch_count * producer_count * put_count, time.monotonic()
    await asyncio.gather(drain(job_count), *(produce() for _ in range(producer_count)))
    return job_count / (time.monotonic() - started_at)


async def _drain(queue: Queue, left_count: int) -> None:
    all_seen = asyncio.Event()

    @queue.worker(concurrency=TAKE_COUNT)
    async def handle(_job: Job[str]) -> None:
        nonlocal left_count
        left_count -= 1
        if not left_count:
            all_seen.set()

    await all_seen.wait()
    await handle.stop()


async def _quorate(stack: contextlib.AsyncExitStack) -> dict[str, Rate]:
    system = await start_cluster("quorate", stack)
    address = system.door((await system.leader()).node or _NODES[0])
    queue = (await stack.enter_async_context(quorate.connect(f"quorate://{address}"))).queue("jobs")
    drain = functools.partial(_drain, queue)
    return {f"Quorate, {load}": functools.partial(_rate, queue.put_many, drain, load) for load in LOADS}


async def _postgres(stack: contextlib.AsyncExitStack) -> dict[str, Rate]:
    async def keep_session(_connection: object) -> None:
        """Save the round trip with which the pool would reset a connection."""

    system = await start_cluster("postgres", stack, PostgresSystem())
    url, asyncpg = f"postgres://postgres@{system.door(_NODES[0])}", importlib.import_module("asyncpg")
    pool = await stack.enter_async_context(asyncpg.create_pool(url, min_size=33, max_size=33, reset=keep_session))
    await pool.execute("CREATE TABLE jobs (id bigserial PRIMARY KEY, payload text)")
    put = functools.partial(pool.execute, "INSERT INTO jobs (payload) SELECT unnest($1::text[])")

    async def handle(_row: object) -> None:
        pass

    async def drain(left_count: int) -> None:
        while left_count:
            async with pool.acquire() as connection, connection.transaction():
                left_count -= len(await asyncio.gather(*map(handle, await connection.fetch(_TAKE))))

    async def rate(load: str) -> float:
        await pool.execute("TRUNCATE jobs")
        return await _rate(put, drain, load)

    return {f"PostgreSQL, {load}": functools.partial(rate, load) for load in LOADS}


async def _celery(stack: contextlib.AsyncExitStack, python: Path) -> dict[str, Rate]:
    url = f"redis://{(await start_cluster('redis', stack)).door(_NODES[0])}"
    start = functools.partial(asyncio.create_subprocess_exec, python, "-P", Path(__file__).with_name("celery_jobs.py"))
    worker = await start("worker", url, stdout=asyncio.subprocess.DEVNULL)
    stack.push_async_callback(worker.wait)
    stack.callback(worker.kill)

    async def rate() -> float:
        producer = await start("producer", url, PAYLOAD, "500", stdout=asyncio.subprocess.PIPE)
        return float((await producer.communicate())[0])

    return {"Celery, 1 per put": rate}


async def compare_queues(round_count: int, celery: Path | None) -> list[str]:
    """Measure all in alternation; return a line for each, with the median rate and the median of paired ratios."""
    async with contextlib.AsyncExitStack() as stack:
        cases = await _quorate(stack) | await _postgres(stack) | (await _celery(stack, celery) if celery else {})
        rounds = [{name: await rate() for name, rate in cases.items()} for _ in range(round_count)]
    return [
        f"{name:24} {statistics.median(rates[name] for rates in rounds):8,.0f} jobs/s   Quorate / this: "
        f"{statistics.median(rates['Quorate,' + name.partition(',')[2]] / rates[name] for rates in rounds):.2f}"
        for name in cases
    ]


async def measure_delayed(job_count: int) -> list[str]:
    """Put delayed jobs, kill all nodes and start them again; return the memory of a node and the times."""
    async with contextlib.AsyncExitStack() as stack:
        system = await start_cluster("quorate", stack)
        db = await stack.enter_async_context(quorate.connect(f"quorate://{system.door(_NODES[0])}", timeout=120))
        redis = importlib.import_module("redis").from_url(f"redis://{system.door(_NODES[0])}")
        queue, lines = db.queue("jobs"), []

        def report(what: str, started_at: float) -> None:
            length_s, info = time.monotonic() - started_at, redis.info("all")
            cpu_s, size_mib = info["used_cpu_user"] + info["used_cpu_sys"], info["used_memory_rss"] >> 20
            lines.append(f"{what}: {length_s:.1f} s; node 1 has used {cpu_s:.1f} s of CPU and has {size_mib} MiB")
            redis.close()

        started_at = time.monotonic()
        for first in range(0, job_count, 1_000):
            await queue.put_many([PAYLOAD] * min(1_000, job_count - first), delay=3_600 + first * 7 % 86_399)
        report(f"put {job_count:,} delayed jobs", started_at)
        for node in _NODES:
            await system.stop(node, "crash")
        started_at = time.monotonic()
        for node in _NODES:
            await system.start(node)
        await queue.put(PAYLOAD)
        await _drain(queue, 1)
        report("from kill -9 of all nodes to the next finished job", started_at)
        assert (await queue.counts()).delayed == job_count, "no job is lost"
    return lines
