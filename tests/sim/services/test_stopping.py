"""Deployments and dying workers do not fail healthy work."""

import asyncio
import contextlib
import random
from collections import Counter

import pytest

from quorate.kernel import seconds
from quorate.races.cluster import Fleet
from quorate.services.workflows import Failed, current_step, parallel, step, workflow
from quorate.sim import LinkPolicy, World
from tests.searches import search

pytestmark = pytest.mark.slow
LOG = []


@pytest.fixture
def fleet():
    LOG.clear()
    with World(1) as world:
        yield Fleet(world)


async def take_back(name: str, takes_s: float) -> None:
    LOG.append(f"undo {name}")


async def work(name: str, takes_s: float) -> None:
    LOG.append(name)
    await asyncio.sleep(takes_s)
    current_step().tx.execute("HINCRBY", "done", name, 1)


work_once = step(attempts=1, undo=take_back)(work)
work_twice = step(attempts=2, undo=take_back)(work)


@workflow
async def payroll() -> None:
    async def team(name: str) -> None:
        for number in range(3):
            await work_once(f"{name}{number}", 1 + (name == "b"))

    await parallel(team, ["a", "b"])


async def until(is_met):
    while not is_met():
        await asyncio.sleep(0.05)


@pytest.mark.parametrize("how", ["stop", "close"])
def test_a_worker_that_stops_ends_its_steps_and_starts_no_others(fleet, how):
    old = {}

    async def serve(db):
        old.update(stop=db.workflow_worker(payroll).stop, close=db.close)
        await until(lambda: len(LOG) == 2)
        await old[how]()

    async def main(db):
        run = await db.start(payroll)
        fleet.start(serve)
        await until(lambda: len(LOG) == 2)
        await asyncio.sleep(4)
        assert (LOG, await db.execute("HVALS", "done")) == (["a0", "b0"], [b"1", b"1"])
        assert (await db.queue("workflow.payroll").counts()).workers == 0
        db.workflow_worker(payroll)
        await run
        return await db.execute("HVALS", "done")

    assert fleet.run(main, timeout_s=30) == [b"1"] * 6
    assert sorted(LOG) == ["a0", "a1", "a2", "b0", "b1", "b2"]


@pytest.mark.parametrize("long_step", [work_twice, work_once])
def test_the_end_of_the_grace_time_uses_no_attempt(fleet, long_step):
    @workflow
    async def report() -> None:
        await long_step("long", 60)

    async def main(db):
        run = await db.start(report)
        for _ in range(4):
            worker = db.workflow_worker(report)
            await asyncio.sleep(5)
            await worker.stop(grace=1)
        db.workflow_worker(report)
        await run

    fleet.run(main, timeout_s=200)
    assert LOG == ["long"] * 5


def stop_amid_steps(fleet, function, count, latency_s):
    """Interrupt parallel steps that have one attempt each; return their results and how long the stop took."""
    once = step(attempts=1)(function)

    @workflow
    async def fan_out() -> list[int]:
        return await parallel(once, range(count), concurrency=count)

    async def main(db):
        run, worker, now = await db.start(fan_out), db.workflow_worker(fan_out), asyncio.get_running_loop().time
        await until(lambda: len(LOG) == count)
        links, began = fleet.world.links, now()
        usual, links.policy = links.policy, LinkPolicy(latency=seconds(latency_s))
        await worker.stop(grace=0)
        links.policy, took_s = usual, now() - began
        db.workflow_worker(fan_out)
        return await run, took_s

    return fleet.run(main, timeout_s=200)


def test_a_stop_hands_on_hundreds_of_steps_with_their_progress_at_once(fleet):
    async def convert(number: int) -> int:
        if (done := current_step().progress(int)) is None:
            current_step().heartbeat(-number)
            LOG.append(number)
            await asyncio.sleep(60)
        return done

    results, took_s = stop_amid_steps(fleet, convert, 300, 0.01)
    assert results == [-number for number in range(300)]
    assert took_s < 1


@pytest.mark.parametrize("has_conflicts", [False, True])
def test_a_stop_goes_on_while_a_slow_cluster_records_steps(fleet, has_conflicts):
    async def count(number: int) -> int:
        tx, is_first = current_step().tx, number not in LOG
        if has_conflicts:
            await tx.get("count")
        LOG.append(number)
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(60 * is_first)
        tx.execute("INCR", "count")
        return number

    results, took_s = stop_amid_steps(fleet, count, 20, 0.05)
    assert results == list(range(20))
    assert took_s > 3
    assert fleet.run(lambda db: db.get("count")) == b"20"


