"""The consumer of Celery's transport, while workers and nodes fail. A small pool stands in for Celery."""

import asyncio
import collections
import contextlib
import itertools
import json
import random

import msgspec
import pytest

from quorate.base.common import queue_messages as messages
from quorate.base.common.celery_messages import CeleryMessage
from quorate.celery import consumer, deliveries, endings, feeds, pacing, screening
from quorate.celery.deliveries import Ending
from quorate.celery.revocations import Revocations
from quorate.kernel.errors import QuorateError
from quorate.races.cluster import Fleet
from quorate.services import Queue
from quorate.sim import ProgramFailed, World
from tests.searches import search
from tests.sim.sql.test_planted_bugs import plant

pytestmark = pytest.mark.slow

WINDOW_COUNT = 6
QUEUES = ("a", "b")


def queue_of(db, name):
    return Queue(db, name, attempts=None, backoff=(0.1, 4))


def revocations_of(db):
    return Revocations(db, b"quorate:queue:{project}:", "")


class Shop:
    """Tasks named "early" run at most once, and the others at least once."""

    def __init__(self, world, task_s=0.3, **options):
        self.fleet = Fleet(world)
        self.task_s = task_s
        self.options = options
        self.starts = []
        self.ends = []
        self.numbers = itertools.count()
        self.consumers = []
        self.discarded = []

    async def put(self, db, name, kind, count=1, *, delay_s=0, **headers):
        keys = [f"{name} {kind} {next(self.numbers)}" for _ in range(count)]
        properties = {"quorate_published_at": db.executor.env.clock.wall_ns() / 1e9}
        jobs = []
        for key in keys:
            content = json.dumps({"headers": {"id": key, **headers}, "properties": properties})
            payload = msgspec.json.encode(CeleryMessage(kind, headers.get("id", key), "", key, content))
            jobs.append(messages.NewJob(payload, delay_s * 1000, key.encode()))
        while True:
            with contextlib.suppress(QuorateError):
                await db.execute(
                    "QUORATE.QPUT", queue_of(db, name).key, msgspec.msgpack.encode(messages.Put(9999, jobs))
                )
                return keys

    async def work(self, db, *, queues=QUEUES, window_count=WINDOW_COUNT, unknown=("new",)):
        prefetched = asyncio.Queue()
        unanswered = set()

        def deliver(batch):
            unanswered.update(batch)
            assert len(unanswered) <= window_count, "the prefetch window is exceeded"
            own.check_invariants()
            for delivery in batch:
                prefetched.put_nowait(delivery)

        async def run(delivery):
            if delivery.is_revoked or delivery.message.task in unknown:
                self.discarded.append(delivery.message.key)
                unanswered.remove(delivery)
                own.settle(delivery, Ending.DONE if delivery.is_revoked else Ending.DEAD_LETTER)
                return
            is_early = delivery.message.task == "early"
            if is_early:
                unanswered.remove(delivery)
                is_recorded = asyncio.get_running_loop().create_future()
                own.record_start(delivery.permit, is_recorded.set_result)
                own.release(delivery)
                try:
                    if not await is_recorded:
                        await deliveries.record_start(db, delivery.permit)
                except QuorateError:
                    own.settle(delivery, Ending.REQUEUED, is_at_most_once=True)
                    return
            self.starts.append(delivery.message.key)
            await asyncio.sleep(self.task_s)
            self.ends.append(delivery.message.key)
            unanswered.discard(delivery)
            own.settle(delivery, Ending.DONE, is_at_most_once=is_early)

        async def serve():
            while True:
                await run(await prefetched.get())

        own = consumer.Consumer(db, deliver, **{"lease_s": 3} | self.options)
        self.consumers.append(own)
        own.serve_pool(screening.TaskRules(revocations_of(db), lambda task: task not in unknown, 40, 2))
        own.set_window(window_count)
        for name in queues:
            own.start(name, queue_of(db, name))
        await asyncio.gather(serve(), serve())

    async def drain(self, db):
        """Wait until the queues are empty, and return the keys of their dead letters."""
        for _ in range(60):
            await asyncio.sleep(1)
            if not any([sum((await queue_of(db, name).counts())[:4]) for name in QUEUES]):
                return [job.payload["key"] for name in QUEUES async for job in queue_of(db, name).failed()]
        raise AssertionError("the queues do not become empty")


def run(story, seed=1, **options):
    with World(seed) as world:
        shop = Shop(world, **options)
        shop.fleet.run(lambda db: story(shop, db), timeout_s=400)


