"""A worker that takes short jobs ahead, as that of Django's tasks does."""

import asyncio
import collections
import random
from typing import NamedTuple

import pytest

from quorate.base.common.queue_messages import parts_prefix
from quorate.kernel.errors import Fenced
from quorate.lab.simulated import Fleet
from quorate.services import OUTAGES, BatchWorker, Limit
from quorate.services.queues import batches
from quorate.sim import World
from tests.searches import search
from tests.sim.sql.test_planted_bugs import plant

pytestmark = pytest.mark.slow


class Start(NamedTuple):
    name: str
    attempt: int
    is_ahead: bool
    worker: BatchWorker


class Tasks(BatchWorker):
    """A payload is a kind, a number and a duration. The acknowledgement appends it to a list."""

    def __init__(self, shop, queue, concurrency):
        self.shop = shop
        self.running_count = 0
        self.place_count = concurrency
        super().__init__(queue, self.run, concurrency, 3)

    def _kind_of(self, payload):
        return payload.decode().strip('"').split()[0]

    async def run(self, job):
        duration_s = job.payload.split()[-1]
        self.shop.starts.append(Start(job.payload, job.attempt, job._is_ahead, self))
        self.running_count += 1
        self.shop.has_overrun |= self.running_count > self.place_count
        try:
            await asyncio.sleep(float(duration_s))
        finally:
            self.running_count -= 1

        async def end():
            tx = self.db.transaction(while_held=job.held)
            tx.execute(*job._acknowledgement)
            tx.execute("RPUSH", parts_prefix(self.queue.key) + b"done", job.payload)
            try:
                await job._shift.commit(job, tx)
            except (*OUTAGES, Fenced):
                job.tx.execute("RPUSH", parts_prefix(self.queue.key) + b"done", job.payload)
            return announce

        async def announce():
            pass

        if job._is_ahead:
            job._ending = end
        else:
            await end()


class Shop:
    def __init__(self, fleet, db):
        self.fleet = fleet
        self.db = db
        self.queue = db.queue("q")
        self.starts = []
        self.has_overrun = False
        self.names = []

    async def put(self, count, duration_s=0.004, kind="short", **options):
        names = [f"{kind} {len(self.names) + number} {duration_s}" for number in range(count)]
        self.names += names
        async with self.db.transaction() as tx:
            for name in names:
                self.queue.put_in(tx, name, key=name, **options)
        return names

    def start(self, concurrency=4, count=1, **options):
        async def work(db):
            Tasks(self, db.queue("q", **options), concurrency)

        return self.fleet.start(work, count)

    async def until(self, is_so):
        while not is_so():
            await asyncio.sleep(0.001)

    async def until_ahead(self):
        await self.until(lambda: len(self.starts) > 100 and self.starts[-1].is_ahead)

    async def done(self):
        while any((await self.queue.counts())[:4]):
            await asyncio.sleep(0.2)
        assert not self.has_overrun
        done = await self.db.execute("LRANGE", parts_prefix(self.queue.key) + b"done", 0, -1)
        return sorted(name.decode() for name in done)

    def starts_of(self, name):
        return [start for start in self.starts if start.name == name]


@pytest.fixture(autouse=True)
def _no_threads(monkeypatch):
    async def call(function, _timeout_s):
        for announce in function.args[0]:
            await announce()

    monkeypatch.setattr(batches, "call_after_commit", call)


def run(story, seed=1):
    with World(seed) as world:
        fleet = Fleet(world)
        fleet.run(lambda db: story(Shop(fleet, db)), timeout_s=300)


async def few_entries(shop):
    await shop.put(400)
    writes = []
    write = shop.db.executor.write
    shop.db.executor.write = lambda args: writes.append(args) or write(args)
    Tasks(shop, shop.queue, 4)
    assert await shop.done() == sorted(shop.names)
    assert [start.name for start in shop.starts] == shop.names
    assert len(writes) <= 0.05 * 400


async def crash(shop):
    await shop.put(250)
    [host] = shop.start()
    await shop.until_ahead()
    host.crash()
    begun = {start.name for start in shop.starts}
    assert (await shop.queue.counts()).running > 4
    shop.start()
    assert await shop.done() == sorted(shop.names)
    assert {start.attempt for start in shop.starts if start.name not in begun} == {1}


