"""Acknowledgements that travel with the next step, and jobs that are left to other workers."""

import asyncio
import random

import pytest

from quorate.base.common.queue_messages import parts_prefix
from quorate.races.cluster import Fleet
from quorate.services.postponement import Postponed
from quorate.sim import World
from tests.searches import search

pytestmark = pytest.mark.slow


@pytest.fixture
def fleet():
    with World(1) as world:
        yield Fleet(world)


async def until_done(queue, count):
    while (await queue.counts()).done < count:
        await asyncio.sleep(0.05)


def test_a_backlog_needs_few_writes_and_no_job_waits_for_a_slow_one(fleet, monkeypatch):
    async def main(db):
        queue = db.queue("q", keep_results="1h")
        await queue.put_many(range(201))
        writes = []
        write = db.executor.write
        monkeypatch.setattr(db.executor, "write", lambda args: writes.append(args) or write(args))

        @queue.worker(concurrency=8)
        async def handle(job):
            await asyncio.sleep(5 if job.payload == 0 else job.payload % 4 / 1000)
            return job.payload

        await until_done(queue, 200)
        assert (await queue.job(1)).state == "running"
        assert len(writes) <= 0.2 * 200
        assert await queue.result(200) == 199

    fleet.run(main)


def test_a_refused_transaction_fails_no_other_job_of_its_batch(fleet):
    async def main(db):
        queue = db.queue("q", attempts=1)
        key = parts_prefix(queue.key) + b"sum"
        await queue.put_many([*[1] * 3, "text", *[1] * 20])

        @queue.worker(concurrency=8)
        async def handle(job):
            job.tx.execute("INCRBY", key, job.payload)

        await until_done(queue, 23)
        assert [one.payload async for one in queue.failed()] == ["text"]
        assert await db.get(key) == b"23"

    fleet.run(main)


def test_a_job_that_lingers_after_its_commit_keeps_its_place_but_not_the_next_job(fleet):
    async def main(db):
        queue = db.queue("q")
        started = []
        await queue.put_many(range(2))

        async def linger():
            await asyncio.sleep(5)

        @queue.worker(concurrency=1)
        async def handle(job):
            started.append((job.payload, job.attempt))
            job.tx._after_commit += (linger,)

        await until_done(queue, 1)
        await asyncio.sleep(2)
        assert (started, (await queue.job(2)).state) == ([(0, 1)], "ready")
        await until_done(queue, 2)
        assert started == [(0, 1), (1, 1)]

    fleet.run(main)


@pytest.mark.parametrize("kind", ["new", "retried", "large"])
@pytest.mark.parametrize("is_stopped", [False, True])
def test_jobs_that_are_left_to_other_workers_delay_no_later_job(fleet, kind, is_stopped):
    """After a deployment, a worker may lack the task of more jobs than it has places."""
    attempts = []

    async def main(db):
        queue = db.queue("q", attempts=2, backoff=(0.1, 0.1))
        failures = set(range(5) if kind == "retried" else ())
        for number in range(5):
            await queue.put([number, "x" * (1_100_000 if kind == "large" else 1)], key=str(number))

        @queue.worker(concurrency=2)
        async def old(job):
            if job.payload == "known":
                return
            if (number := job.payload[0]) in failures:
                failures.remove(number)
                raise ValueError(number)
            raise Postponed(key=str(number), priority=0, delay_s=10)

        await asyncio.sleep(1)
        known_id = await queue.put("known")
        await asyncio.sleep(3)
        assert await queue.id_of("0") is not None
        assert await queue.job(known_id) is None

        @queue.worker(concurrency=2)
        async def new(job):
            attempts.append(job.attempt)

        if is_stopped:
            await old.stop()
        await asyncio.sleep(35)
        assert attempts == [2 if kind == "retried" else 1] * 5

    fleet.run(main)


@pytest.mark.parametrize("concurrency", [1, 8])
def test_a_single_job_that_is_left_to_other_workers_reaches_one(fleet, concurrency):
    """The worker that has postponed it would otherwise keep the timer of the queue, and get the job each time."""

    async def main(db):
        queue = db.queue("q")

        @queue.worker(concurrency=concurrency)
        async def old(job):
            raise Postponed(key="k", priority=0, delay_s=3)

        await queue.put(1, key="k")
        await asyncio.sleep(1.5)
        has_run = asyncio.Event()

        @queue.worker(concurrency=concurrency)
        async def new(job):
            has_run.set()

        await asyncio.sleep(7)
        assert has_run.is_set()

    fleet.run(main)


@pytest.mark.parametrize("seed", search(range(1, 13), quick_count=1))
def test_under_faults_workers_share_a_backlog_and_each_transaction_is_applied_once(seed):
    workers = set()

    async def work(db):
        queue = db.queue("q", attempts=None)

        @queue.worker(concurrency=4, lease=3)
        async def handle(job):
            workers.add(db)
            await asyncio.sleep(0.5)
            if db.executor.rng.random() < 0.2:
                raise Postponed(key=str(job.payload), priority=0, delay_s=1)
            job.tx.execute("RPUSH", parts_prefix(queue.key) + b"done", job.payload)

    async def main(db):
        queue = db.queue("q")
        await asyncio.gather(*(queue.put(number, key=str(number)) for number in range(150)))
        await fleet.disturb(random.Random(seed), 3)
        while any((await queue.counts())[:4]):
            await asyncio.sleep(1)
        assert sorted(map(int, await db.execute("LRANGE", parts_prefix(queue.key) + b"done", 0, -1))) == [*range(150)]
        assert len(workers) >= 3

    with World(seed) as world:
        fleet = Fleet(world)
        fleet.start(work, 3)
        fleet.run(main)