def run_under_faults(seed):
    rng = random.Random(seed)

    async def story(shop, db):
        keys = []

        async def produce():
            for _ in range(20):
                keys.extend(await shop.put(db, rng.choice(QUEUES), rng.choice(["early", "late"]), rng.randint(1, 12)))
                await asyncio.sleep(2 * rng.random())

        shop.fleet.start(shop.work, 2)
        await asyncio.gather(produce(), shop.fleet.disturb(rng, 6))
        lost = await shop.drain(db)
        await asyncio.sleep(5)
        starts = collections.Counter(shop.starts)
        assert [key for key in keys if "early" in key and starts[key] > 1] == []
        assert [key for key in keys if key not in shop.ends and key not in lost] == []
        assert [key for key in lost if "late" in key] == []
        assert len(lost) <= 6 * 4, "only tasks that had a place in a pool are lost"
        records = [item.value async for item in db.scan("quorate:queue:") if b":start:" in item.key]
        assert deliveries.STARTED not in records

    run(story, seed)


@pytest.mark.parametrize("seed", search(range(20), quick_count=2))
def test_under_faults_no_message_vanishes_and_no_early_task_starts_twice(seed):
    run_under_faults(seed)


def test_prefetched_messages_of_a_dead_worker_run_and_its_started_ones_are_dead_letters():
    async def story(shop, db):
        [host] = shop.fleet.start(shop.work)
        keys = await shop.put(db, "a", "early", 5)
        await asyncio.sleep(3)
        await shop.fleet.strike("crash", host)
        assert await shop.drain(db) == keys[:2]
        assert shop.starts == keys

    run(story, task_s=10)


def test_a_task_that_is_longer_than_its_lease_is_delivered_once():
    async def story(shop, db):
        shop.fleet.start(shop.work, 2)
        keys = await shop.put(db, "a", "late")
        assert await shop.drain(db) == []
        assert shop.starts == keys

    run(story, task_s=20)


def test_tasks_that_end_while_their_worker_is_cut_off_are_neither_repeated_nor_dead_letters():
    async def story(shop, db):
        [host] = shop.fleet.start(shop.work)
        keys = await shop.put(db, "a", "late") + await shop.put(db, "a", "early")
        while len(shop.starts) < 2:
            await asyncio.sleep(0.1)
        await shop.fleet.strike("partition", host, length_s=8)
        assert await shop.drain(db) == []
        assert shop.starts == keys

    run(story, task_s=2)


def test_a_worker_that_has_lost_its_lease_does_not_run_its_tasks_a_second_time():
    async def story(shop, db):
        [host] = shop.fleet.start(shop.work)
        keys = await shop.put(db, "a", "late") + await shop.put(db, "a", "early")
        while len(shop.starts) < 2:
            await asyncio.sleep(0.1)
        await shop.fleet.strike("partition", host, length_s=8)
        await asyncio.sleep(5)
        assert (await queue_of(db, "a").counts()).running == 2
        assert (await shop.drain(db), shop.starts) == ([], keys)

    run(story, task_s=30)


@pytest.mark.parametrize("seed", search(range(4), quick_count=1))
def test_after_an_outage_of_the_cluster_a_worker_resumes_before_its_jobs_go_to_others(seed):
    async def story(shop, db):
        shop.fleet.start(shop.work)
        keys = await shop.put(db, "a", "late")
        await asyncio.sleep(3)
        shop.fleet.start(shop.work, 3)
        await asyncio.sleep(3)
        for host in shop.fleet.cluster.hosts:
            host.crash()
        await asyncio.sleep(20)
        for host in shop.fleet.cluster.hosts:
            host.restart()
        await asyncio.sleep(10)
        assert (await shop.drain(db), shop.starts) == ([], keys)

    run(story, seed, task_s=60, lease_s=15)


def test_a_cut_off_worker_starts_no_early_task_that_another_has_got():
    async def story(shop, db):
        [host] = shop.fleet.start(shop.work)
        keys = await shop.put(db, "a", "early", 6)
        while len(shop.starts) < 2:
            await asyncio.sleep(0.1)
        shop.fleet.start(shop.work)
        await shop.fleet.strike("partition", host, length_s=7)
        await shop.drain(db)
        await asyncio.sleep(10)
        assert sorted(shop.starts) == keys

    run(story, task_s=2)


@pytest.mark.parametrize("is_ordered", [False, True])
def test_a_backlog_delays_another_queue_only_if_the_queues_are_ordered(is_ordered):
    async def story(shop, db):
        await shop.put(db, "a", "late", 60)
        shop.fleet.start(shop.work)
        while not shop.starts:
            await asyncio.sleep(0.1)
        others = await shop.put(db, "b", "late", 5)
        await shop.drain(db)
        last_place = max(map(shop.starts.index, others))
        assert last_place >= 60 if is_ordered else last_place < 25

    run(story, is_ordered=is_ordered)


