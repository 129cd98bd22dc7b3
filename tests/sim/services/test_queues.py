"""Queues and schedules on a simulated cluster."""

import asyncio
import contextlib
import random
from collections.abc import Callable, Iterator
from datetime import datetime
from itertools import pairwise
from typing import Any

import pytest

from quorate.check import Operation
from quorate.check.workloads import check_total_queue
from quorate.kernel import SECOND, Duration, NodeId
from quorate.kernel.errors import OperationError, QueueFull, TimedOut, TooLarge, UsageError
from quorate.node.doors.http.metrics import render_metrics
from quorate.races.cluster import Fleet
from quorate.services import Client, Drop, Job
from quorate.services.queues.schedules import Plan
from quorate.sim import World
from tests.searches import search

pytestmark = pytest.mark.slow

SEEDS = search(range(1, 13), quick_count=1)


@pytest.fixture
def fleet() -> Iterator[Fleet]:
    with World(1) as world:
        yield Fleet(world)


def gaps(ticks: list[datetime]) -> list[float]:
    return [later.timestamp() - earlier.timestamp() for earlier, later in pairwise(ticks)]


@pytest.mark.parametrize("seed", SEEDS)
def test_under_faults_jobs_and_ticks_take_effect_once_and_in_order(seed: int) -> None:
    history: list[Operation] = []
    deliveries: list[int] = []

    async def work(db: Client) -> None:
        @db.queue("q", attempts=50, backoff=(0.1, 1)).worker(concurrency=3, lease=3)
        async def handle(job: Job[int]) -> None:
            deliveries.append(job.payload)
            job.tx.execute("RPUSH", "{q}done", job.payload)
            await asyncio.sleep(db.executor.rng.random())
            if job.payload % 7 == job.attempt:
                raise ValueError

        @db.every("2s", name="s", lease=3)
        async def tick(job: Job[datetime]) -> None:
            job.tx.execute("RPUSH", "{schedule.s}ticks", int(job.payload.timestamp()))
            await asyncio.sleep(1)

    async def main(db: Client) -> None:
        queue, faults = db.queue("q"), asyncio.create_task(fleet.disturb(random.Random(seed), 8))
        while not faults.done():
            number = len(history)
            history.append(Operation(process=0, f="enqueue", value=number, outcome="info"))
            with contextlib.suppress(OperationError):
                await queue.put(number, turn=str(number % 5), delay=number % 5 / 2)
                history[-1] = Operation(process=0, f="enqueue", value=number)
            await asyncio.sleep(0.25)
        await asyncio.sleep(20)
        done = [int(number) for number in await db.execute("LRANGE", "{q}done", 0, -1)]
        history.extend(Operation(process=1, f="dequeue", result=number) for number in done)
        assert check_total_queue(history, exactly_once=True).verdict == "valid"
        assert sorted(done, key=lambda one: one % 5) == sorted(done, key=lambda one: (one % 5, one))
        assert await queue.counts() == (0, 0, 0, 0, 0, len(done), 3)
        assert len(deliveries) > len(done) > 50
        ticks = [int(tick) for tick in await db.execute("LRANGE", "{schedule.s}ticks", 0, -1)]
        assert ticks == sorted(set(ticks))
        assert db.executor.env.clock.wall_ns() / 1e9 - ticks[-1] < 5

    with World(seed) as world:
        fleet = Fleet(world, group_count=1 + seed % 2)
        fleet.start(work, 3)
        fleet.run(main)


