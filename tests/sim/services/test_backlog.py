"""Workers that run only while the scaling rule wants a process still do all their work in time."""

import asyncio

import pytest

from quorate.node.server import Timing
from quorate.races.cluster import Fleet
from quorate.services import Limit
from quorate.services.backlog import Backlog, read_backlogs, work_sources
from quorate.services.workflows import signal, sleep, workflow
from quorate.sim import World
from quorate.workers.scaling import Scaling

pytestmark = pytest.mark.slow


@pytest.fixture
def fleet():
    with World(1) as world:
        yield Fleet(world, node_count=1, timing=Timing(election_timeout_ms=3_000, heartbeat_interval_ms=1_000))


@workflow
async def order() -> None:
    await sleep(20)
    await signal("paid")


@pytest.mark.parametrize("kind", ["delay", "retry", "workflow", "schedule", "stream"])
def test_work_wakes_a_process_when_it_is_due(fleet, kind):
    """Each kind has work at least twice, with no process in between."""
    done, now = [], lambda: fleet.world.now / 1e9

    async def handle(job):
        done.append(now())
        assert kind != "retry" or job.attempt > 1

    def start(db):
        db.queue("jobs", backoff=(40, 40)).worker()(handle)
        db.stream("events", partitions=2).consumer("group")(handle)
        db.workflow_worker(order)
        if kind == "schedule":
            db.every(20, name="tick")(handle)

    async def supervise(db, counts):
        start(db)
        sources, needed_at = await work_sources(db), (now(),)
        while await asyncio.sleep(1, True):
            backlogs = await read_backlogs(db, sources)
            before, needed_at = needed_at, Scaling(0, 1, 2).next(needed_at, backlogs, ready_count=1, now_s=now())
            if len(needed_at) != len(before):
                counts.append(len(needed_at))
                start(db) if needed_at else await db.stop_workers()

    @fleet.run
    async def _(db):
        counts = []
        (host,) = fleet.start(lambda own: supervise(own, counts))
        await asyncio.sleep(6)
        if kind != "schedule":  # which compares both clocks
            host.jump_wall(-3_600 * 10**9)
        began = now()
        if kind == "workflow":
            run = await db.start(order)
            await asyncio.sleep(35)
            assert counts == [0, 1, 0, 1, 0]
            await run.signal("paid")
            await run.result(timeout=3)
            return
        if kind == "stream":
            await db.stream("events", partitions=2).append(1)
            await asyncio.sleep(20)
            await db.stream("events", partitions=2).append(2)
        elif kind != "schedule":
            for delay in (0, 20) if kind == "delay" else (0,):
                await db.queue("jobs").put(None, delay=delay)
        await asyncio.sleep(45 if kind in ("retry", "schedule") else 25)
        assert counts[:4] == [0, 1, 0, 1]
        first, second = done[:2]
        assert kind == "schedule" or first - began < 1.5
        assert second - first == pytest.approx(30 if kind == "retry" else 20, abs=11 if kind == "retry" else 1.5)


def test_jobs_that_wait_for_a_limit_need_no_more_processes(fleet):
    async def handle(_job):
        await asyncio.sleep(5)

    @fleet.run
    async def _(db):
        for queue in (db.queue("free"), db.queue("limited", limit=Limit(concurrency=3))):
            await queue.put_many(range(50))
            queue.worker(concurrency=10)(handle)
        await asyncio.sleep(1)
        assert await read_backlogs(db, await work_sources(db)) == [Backlog(50, 10), Backlog(4, 10)]


def test_jobs_that_become_due_while_all_workers_are_busy_need_more_processes(fleet):
    async def handle(_job):
        await asyncio.sleep(25)

    @fleet.run
    async def _(db):
        queue = db.queue("busy")
        await queue.put_many(range(2))
        queue.worker(concurrency=2)(handle)
        for delay in (2, 2, 2, 20):
            await queue.put(None, delay=delay)
        sources = await work_sources(db)
        for work_count in (2, 5):
            await asyncio.sleep(1.5)
            assert [one.work_count for one in await read_backlogs(db, sources)] == [work_count]
