"""Heartbeats, progress and the cancellation of running steps."""

import asyncio
from datetime import date

import pytest

from quorate.races.cluster import Fleet
from quorate.services.workflows import Failed, Paused, current_step, first, sleep, step, workflow
from quorate.sim import World

pytestmark = pytest.mark.slow


@pytest.fixture
def fleet():
    with World(1) as world:
        yield Fleet(world)


@pytest.mark.parametrize("trouble", ["error", "silence", "crash"])
def test_the_next_attempt_gets_the_progress(fleet, trouble):
    days = []

    @step(heartbeat=1.5)
    async def report() -> None:
        attempt = current_step()
        for day in range((attempt.progress(date) or date(2026, 1, 1)).day + 1, 7):
            days.append(day)
            attempt.heartbeat(date(2026, 1, day))
            if day == 4 and trouble == "error":
                raise OSError
            await asyncio.sleep(1)
            if day == 4 and trouble == "crash":
                fleet.world.at(fleet.world.now, lambda: (host.crash(), host.restart()))
            if day == 4:
                await asyncio.sleep(60)

    @workflow
    async def month() -> None:
        await report()
        await sleep(2)

    async def work(db):
        db.workflow_worker(month, lease=2)

    async def main(db):
        run = await db.start(month, id="r")
        while len(await run.steps()) < 2:
            await asyncio.sleep(1)
        assert not await db.execute("EXISTS", "quorate:workflow:{workflow.month}:r:progress")
        return [each.error and each.error.type for each in (await run.steps())[0].attempts]

    [host] = fleet.start(work)
    expected = {"error": "OSError", "silence": "TimeoutError", "crash": "Interrupted"}[trouble]
    assert fleet.run(main, timeout_s=30) == [expected, None]
    assert days == [2, 3, 4, 5, 6]


@pytest.mark.parametrize("how", ["cancel", "timeout"])
def test_the_end_of_a_run_reaches_the_steps_of_its_children_and_undo_waits_for_them(fleet, how):
    log = []

    async def undo(name):
        log.append(f"undo {name}")

    @step(undo=undo)
    async def wait(name):
        current_step().tx.put("never", 1)
        try:
            await asyncio.sleep(1000)
        finally:
            await asyncio.sleep(2)
            log.append(f"{name} ends")

    @workflow
    async def child() -> None:
        await wait("inner")

    @workflow(timeout=3 if how == "timeout" else None)
    async def parent() -> None:
        await first(wait("outer"), child())

    async def main(db):
        db.workflow_worker(parent, child)
        run = await db.start(parent)
        await asyncio.sleep(2)
        if how == "cancel":
            await run.cancel()
        with pytest.raises(Failed):
            await run
        return (await run.steps())[0].error.type, await db.get("never")

    assert fleet.run(main, timeout_s=15) == ("Cancelled", None)
    assert (sorted(log[:2]), log[2:]) == (["inner ends", "outer ends"], ["undo inner", "undo outer"])


@pytest.mark.parametrize(("remedy", "expected"), [("resume", b"1"), ("give up", None)])
def test_a_pause_does_not_interrupt_running_steps(fleet, remedy, expected):
    typos = [NameError]

    @step(attempts=1)
    async def charge() -> None:
        for _ in range(4):
            await asyncio.sleep(1)
            current_step().heartbeat()
        current_step().tx.execute("INCR", "charged")

    @workflow
    async def order() -> None:
        call = charge()
        await sleep(1)
        if typos:
            raise typos.pop()
        await call

    async def main(db):
        db.workflow_worker(order)
        run = await db.start(order, id="r")
        with pytest.raises(Paused):
            await run
        await (run.resume() if remedy == "resume" else run.cancel(undo=False))
        await asyncio.sleep(6)
        assert await run.status() == ("succeeded" if expected else "cancelled")
        assert not await db.execute("EXISTS", "quorate:workflow:{workflow.order}:r:inbox")
        return await db.get("charged")

    assert fleet.run(main) == expected


def test_an_abandoned_step_ends_at_its_next_heartbeat(fleet):
    @step
    async def search() -> None:
        while True:
            current_step().heartbeat()
            await asyncio.sleep(0.2)

    @workflow
    async def race() -> None:
        await first(search(), sleep(1))

    async def main(db):
        db.workflow_worker(race)
        await (run := await db.start(race))
        return str((await run.steps())[0].error)

    assert fleet.run(main, timeout_s=10) == "Cancelled: it was abandoned"