def test_a_worker_without_a_place_leaves_a_job_to_an_idle_one():
    """The queue calls the worker that has waited longest, which its other queue has filled since."""

    async def story(shop, db):
        shop.fleet.start(lambda db: shop.work(db, window_count=1))
        await asyncio.sleep(3)
        shop.fleet.start(lambda db: shop.work(db, queues=["b"]))
        await asyncio.sleep(3)
        await shop.put(db, "a", "late")
        await asyncio.sleep(1)
        [key] = await shop.put(db, "b", "late")
        await asyncio.sleep(0.5)
        assert key in shop.starts

    run(story, task_s=100)


def test_a_worker_without_a_place_passes_the_timer_of_a_delayed_job_on():
    async def story(shop, db):
        [key] = await shop.put(db, "b", "late", delay_s=10)
        shop.fleet.start(lambda db: shop.work(db, window_count=1))
        await asyncio.sleep(3)
        shop.fleet.start(lambda db: shop.work(db, queues=["b"]))
        await shop.put(db, "a", "late")
        await asyncio.sleep(7.5)
        assert key in shop.starts

    run(story, task_s=100)


def test_a_job_does_not_wait_for_the_lease_of_a_worker_that_stands_still():
    async def story(shop, db):
        [host] = shop.fleet.start(shop.work)
        await asyncio.sleep(3)
        shop.fleet.start(shop.work)
        await asyncio.sleep(3)
        host.pause()
        keys = await shop.put(db, "a", "late")
        await asyncio.sleep(2)
        assert shop.starts == keys

    run(story, lease_s=60)


async def entry_count_of(db):
    return json.loads(await db.executor.admin([b"STATUS"]))["commit_index"]


def test_two_short_tasks_share_the_entry_with_their_starts_and_with_the_endings_of_others():
    async def story(shop, db):
        keys = await shop.put(db, "a", "early", 200)
        before = await entry_count_of(db)
        shop.fleet.start(lambda db: shop.work(db, queues=["a"], window_count=8))
        assert await shop.drain(db) == []
        assert sorted(shop.starts) == sorted(keys)
        assert await entry_count_of(db) - before <= 0.6 * len(keys)

    run(story, task_s=0.001)


BUGS = {
    "a call is not declined": (
        pacing.StepPace.on_call,
        "min(self._called_at, now)",
        "math.inf",
        test_a_worker_without_a_place_leaves_a_job_to_an_idle_one,
    ),
    "a step confirms a start without its record": (
        feeds.Feed._send,
        "tx.put(delivery.record_key, STARTED)",
        "pass",
        test_prefetched_messages_of_a_dead_worker_run_and_its_started_ones_are_dead_letters,
    ),
    "a start is not fenced": (
        deliveries.record_start,
        "while_held=Held(tenure_name, permit.epoch, math.inf, db.executor.env.clock)",
        "",
        test_a_cut_off_worker_starts_no_early_task_that_another_has_got,
    ),
    "a start record is ignored": (
        screening._check_job,
        "record == STARTED",
        "False",
        test_prefetched_messages_of_a_dead_worker_run_and_its_started_ones_are_dead_letters,
    ),
    "a late success is forgotten": (
        feeds.Feed._report,
        "delivery.ending == Ending.DONE",
        "False",
        test_tasks_that_end_while_their_worker_is_cut_off_are_neither_repeated_nor_dead_letters,
    ),
    "start records are never removed": (
        endings.TicketBookkeeping.add_endings,
        "tx.delete(delivery.record_key)",
        "pass",
        lambda: run_under_faults(0),
    ),
    "each queue gets the whole window": (
        consumer.Consumer._share,
        "sum(feed.place_count for feed in self._feeds.values())",
        "0",
        lambda: run_under_faults(0),
    ),
    "the first queue always gets the places": (
        consumer.Consumer._share,
        "if not self._is_ordered:",
        "if False:",
        lambda: test_a_backlog_delays_another_queue_only_if_the_queues_are_ordered(is_ordered=False),
    ),
}


@pytest.mark.parametrize("name", search(list(BUGS), quick_count=3))
def test_a_planted_bug_is_found(name, monkeypatch):
    *change, find = BUGS[name]
    plant(monkeypatch, *change)
    with pytest.raises((AssertionError, ProgramFailed)):
        find()
