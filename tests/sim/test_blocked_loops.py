"""A process whose event loop is blocked keeps its leases while it is healthy."""

import asyncio
import time

import pytest

import quorate
from quorate.api import lease_keeper
from quorate.kernel.errors import LeaseLost
from quorate.sim import World, simulate

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]


async def work(url, runs):
    async with quorate.connect(url) as db:
        queue = db.queue("reports")
        await queue.put("annual")

        @queue.worker(lease=1)
        async def render(job):
            runs.append(job.attempt)
            time.sleep(4)
            job.tx.put("done", 1)

        while not await db.get("done") and len(runs) < 2:
            await asyncio.sleep(0.2)


@simulate(seeds=2)
async def test_a_handler_that_blocks_for_several_leases_runs_once(world: World):
    cluster, runs = await world.quorate(nodes=1).ready(), []
    await world.result(world.host("worker").launch(work, cluster.url, runs))
    assert runs == [1]


async def block(url, events):
    async with quorate.connect(url) as db:
        try:
            async with db.lock("job", lease=2) as held:
                events.append("held")
                for _ in range(60):
                    time.sleep(0.1)
                    assert not (held.remaining and "taken" in events)
        except LeaseLost:
            events.append("lost")
        else:
            events.append("kept")


async def take(url, events):
    async with quorate.connect(url) as db, db.lock("job"):
        events.append("taken")


@pytest.mark.parametrize("fault", ["none", "pause", "partition", "stuck"])
@simulate(seeds=1)
async def test_only_a_healthy_process_keeps_its_lock(world: World, fault, monkeypatch, caplog):
    if fault == "stuck":
        monkeypatch.setattr(lease_keeper, "BLOCKED_S_MAX", 1)
    cluster, events, host = await world.quorate(nodes=1).ready(), [], world.host("holder")
    holder = host.launch_sync(lambda: asyncio.run(block(cluster.url, events)))
    while not events:
        await asyncio.sleep(0.1)
    other = world.host("other").launch(take, cluster.url, events)
    await asyncio.sleep(1.5)
    if fault == "pause":
        host.pause()
        await asyncio.sleep(3)
        host.resume()
    elif fault == "partition":
        world.partitions.isolate(host, cluster.hosts)
    await world.result(holder)
    await world.result(other)
    assert ("kept" in events) if fault == "none" else (events == ["held", "taken", "lost"])
    assert "the event loop is blocked" in caplog.text
    assert ("the event loop is stuck" in caplog.text) == (fault == "stuck")
