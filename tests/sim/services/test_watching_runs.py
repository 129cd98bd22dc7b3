"""What shows that a run is alive or stuck: heartbeats of signals, missing workers, observers and names of branches."""

import asyncio

import pytest

from quorate.kernel.errors import Refused, UsageError
from quorate.races.cluster import Fleet
from quorate.services.workflows import Failed, Observer, parallel, signal, sleep, step, workflow
from quorate.sim import World

pytestmark = pytest.mark.slow


@pytest.fixture
def fleet():
    with World(1) as world:
        yield Fleet(world)


@step
async def double(number: int) -> int:
    return 2 * number


@workflow
async def render(within: int | None = None) -> str | None:
    result = await signal("done", str, within=within, heartbeat=3)
    await signal("end")
    return result


def test_heartbeats_keep_a_wait_alive_without_events_and_not_beyond_its_time_limit(fleet):
    async def main(db):
        db.workflow_worker(render)
        runs = kept, limited, dropped = [await db.start(render, within) for within in (None, 5, None)]
        for _ in range(5):
            await asyncio.sleep(2)
            for run in runs:
                await run.heartbeat("done")
        await kept.signal("done", "film")
        await dropped.heartbeat("other")
        await asyncio.sleep(2)
        assert len(await dropped.history()) == 2
        assert (await db.queue("workflow.render").counts()).delayed == 1
        await asyncio.sleep(2)
        assert str((await dropped.info()).error) == "TimeoutError: the signal 'done' had no heartbeat for 3 s"
        with pytest.raises(Refused):
            await dropped.heartbeat("done")
        assert await dropped.restart() == "1"
        await dropped.signal("done", "again")
        for run in runs:
            await run.signal("end")
        assert [await kept, await limited, await dropped] == ["film", None, "again"]

    fleet.run(main)


def test_a_wait_that_a_restart_leaves_open_still_needs_heartbeats(fleet):
    @workflow
    async def both() -> None:
        done = signal("done", heartbeat=3)
        await signal("go")
        await done

    async def main(db):
        db.workflow_worker(both)
        run = await db.start(both)
        await asyncio.sleep(1)
        await run.cancel()
        with pytest.raises(Failed):
            await run
        await run.restart("go")
        await run.signal("go")
        with pytest.raises(Failed, match="no heartbeat"):
            await run.result(timeout=10)

    fleet.run(main)


def test_a_run_says_which_worker_it_lacks(fleet, caplog):
    @workflow
    async def child(number: int) -> int:
        return number

    @workflow
    async def parent() -> None:
        await parallel(child, range(3))
        await signal("end")

    async def main(db):
        run = await db.start(parent)
        assert "no worker runs the workflow 'parent'" in (await run.info()).reason
        db.workflow_worker(parent)
        await asyncio.sleep(12)
        assert "no worker runs the child workflow 'child'" in (await run.info()).reason
        assert caplog.text.count("'parent' waits, because no worker runs its child workflow 'child'") == 1
        worker = db.workflow_worker(child)
        await asyncio.sleep(2)
        await worker.stop()
        assert (await run.info()).reason == ""

    fleet.run(main)


def test_observers_see_each_stored_event_once_and_cannot_harm_the_run(fleet):
    calls, events = [], []

    class Faulty(Observer):
        def on_event(self, run, event):
            raise RuntimeError("on purpose")

    class Audit(Observer):
        def on_wake(self, run, *, is_first):
            calls.append(is_first)

        def on_event(self, run, event):
            events.append(str(event))

        def on_leave(self, run):
            calls.append(run.status)

    @workflow(observers=[Faulty(), Audit()])
    async def observed() -> int:
        number = await double(1)
        await sleep(3)
        return await double(number)

    async def main(db):
        worker = db.workflow_worker(observed)
        run = await db.start(observed)
        await asyncio.sleep(1)
        await worker.stop()
        db.workflow_worker(observed)  # it replays the run
        assert await run == 4
        assert events == [str(event) for event in (await run.history())[1:]]
        assert calls == [True, "running", False, "succeeded"]

    fleet.run(main)
    with pytest.raises(UsageError, match="instances of Observer"):
        workflow(observers=[Audit])(observed.function)


def test_the_calls_of_parallel_have_named_branches_or_none(fleet):
    @workflow
    async def fan_out() -> list[int]:
        numbers = await parallel(double, [1], name=lambda number: f"item {number}")
        numbers += await parallel(double, [2, 3], flat=True)
        shared = sleep(1)
        for function in (double.function, lambda _: shared):
            with pytest.raises(UsageError, match="must start and return one operation"):
                await parallel(function, [4, 5], flat=True)
        return numbers

    async def main(db):
        db.workflow_worker(fan_out)
        run = await db.start(fan_out)
        assert await run == [2, 4, 6]
        names = [each.name for each in await run.steps()]
        assert names[:6] == ["parallel", "item 1", "double", "parallel", "double", "double"]

    fleet.run(main)
