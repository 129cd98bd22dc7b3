"""Faults that need two features of workflows at once. `test_generated_workflows.py` searches for more of them."""

import asyncio
import contextlib

import pytest

from quorate.races.cluster import Fleet
from quorate.services.workflows import (
    Failed,
    Paused,
    Undo,
    current_step,
    parallel,
    patched,
    retire_patch,
    signal,
    sleep,
    step,
    wait_until,
    workflow,
)
from quorate.sim import World

pytestmark = pytest.mark.slow
LOG, BUGS = [], set()


@pytest.fixture
def fleet():
    LOG.clear()
    BUGS.clear()
    with World(1) as world:
        yield Fleet(world)


async def take_back(name: str, takes_s: float = 0) -> None:
    LOG.append(f"-{name}")


@step(delays=[1])
async def plain(name: str, takes_s: float = 0) -> None:
    LOG.append(name)
    await asyncio.sleep(takes_s)


undoable = step(undo=take_back, name="undoable")(plain.function)


async def end_of(run):
    with contextlib.suppress(Failed, Paused):
        await run
    info = await run.info()
    return info.status, info.error and info.error.type


@workflow
async def order() -> None:
    await undoable("reserve")
    if BUGS:
        {}["currency"]
    await plain("pay")


@workflow
async def parent() -> None:
    await order()


@pytest.mark.parametrize("is_fixed", [False, True])
@pytest.mark.parametrize("flow", [order, parent])
def test_a_typo_pauses_a_run_and_a_cancel_undoes_it_without_its_next_step(fleet, flow, is_fixed):
    async def main(db):
        BUGS.add("typo")
        db.workflow_worker(order, parent)
        run = await db.start(flow)
        await asyncio.sleep(5)
        [paused] = [info async for info in db.workflow_runs(order, status="paused")]
        assert (paused.error.type, LOG) == ("KeyError", ["reserve"])
        assert f"(at {__file__}:" in paused.error.message
        if is_fixed:
            BUGS.clear()
        await run.cancel()
        assert await end_of(run) == ("cancelled", "Cancelled")
        order.replay(await db.workflow_run(order, paused.address.id).export())

    fleet.run(main, timeout_s=60)
    assert LOG == ["reserve", "-reserve"]


@pytest.mark.parametrize("error", [Undo("no"), Failed("Declined", "no"), LookupError("no"), KeyError("no")])
def test_an_error_that_is_raised_on_purpose_undoes_the_run(fleet, error):
    @workflow(fail_on=LookupError)
    async def flow() -> None:
        await undoable("a")
        raise error

    async def main(db):
        db.workflow_worker(flow)
        return await end_of(await db.start(flow))

    assert (fleet.run(main)[0], LOG) == ("failed", ["a", "-a"])


def test_a_cancel_overtakes_the_retries_of_steps_that_have_lost_two_workers(fleet):
    @workflow
    async def document() -> None:
        await parallel(lambda number: plain(str(number), 8), range(20))

    async def work(db):
        db.workflow_worker(document, lease=2)

    async def main(db):
        [host], run = fleet.start(work), await db.start(document)
        for count in (20, 40, 41):
            while len(LOG) < count:
                await asyncio.sleep(0.1)
            if count < 41:
                await fleet.strike("crash", host, length_s=1)
        await asyncio.sleep(2)
        await run.cancel()
        with pytest.raises(Failed, match="Cancelled"):
            await run.result(timeout=3)

    fleet.run(main, timeout_s=100)
    assert len(LOG) == 41


def test_a_run_ends_at_its_timeout_while_its_worker_is_full(fleet):
    @workflow(timeout=5)
    async def answer() -> None:
        await plain("ask", 50)
        await plain("bill")

    async def main(db):
        db.workflow_worker(answer, concurrency=2)
        runs = [await db.start(answer) for _ in range(3)]
        await asyncio.sleep(7)
        return [await run.status() for run in runs]

    assert (fleet.run(main), LOG) == (["failed"] * 3, ["ask"] * 2)


@pytest.mark.parametrize(("sent_s", "expected"), [(3, True), (8, None)])
def test_the_times_of_a_signal_and_its_timer_decide_although_a_full_worker_gets_both_late(fleet, sent_s, expected):
    @workflow
    async def review(is_slow: bool) -> bool | None:
        if is_slow:
            return await plain("slow", 20)
        approval = signal("approved", within=5)
        await sleep(2)
        await plain("remind")  # it waits for a place
        return await approval

    async def main(db):
        db.workflow_worker(review, concurrency=1)
        run = await db.start(review, is_slow=False)
        await asyncio.sleep(1)
        await db.start(review, is_slow=True)
        await asyncio.sleep(sent_s - 1)
        await run.signal("approved")
        return await run

    assert fleet.run(main) is expected