def test_a_step_that_ignores_its_cancellation_does_not_hold_up_a_stop(fleet):
    @step
    async def stubborn() -> None:
        LOG.append("began")
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(60)
        for number in range(600):
            with contextlib.suppress(Exception):
                current_step().heartbeat(number)
            await asyncio.sleep(0.1)

    @workflow
    async def report() -> None:
        await stubborn()

    async def main(db):
        await db.start(report)
        worker = db.workflow_worker(report)
        await until(lambda: LOG)
        began = asyncio.get_running_loop().time()
        await worker.stop(grace=0)
        return asyncio.get_running_loop().time() - began

    assert 2 <= fleet.run(main) < 3


def test_jobs_that_arrive_while_a_worker_stops_are_not_started(fleet):
    async def main(db):
        queue, is_stopping = db.queue("q"), False
        await queue.put_many(range(200))

        @queue.worker(concurrency=5)
        async def handle(job):
            LOG.append(is_stopping)
            await asyncio.sleep(job.payload % 7 / 1000)

        await asyncio.sleep(0.05)
        await until(lambda: LOG)
        is_stopping = True
        await handle.stop()
        return await queue.counts()

    counts = fleet.run(main)
    assert (counts.done, counts.ready, any(LOG)) == (len(LOG), 200 - len(LOG), False)


@pytest.mark.parametrize(("healthy_count", "deadly_count"), [(2, 5), (3, 3), (5, 2)])
def test_a_step_that_kills_its_worker_fails_only_its_own_run(fleet, healthy_count, deadly_count):
    @step(attempts=deadly_count, delays=[1])
    async def explode() -> None:
        await asyncio.sleep(0.5)
        LOG.append("death")
        await asyncio.sleep(60)

    healthy = step(attempts=healthy_count, delays=[1])(work)

    @workflow
    async def upload(is_deadly: bool) -> None:
        await (explode() if is_deadly else healthy("convert", 2))

    async def serve(db):
        db.workflow_worker(upload, lease=2)

    async def kill(host):
        for count in range(100):
            await until(lambda count=count: LOG.count("death") > count)
            host.crash()
            host.restart()

    async def main(db):
        runs = [await db.start(upload, number == 0) for number in range(8)]
        killer = asyncio.create_task(kill(*fleet.start(serve)))
        results = await asyncio.gather(*(run.result() for run in runs), return_exceptions=True)
        killer.cancel()
        return results

    deadly, *others = fleet.run(main, timeout_s=200)
    assert (type(deadly), others, LOG.count("death")) == (Failed, [None] * 7, deadly_count)


@step(attempts=20, delays=[0.5], undo=take_back)
async def reserve(name: str, takes_s: float) -> None:
    tx = current_step().tx
    taken = int(await tx.get("taken") or 0)
    await asyncio.sleep(takes_s)
    tx.put("taken", taken + 1)
    tx.execute("HINCRBY", "done", name, 1)


@workflow
async def order(number: int) -> None:
    await reserve(f"{number}", 0.05)
    await parallel(lambda part: reserve(f"{number}{part}", 0.1), "ab")


@pytest.mark.parametrize("seed", search(range(1, 60), quick_count=1))
def test_no_healthy_run_fails_while_workers_are_deployed_and_killed_under_contention(seed):
    rng = random.Random(seed)

    async def deploy(db):
        while True:
            worker = db.workflow_worker(order, lease=2, concurrency=4)
            await asyncio.sleep(1.5 * rng.random())
            await worker.stop(grace=rng.choice((0, 0.05, 5)))

    async def main(db):
        runs = [await db.start(order, number) for number in range(20)]
        fleet.start(deploy, 3)
        await fleet.disturb(rng, 3, length_s=4)
        await asyncio.gather(*(run.result() for run in runs))
        return await db.get("taken"), Counter(await db.execute("HVALS", "done"))

    LOG.clear()
    with World(seed) as world:
        fleet = Fleet(world)
        assert fleet.run(main, timeout_s=600) == (b"60", {b"1": 60})
    assert LOG == []
