"""A step that names its workers runs only there, with the guarantees of any step."""

import asyncio
import contextlib
import random
from decimal import Decimal

import pytest

from quorate.races.cluster import Fleet
from quorate.services.workflows import Failed, Paused, Undo, current_step, signal, step, workflow
from quorate.sim import World
from tests.searches import search
from tests.sim.services.test_stopping import until

pytestmark = pytest.mark.slow
LOG = []


@pytest.fixture
def fleet():
    LOG.clear()
    with World(1) as world:
        yield Fleet(world)


async def erase(price: Decimal, takes_s: float = 0) -> None:
    LOG.append(current_step().undoes)
    if price == 13 and len(LOG) == 2:
        raise Undo("not yet")
    current_step().tx.execute("DECRBY", "count", int(current_step().undoes.has_succeeded))


@step(workers="gpu", undo=erase, attempts=20, delays=[0.1])
async def render(price: Decimal, takes_s: float = 0) -> Decimal:
    LOG.append((current_step().run_id, current_step().key))
    if price < 0:
        raise Undo("too cheap")
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.sleep(takes_s)
    current_step().tx.execute("INCR", "count")
    return 2 * price


@workflow
async def film(price: Decimal, takes_s: float = 0) -> Decimal:
    result = await render(price, takes_s=takes_s)
    if price == 13:
        raise Undo("unlucky")
    return result


def test_it_waits_for_its_workers_and_can_be_restarted(fleet):
    async def main(db):
        db.workflow_worker(film)
        run = await db.start(film, Decimal("1.50"), id="one")
        await asyncio.sleep(2)
        assert not LOG
        assert "--steps gpu" in (await run.info()).reason
        db.workflow_worker(render)
        assert await run == Decimal("3.00")
        assert [(one.name, one.status) for one in await run.steps()] == [("@gpu{render}", "succeeded")]
        film.replay(await run.export())
        await run.restart("render")
        await run

    fleet.run(main, timeout_s=30)
    assert [run_id for run_id, _ in set(LOG)] == ["one", "one"]


@pytest.mark.parametrize(
    ("price", "error", "result"), [(-1, "too cheap", None), (2, "Cancelled", 4), (13, "unlucky", 26)]
)
def test_its_undo_step_learns_whether_it_has_succeeded(fleet, price, error, result):
    async def main(db):
        db.workflow_worker(film, render)
        run = await db.start(film, Decimal(price), 5)
        await until(lambda: LOG)
        if error == "Cancelled":
            await run.cancel()
        elif error == "unlucky":
            with pytest.raises(Paused, match="not yet"):
                await run
            await run.resume()
        with pytest.raises(Failed, match=error):
            await run
        film.replay(await run.export())
        return await db.get("count")

    assert fleet.run(main, timeout_s=30) == b"0"
    assert LOG[1:] == [(LOG[0][1], result is not None, result)] * (1 + (price == 13))


@pytest.mark.parametrize("names", [(None, "gpu"), ("gpu", None), ("gpu", "tpu")])
def test_a_deployment_may_change_the_workers_of_a_step(fleet, names):
    def deploy(db, workers):
        @step(workers=workers)
        async def where() -> str | None:
            return workers

        @workflow
        async def twice() -> tuple[str | None, ...]:
            first = await where()
            await signal("go")
            return first, await where()

        return twice, db.workflow_worker(twice, *[where] * bool(workers))

    async def main(db):
        twice, worker = deploy(db, names[0])
        run = await db.start(twice)
        await asyncio.sleep(1)
        await worker.stop()
        deploy(db, names[1])
        await run.signal("go")
        return await run

    assert fleet.run(main, timeout_s=30) == names


@pytest.mark.parametrize("seed", search(range(1, 30), quick_count=1))
def test_its_writes_happen_once_or_are_undone_under_faults(seed):
    def serving(definition):
        async def serve(db):
            db.workflow_worker(definition, lease=2, concurrency=3)

        return serve

    async def main(db):
        runs = [await db.start(film, Decimal(1), 2) for _ in range(20)]
        await fleet.disturb(rng := random.Random(seed), 1, length_s=3)
        await asyncio.gather(*(run.cancel() for run in runs[::2]), return_exceptions=True)
        await fleet.disturb(rng, 2, length_s=3)
        results = await asyncio.gather(*(run.result() for run in runs), return_exceptions=True)
        assert results[1::2] == [2] * 10
        assert int(await db.get("count")) == results.count(2)

    with World(seed) as world:
        (fleet := Fleet(world)).start(serving(film))
        fleet.start(serving(render), 2)
        fleet.run(main, timeout_s=200)


def test_its_result_does_not_wait_behind_the_backlog_of_its_workers(fleet):
    async def main(db):
        db.workflow_worker(film)
        db.workflow_worker(render, concurrency=1)
        for _ in range(4):
            await db.start(film, Decimal(1), 5)
        await asyncio.sleep(7)
        return (await db.workflow_counts(film))["film"]["succeeded"]

    assert fleet.run(main) == 1