def test_lost_requests_lost_replies_and_conflicts_cost_no_attempt(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main(db: Client) -> None:
        queue, write = db.queue("q", attempts=1), db.executor.write
        await queue.put_many(range(40))

        async def lossy(args: list[bytes]) -> Any:
            luck = db.executor.rng.random() if args[0] in (b"QUORATE.QSTEP", b"QUORATE.EXEC") else 1
            reply = await write(args) if luck > 0.2 else None
            if luck < 0.4:
                raise TimedOut
            return reply

        monkeypatch.setattr(db.executor, "write", lossy)

        @queue.worker(concurrency=4)
        async def handle(job: Job[int]) -> None:
            if job.payload % 2:
                job.tx.put("count", int(await job.tx.get("count") or 0) + 1)

        await asyncio.sleep(28)
        assert (await db.get("count"), (await queue.counts()).done) == (b"20", 40)

    fleet.run(main)


def test_failed_jobs_can_be_listed_retried_and_discarded(fleet: Fleet) -> None:
    async def main(db: Client) -> None:
        queue = db.queue('a"b', attempts=2, capacity=3)
        await queue.put_many([0, 1, {"from": "a newer version"}])
        with pytest.raises(QueueFull):
            await queue.put(3)

        @queue.worker()
        async def handle(job: Job[int]) -> None:
            job.tx.put("effect", 1)
            raise asyncio.CancelledError if job.payload else Drop("x" * 5_000)

        await asyncio.sleep(2)
        failed = sorted([(job.id, job.attempts, job.error.split(":")[0]) async for job in queue.failed()])
        assert failed == [(1, 1, "Drop"), (2, 2, "CancelledError"), (3, 2, "BadPayload")]
        assert [await queue.discard(3), await queue.retry(3), await queue.retry(2)] == [True, False, True]
        await asyncio.sleep(0.2)
        assert (await queue.counts(), await db.get("effect")) == ((0, 1, 0, 0, 1, 0, 1), None)
        await db.put("quorate:queues:{broken}", "?")
        server = fleet.cluster.live()[fleet.cluster.leader() or NodeId(1)]
        assert rb'quorate_queue_jobs{queue="a\"b",state="failed"} 1' in render_metrics(server.overview(has_names=True))

    fleet.run(main)


def test_metrics_count_all_queues_and_name_the_longest(fleet: Fleet, monkeypatch) -> None:
    async def main(db: Client) -> None:
        await asyncio.gather(*(db.queue(name).put(1) for name in [*map(str, range(250)), "z", "z"]))
        server = fleet.cluster.live()[NodeId(1)]
        server.overview(has_names=False)
        await asyncio.sleep(4)
        assert server.overview(has_names=False).queues["*"]["ready"] == 252
        assert {name: row["ready"] for name, row in server.overview(has_names=True).queues.items()} == {
            "z": 2,
            "*": 250,
        }
        await db.delete("quorate:queues:{z}")
        await asyncio.sleep(5)
        assert server.overview(has_names=False).queues["*"]["ready"] == 250

    monkeypatch.setattr("quorate.node.server.monitor._NAMED_COUNT_MAX", 1)
    fleet.run(main)


def test_a_job_can_put_its_successor_into_a_full_queue(fleet: Fleet) -> None:
    async def main(db: Client) -> None:
        queue = db.queue("q", capacity=1)
        await queue.put(3)

        @queue.worker()
        async def handle(job: Job[int]) -> None:
            if job.payload:
                queue.put_in(job.tx, job.payload - 1)

        await asyncio.sleep(1)
        assert (await queue.counts()).done == 4
        await queue.delete()
        assert await db.queue_names() == []

    fleet.run(main)


def test_stop_finishes_short_jobs_and_returns_long_ones_without_blame(fleet: Fleet) -> None:
    started = []

    async def handle(job: Job[int]) -> None:
        started.append((job.payload, job.attempt))
        await asyncio.sleep(job.payload)

    async def main(db: Client) -> None:
        await db.queue("q").put_many([3, 100, 2])
        for ready_count in (2, 1):
            worker = db.queue("q").worker(concurrency=2, lease=1)(handle)
            await asyncio.sleep(1)
            await worker.stop(grace=3)
            assert await db.queue("q").counts() == (ready_count, 0, 0, 0, 0, 3 - ready_count, 0)

    fleet.run(main)
    assert started == [(3, 1), (100, 1), (100, 1), (2, 1)]


@pytest.mark.parametrize("length_s", [0, 2])
def test_a_stop_while_many_jobs_are_started_returns_the_rest_without_blame(fleet: Fleet, length_s: int) -> None:
    started = []

    async def main(db: Client) -> None:
        async def handle(job: Job[int]) -> None:
            started.append((job.payload, job.attempt))
            if len(started) == 1:
                stops.append(asyncio.create_task(worker.stop()))
            await asyncio.sleep(length_s)

        queue, stops = db.queue("q"), []
        await queue.put_many(range(300))
        worker = queue.worker(concurrency=300)(handle)
        await asyncio.sleep(5)
        await stops[0]
        assert 0 < (await queue.counts()).done == len(started) < 300
        queue.worker(concurrency=300)(handle)
        await asyncio.sleep(5)

    fleet.run(main)
    assert sorted(started) == [(number, 1) for number in range(300)]


@pytest.mark.parametrize("outage_s", [0, 30])
def test_an_idle_worker_is_quiet_and_prompt_also_after_an_outage(fleet: Fleet, outage_s: int) -> None:
    async def main(db: Client) -> None:
        queue = db.queue("q")
        queue.worker()(nothing)
        await asyncio.sleep(3)
        for node in fleet.cluster.hosts:
            node.crash()
        await asyncio.sleep(outage_s)
        for node in fleet.cluster.hosts:
            node.restart()
        await asyncio.sleep(20 if outage_s else 5)
        before = await db.get_versioned(queue.key)
        await asyncio.sleep(3)
        assert await db.get_versioned(queue.key) == before
        await queue.put(0)
        await asyncio.sleep(0.2)
        assert (await queue.counts()).done == 1

    fleet.run(main)


@pytest.mark.parametrize("whose", ["nodes", "worker"])
def test_delays_and_schedules_continue_after_a_clock_jumps_forward_and_back(fleet: Fleet, whose: str) -> None:
    ticks: list[datetime] = []

    async def work(db: Client) -> None:
        db.queue("q").worker()(nothing)

        @db.every(4)
        async def tick(job: Job[datetime]) -> None:
            ticks.append(job.payload)

    async def main(db: Client) -> None:
        for jump_s in (3_600, -3_600):
            await asyncio.sleep(6)
            await db.queue("q").put(0, delay=2)
            for host in fleet.hosts if whose == "worker" else fleet.cluster.hosts:
                host.jump_wall(Duration(jump_s * SECOND))
        await asyncio.sleep(16)
        assert (await db.queue("q").counts()).done == 2

    fleet.start(work)
    fleet.run(main)
    assert len(ticks) >= 5
    assert set(gaps(ticks)) <= {4, 8}


def test_a_schedule_skips_overlaps_and_failures_and_makes_up_for_one_missed_tick(fleet: Fleet) -> None:
    ticks: list[datetime] = []

    async def tick(job: Job[datetime]) -> None:
        ticks.append(job.payload)
        job.tx.execute("INCR", "count")
        await asyncio.sleep(5 if len(ticks) == 1 else 0)
        if len(ticks) in (2, 3, 4):
            raise Drop if len(ticks) == 4 else ValueError

    async def main(db: Client) -> None:
        await asyncio.sleep(5 - db.executor.env.clock.wall_ns() / 1e9 % 4)
        for length_s in (20, 4):
            workers = [db.every(4, attempts=2)(tick) for _ in range(2)]
            await asyncio.sleep(length_s)
            await asyncio.gather(asyncio.sleep(12), *(worker.stop() for worker in workers))
        assert await db.get("count") == b"4"

    fleet.run(main)
    assert gaps(ticks) == [8, 0, 4, 4, 4, 12]


def test_the_last_declaration_of_a_schedule_applies_until_it_is_removed(fleet: Fleet) -> None:
    ticks: list[datetime] = []

    async def tick(job: Job[datetime]) -> None:
        ticks.append(job.payload)
        await asyncio.sleep(0.9)

    async def main(db: Client) -> None:
        for when, expected in [("0 3 29 2 *", set()), ("1s", {1}), ("3s", {3})]:
            db.every(when, name="s")(tick)
            await asyncio.sleep(1)
            ticks.clear()
            await asyncio.sleep(8)
            assert set(gaps(ticks)) == expected
        assert [await db.unschedule("s"), await db.unschedule("s")] == [True, False]
        await asyncio.sleep(2)
        assert (await db.queue("schedule.s").counts())[:5] == (0, 0, 0, 0, 0)

    fleet.run(main)


@pytest.mark.parametrize(
    ("after", "tick"),
    [
        ("2026-03-29T01:00+01:00", "2026-03-29T03:00+02:00"),
        ("2026-10-25T02:30+02:00", "2026-10-26T02:30+01:00"),
        ("2026-10-25T02:10+01:00", "2026-10-26T02:30+01:00"),
    ],
)
def test_a_daily_tick_happens_once_when_daylight_saving_time_changes(after: str, tick: str) -> None:
    plan = Plan("30 2 * * *", "Europe/Paris", int(datetime.fromisoformat(after).timestamp()) * 1000)
    assert plan.next_tick().isoformat(timespec="minutes") == tick


async def nothing(_job: Job[Any]) -> None:
    pass


INVALID: dict[str, Callable[[Any], Any]] = {
    "name of a queue": lambda db: db.queue("}"),
    "attempts": lambda db: db.queue("q", attempts=0),
    "longest backoff": lambda db: db.queue("q", backoff=(5, 1)),
    "delay": lambda db: db.queue("q").put(0, delay=-1),
    "priority": lambda db: db.queue("q").put(0, priority=1_001),
    "turn": lambda db: db.queue("q").put(0, turn=""),
    "JSON": lambda db: db.queue("q").put(object()),
    "split": lambda db: db.queue("q").put_many(range(1_001)),
    "lease": lambda db: db.queue("q").worker(lease=0)(nothing),
    "async def": lambda db: db.queue("q").worker()(len),
    "cron": lambda db: db.every("0 0 30 2 *")(nothing),
    "interval": lambda db: db.every(0)(nothing),
    "timezone": lambda db: db.every("1h", timezone="Mars")(nothing),
}


def test_invalid_arguments_are_refused_at_once(fleet: Fleet) -> None:
    async def main(db: Client) -> None:
        for words, call in INVALID.items():
            with pytest.raises((UsageError, TooLarge), match=words):
                await call(db)

    fleet.run(main)
