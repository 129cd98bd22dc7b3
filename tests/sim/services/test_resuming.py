"""A stop uses no attempt even if the cluster does not hear of it, and its steps resume together."""

import asyncio
import random

import pytest

from quorate.kernel.errors import TimedOut
from quorate.races.cluster import Fleet
from quorate.services.workflows import Failed, parallel, step, workflow
from quorate.sim import World
from tests.searches import search
from tests.sim.services.test_few_requests import count_requests
from tests.sim.services.test_stopping import until

pytestmark = pytest.mark.slow
LOG = []


@pytest.fixture
def fleet():
    LOG.clear()
    with World(1) as world:
        yield Fleet(world)


@step(attempts=1)
async def convert(number: int) -> None:
    LOG.append(number)
    await asyncio.sleep(50)


@workflow
async def fan_out(count: int) -> None:
    await parallel(convert, range(count), concurrency=count)


@pytest.mark.parametrize(("outage", "length_s"), [("cluster", 10), ("cluster", 40), ("network", 10)])
def test_a_stop_during_an_outage_uses_no_attempt(fleet, outage, length_s):
    attempts, stops = [], []

    async def serve(db):
        db.workflow_worker(fan_out)

        @db.queue("q").worker()
        async def handle(job):
            attempts.append(job.attempt)
            await asyncio.sleep(50)

        await until(lambda: stops)
        await db.stop_workers(stops.pop())

    async def main(db):
        run = await db.start(fan_out, 3)
        await db.queue("q").put(None)
        [host] = fleet.start(serve)
        await until(lambda: attempts and len(LOG) == 3)
        stops.append(0)
        if outage == "network":
            await fleet.strike("partition", host, length_s=length_s)
        else:
            for node in fleet.cluster.hosts:
                node.crash()
            await asyncio.sleep(length_s)
            host.crash()
            for node in fleet.cluster.hosts:
                node.restart()
        fleet.start(serve)
        await run

    fleet.run(main, timeout_s=200)
    assert (sorted(LOG), attempts) == ([0, 0, 1, 1, 2, 2], [1, 1])


def test_a_step_that_takes_the_leader_with_it_each_time_still_fails(fleet):
    async def serve(db):
        db.workflow_worker(fan_out, lease=2)

    async def main(db):
        run, [host] = await db.start(fan_out, 1), fleet.start(serve)
        for count in range(4):
            await until(lambda count=count: len(LOG) > count)
            await fleet.strike("crash both", host)
        with pytest.raises(Failed, match="Interrupted"):
            await run

    fleet.run(main, timeout_s=100)


def test_a_thousand_interrupted_steps_resume_in_a_few_commits(fleet):
    async def main(db):
        await db.start(fan_out, 1_000)
        worker = db.workflow_worker(fan_out)
        await until(lambda: len(LOG) == 1_000)
        counts = count_requests(db)
        await worker.stop(grace=0)
        db.workflow_worker(fan_out)
        await until(lambda: len(LOG) == 2_000)
        return counts.copy()

    counts = fleet.run(main, timeout_s=40)
    assert sorted(LOG) == sorted([*range(1_000)] * 2)
    assert counts["EXEC"] + counts["EXTEND"] <= 6
    assert counts["QSTEP"] <= 8


@pytest.mark.parametrize("seed", search(range(1, 30), quick_count=1))
def test_the_last_change_of_each_key_is_seen_under_faults(seed):
    rng = random.Random(seed)

    async def serve(db):
        @db.queue("index", attempts=None).worker(lease=2)
        async def copy(job):
            value = await db.get(job.payload)  # not through `tx`, so no conflict repeats it
            await asyncio.sleep(rng.random())
            job.tx.put(f"copy:{job.payload}", value)

    async def main(db):
        faults, queue = asyncio.create_task(fleet.disturb(rng, 2, length_s=3)), db.queue("index")
        while not faults.done():
            async with db.transaction() as tx:
                tx.execute("INCR", key := rng.choice("abc"))
                queue.put_in(tx, key, key=key, again=True)
            await asyncio.sleep(0.1)
        await asyncio.sleep(10)
        assert await db.get_many(["copy:a", "copy:b", "copy:c"]) == await db.get_many([*"abc"])

    with World(seed) as world:
        (fleet := Fleet(world)).start(serve, 3)
        fleet.run(main, timeout_s=100)


@pytest.mark.parametrize("fate", ["applied", "cancelled", "deleted"])
def test_after_a_commit_without_an_answer_its_followers_run_only_if_it_was_applied(fleet, fate):
    async def follow():
        LOG.append(fate)

    async def main(db):
        queue, write = db.queue("q"), db.executor.write

        async def lose(args):
            db.executor.write = write
            if fate == "applied":
                await write(args)
            else:
                await (queue.cancel(1, running=True) if fate == "cancelled" else queue.delete())
            raise TimedOut("no answer")

        @queue.worker()
        async def handle(job):
            await asyncio.sleep(1)
            job.tx._after_commit, db.executor.write = (follow,), lose

        await queue.put(None)
        await asyncio.sleep(4)

    fleet.run(main)
    assert ["applied"] * (fate == "applied") == LOG