def test_a_sleep_beside_a_step_ends_in_time_while_the_worker_is_full(fleet):
    @workflow
    async def reminding() -> None:
        slow = plain("slow", 20)
        await sleep(2)
        await plain("remind")
        await slow

    async def main(db):
        db.workflow_worker(reminding, concurrency=1)
        await db.start(reminding)
        await asyncio.sleep(4)

    fleet.run(main)
    assert LOG == ["slow", "remind"]


def billing(pays_now):
    @workflow(name="billing")
    async def flow() -> None:
        is_paid = pays_now()
        await plain("bill" if is_paid else "accept")
        await signal("approved")
        if not is_paid:
            await plain("bill")

    return flow


@pytest.mark.parametrize(
    ("first", "second", "end"),
    [
        (lambda: patched("advance"), lambda: False, ("paused", "Mismatch")),
        (lambda: patched("advance"), lambda: retire_patch("advance") or True, ("succeeded", None)),
        (lambda: retire_patch("advance") or True, lambda: patched("advance"), ("succeeded", None)),
        (lambda: retire_patch("advance") or True, lambda: True, ("succeeded", None)),
    ],
)
def test_only_code_that_knows_a_patch_continues_a_run_that_depends_on_it(fleet, first, second, end):
    async def main(db):
        worker, run = db.workflow_worker(billing(first)), await db.start(billing(first))
        await asyncio.sleep(2)
        await worker.stop()
        db.workflow_worker(billing(second))
        await run.signal("approved")
        return await end_of(run)

    assert (fleet.run(main), LOG) == (end, ["bill"])


def test_patched_in_a_condition_pauses_the_run(fleet):
    @workflow
    async def flow() -> None:
        await undoable("a")
        await wait_until(lambda: patched("new"))

    async def main(db):
        db.workflow_worker(flow)
        return await end_of(await db.start(flow))

    assert (fleet.run(main), LOG) == (("paused", "UsageError"), ["a"])


def test_an_error_without_a_text_fails_only_its_step(fleet):
    class Mute(Exception):
        def __str__(self):
            raise TypeError

    @step(attempts=1)
    async def mute() -> None:
        raise Mute

    @workflow
    async def flow() -> str:
        healthy = plain("healthy", 5)
        try:
            await mute()
        except Failed as error:
            await healthy
            return error.error_type
        return "no error"

    async def main(db):
        db.workflow_worker(flow)
        return await (await db.start(flow))

    assert (fleet.run(main), LOG) == ("Mute", ["healthy"])


def test_a_result_with_half_a_character_gets_another_attempt(fleet):
    @step
    async def ask() -> str:
        return "fine \ud83d" if current_step().number == 1 else "fine"

    @workflow
    async def flow() -> str:
        return await ask()

    async def main(db):
        db.workflow_worker(flow)
        return await (await db.start(flow))

    assert fleet.run(main) == "fine"


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_waiting_run_is_undone_in_time_while_the_worker_is_full(fleet, is_cancelled):
    @workflow(timeout=None if is_cancelled else 5)
    async def review(is_slow: bool) -> None:
        await (stubborn() if is_slow else undoable("hold"))
        await signal("approved")

    @step
    async def stubborn() -> None:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(60)
        await asyncio.sleep(60)

    async def main(db):
        db.workflow_worker(review, concurrency=1)
        run = await db.start(review, is_slow=False)
        await asyncio.sleep(1)
        await asyncio.gather(*(db.start(review, is_slow=True) for _ in range(2)))
        if is_cancelled:
            await run.cancel()
        await asyncio.sleep(6)
        assert (await run.status(), LOG) == ("cancelled" if is_cancelled else "failed", ["hold", "-hold"])

    fleet.run(main)


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_grandchild_starts_no_step_after_a_cancel_or_timeout_that_no_worker_has_passed_on(fleet, is_cancelled):
    @workflow
    async def payment() -> None:
        await sleep(10)
        await plain("pay")

    @workflow
    async def middle() -> None:
        await payment()

    @workflow(timeout=None if is_cancelled else 5)
    async def top() -> None:
        await middle()

    async def main(db):
        db.workflow_worker(payment)
        worker, run = db.workflow_worker(top, middle), await db.start(top)
        await asyncio.sleep(2)
        await worker.stop()
        if is_cancelled:
            await run.cancel()
        await asyncio.sleep(15)
        return [info.status async for info in db.workflow_runs(payment)]

    assert (fleet.run(main), LOG) == (["cancelled"], [])


def test_runs_that_have_taken_a_patch_find_the_new_worker_beside_idle_old_ones(fleet):
    old, new = billing(lambda: False), billing(lambda: patched("advance"))

    async def work(db):
        db.workflow_worker(old)

    async def main(db):
        db.workflow_worker(new)
        runs = [await db.start(new) for _ in range(4)]
        await asyncio.sleep(2)
        fleet.start(work, 2)
        await asyncio.sleep(2)
        ends = []
        for run in runs:
            await run.signal("approved")
            ends.append(await end_of(run))
        return ends

    assert (fleet.run(main), LOG) == ([("succeeded", None)] * 4, ["bill"] * 4)
