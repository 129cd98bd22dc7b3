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