async def killer(shop):
    """Only the first of its crashes is free, although each worker is warm when the job returns."""
    await shop.put(60)
    [name] = await shop.put(1, 0.005)
    hosts = shop.start(concurrency=1)
    for count in (1, 2, 3):
        await shop.until(lambda count=count: len(shop.starts_of(name)) == count)
        hosts[0].crash()
        await shop.put(110, 0.04)
        hosts = shop.start(concurrency=1)
    assert [(start.attempt, start.is_ahead) for start in shop.starts_of(name)] == [(1, True), (1, False), (2, False)]


async def stall(shop):
    """A job that only seemed short keeps no other job from an idle worker, and its crash counts."""
    await shop.put(60)
    [name] = await shop.put(1, 20)
    await shop.put(30)
    [host] = shop.start(concurrency=1)
    await shop.until(lambda: shop.starts_of(name))
    assert shop.starts[-1].is_ahead
    await asyncio.sleep(0.6)
    assert (await shop.queue.counts()).running == 1
    shop.start()
    await asyncio.sleep(2)
    assert (await shop.queue.counts()).done == 90
    host.crash()
    assert await shop.done() == sorted(shop.names)
    assert [start.name for start in shop.starts if start.attempt > 1] == [name]


async def other_kinds(shop):
    await shop.put(60)
    names = await shop.put(8, 0.5, kind="long")
    await shop.put(30)
    shop.start()
    assert await shop.done() == sorted(shop.names)
    assert [start.name for start in shop.starts] == shop.names
    assert not any(start.is_ahead for name in names for start in shop.starts_of(name))


async def priority(shop):
    await shop.put(400)
    shop.start()
    await shop.until_ahead()
    [name] = await shop.put(1, priority=5)
    begun_count = len(shop.starts)
    await shop.done()
    assert [start.name for start in shop.starts].index(name) <= begun_count + 64


async def limits(shop):
    await shop.put(80)
    shop.start(limit=Limit(rate=1000, per=1))
    assert await shop.done() == sorted(shop.names)
    assert not any(start.is_ahead for start in shop.starts)


async def cancel(shop):
    await shop.put(250, 0.02)
    shop.start()
    await shop.until_ahead()
    name = shop.names[len(shop.starts) + 8]
    assert await shop.queue.cancel(name, running=True)
    assert await shop.done() == sorted(set(shop.names) - {name})


async def stop(shop):
    await shop.put(250)
    worker = Tasks(shop, shop.queue, 4)
    await shop.until_ahead()
    begun_count = len(shop.starts)
    await worker.stop()
    counts = await shop.queue.counts()
    assert (len(shop.starts), counts.done, counts.running) == (begun_count, begun_count, 0)
    shop.start()
    assert await shop.done() == sorted(shop.names)
    assert [start.attempt for start in shop.starts] == [1] * 250


async def sharing(shop):
    shop.start(count=3)
    await asyncio.sleep(3)
    await shop.put(600)
    assert await shop.done() == sorted(shop.names)
    counts = collections.Counter(start.worker for start in shop.starts)
    assert len(counts) == 3
    assert min(counts.values()) > 100


@pytest.mark.parametrize(
    "story", [few_entries, crash, killer, stall, other_kinds, priority, limits, cancel, stop, sharing]
)
def test_jobs_that_are_taken_ahead_keep_their_guarantees(story):
    run(story)


@pytest.mark.parametrize("seed", search(range(12), quick_count=1))
def test_under_faults_each_job_is_acknowledged_once(seed):
    rng = random.Random(seed)

    async def story(shop):
        shop.start(count=2, attempts=None)
        faults = asyncio.create_task(shop.fleet.disturb(rng, 3))
        while not faults.done():
            await shop.put(70, rng.choice([0.004, 0.03, 0.06]))
            await shop.put(1, rng.choice([0.004, 0.004, 1]), kind=rng.choice(["short", "other"]))
            await asyncio.sleep(1)
        assert await shop.done() == sorted(shop.names)
        assert any(start.is_ahead for start in shop.starts)

    run(story, seed)


Shift = batches._BatchShift
BUGS = {
    "a crash counts against waiting jobs": (Shift._step, "is_last or self._is_covered", "is_last", crash),
    "a crash never counts": (Shift._may_cover, "delivery.id in first_ids", "True", killer),
    "nothing is handed back": (Shift._check_batch, "self.hand_back()", "pass", stall),
    "any kind is taken ahead": (Shift._may_cover, " in self._short_kinds", "", other_kinds),
}


@pytest.mark.parametrize("name", search(BUGS, quick_count=1))
def test_the_bug_is_found(name, monkeypatch):
    *change, story = BUGS[name]
    plant(monkeypatch, *change)
    with pytest.raises(AssertionError):
        run(story)
