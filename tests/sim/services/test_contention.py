"""Functions that contend for one key all succeed, with work in proportion to their number."""

import asyncio
import itertools

import pytest

from quorate.client import contention
from quorate.kernel.errors import Conflict
from quorate.node.server import Keyspace, Placement
from quorate.races.cluster import Fleet
from quorate.services.workflows import Failed, current_step, step, workflow
from quorate.sim import World
from tests.searches import search

pytestmark = pytest.mark.slow
COUNT = 60
CALLS = []
WAY = {"way": "prefix"}


@pytest.fixture
def fleet():
    CALLS.clear()
    with World(1) as world:
        yield Fleet(world)


async def take(tx, attempt=1):
    CALLS.append(attempt)
    tx, key = (tx.tx_in("shop"), "ken") if WAY["way"] == "tx_in" else (tx, "taken")
    taken = int(await tx.get(key) or 0)
    await asyncio.sleep(0.01)
    tx.put(key, taken + 1)


@step(attempts=1)
async def reserve() -> None:
    await take(current_step().tx, current_step().number)


@workflow
async def checkout() -> None:
    await reserve()


async def with_runs(db):
    db.workflow_worker(checkout)
    await asyncio.gather(*[(await db.start(checkout)).result() for _ in range(COUNT)])


async def with_jobs(db):
    queue = db.queue("q", attempts=1)
    await queue.put_many([None] * COUNT)

    @queue.worker(concurrency=COUNT)
    async def handle(job):
        await take(job.tx, job.attempt)

    while (await queue.counts()).done < COUNT:
        await asyncio.sleep(0.5)


async def with_events(db):
    stream = db.stream("s")

    @stream.consumer("g")
    async def handle(event):
        await take(event.tx, event.attempt)

    await asyncio.gather(*(stream.append(None, key=str(number)) for number in range(COUNT)))
    while int(await db.get("taken") or 0) < COUNT:
        await asyncio.sleep(0.5)


async def with_idempotency_keys(db):
    @db.once("{number}")
    async def call(number: int) -> None:
        await take(db.once_transaction())

    await asyncio.gather(*map(call, range(COUNT)))


async def with_bodies(db):
    await asyncio.gather(*(db.run(take) for _ in range(COUNT)))


@pytest.mark.parametrize("contend", [with_runs, with_jobs, with_events, with_idempotency_keys, with_bodies])
def test_a_conflict_uses_no_attempt_and_little_work(fleet, contend):
    async def main(db):
        await contend(db)
        return await db.get("taken")

    assert fleet.run(main, timeout_s=100) == b"%d" % COUNT
    assert set(CALLS) == {1}
    assert COUNT < len(CALLS) <= 3 * COUNT


@pytest.mark.parametrize(
    "case",
    search(
        itertools.product([with_jobs, with_runs, with_events, with_idempotency_keys], ["tx_in", "prefix"]),
        quick_count=2,
    ),
)
def test_in_ranges_too(case, monkeypatch):
    contend, way = case

    async def main(db):
        await contend(db)
        return await db.get("taken")

    CALLS.clear()
    monkeypatch.setitem(WAY, "way", way)
    with World(1) as world:
        fleet = Fleet(world, keyspaces={"shop": Keyspace(Placement("range"), database=0, prefix="ta")})
        assert fleet.run(main, timeout_s=100) == b"%d" % COUNT
    assert set(CALLS) == {1}
    assert COUNT < len(CALLS) <= 3 * COUNT


def test_runs_on_several_workers_take_effect_once_while_leaders_crash(fleet):
    async def work(db):
        db.workflow_worker(checkout, lease=60)

    async def main(db):
        runs = [await db.start(checkout) for _ in range(COUNT)]
        fleet.start(work, 3)
        for _ in range(3):
            await asyncio.sleep(0.3)
            await fleet.strike("crash leader", None, length_s=3)
        await asyncio.gather(*(run.result() for run in runs))
        return await db.get("taken")

    assert fleet.run(main, timeout_s=300) == b"%d" % COUNT


def test_a_body_that_has_the_turn_may_wait_for_another_contender(fleet):
    async def outer(db, tx):
        await take(tx)
        if len(CALLS) == 1:
            await db.increment("taken")
        elif len(CALLS) == 2:
            await asyncio.gather(db.run(take), db.run(take))

    async def main(db):
        await db.run(lambda tx: outer(db, tx))
        return await db.get("taken")

    assert fleet.run(main, timeout_s=20) == b"4"


def test_a_step_that_always_conflicts_with_itself_fails_at_last(fleet, monkeypatch):
    monkeypatch.setattr(contention.Contender.may_repeat, "__defaults__", (5,))

    async def main(db):
        @step(attempts=1)
        async def spoil() -> None:
            await take(current_step().tx)
            await db.increment("taken")

        @workflow
        async def spoiled() -> None:
            await spoil()

        db.workflow_worker(spoiled)
        with pytest.raises(Failed, match="Conflict"):
            await (await db.start(spoiled))

    fleet.run(main)
    assert len(CALLS) == 5


def test_a_conflict_that_the_body_raises_is_repeated_20_times(fleet):
    async def busy(_tx):
        CALLS.append(1)
        raise Conflict("another client holds the lock")

    with pytest.raises(Conflict, match="holds the lock"):
        fleet.run(lambda db: db.run(busy))
    assert len(CALLS) == 20
