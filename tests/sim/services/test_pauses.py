"""Queues and schedules that an operator has paused."""

import asyncio

import pytest

from quorate.kernel.errors import Refused
from quorate.races.cluster import Fleet
from quorate.sim import World

pytestmark = pytest.mark.slow


@pytest.fixture
def fleet():
    with World(1) as world:
        yield Fleet(world)


def test_a_paused_queue_finishes_its_running_job_and_starts_no_other_on_any_worker(fleet):
    ended = []

    async def handle(job):
        await asyncio.sleep(2)
        ended.append(job.payload)

    async def main(db):
        queue = db.queue("mail")
        queue.worker(concurrency=1)(handle)
        await queue.put_many(range(3))
        await asyncio.sleep(1)
        assert [await queue.pause(), await queue.pause(), await queue.is_paused()] == [True, False, True]
        await queue.put(3, delay=1)
        queue.worker()(handle)
        await asyncio.sleep(60)
        assert (ended, (await queue.counts()).ready) == ([0], 3)
        assert [await queue.resume(), await queue.resume(), await queue.is_paused()] == [True, False, False]
        await asyncio.sleep(3)
        assert sorted(ended) == [0, 1, 2, 3]

    fleet.run(main)


def test_a_paused_schedule_stays_so_after_a_deployment_and_skips_the_ticks_that_it_has_missed(fleet):
    ticks = []

    async def tick(job):
        ticks.append(job.payload.timestamp())

    async def main(db):
        with pytest.raises(Refused, match="no schedule 'report'"):
            await db.pause_schedule("report")
        worker = db.every(10, name="report")(tick)
        while not ticks:
            await asyncio.sleep(1)
        assert await db.pause_schedule("report")
        await worker.stop()
        db.every(10, name="report")(tick)
        await asyncio.sleep(43)
        assert [await db.resume_schedule("report"), await db.resume_schedule("report")] == [True, False]
        await asyncio.sleep(10)
        assert [one - ticks[0] for one in ticks] == [0, 50]

    fleet.run(main)
