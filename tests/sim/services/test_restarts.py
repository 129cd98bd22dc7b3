"""Restarting a run from a step, and its time line."""

import asyncio
import contextlib

import pytest

from quorate.kernel.errors import Refused
from quorate.races.cluster import Fleet
from quorate.services.workflows import Failed, Paused, Undo, current_step, parallel, signal, sleep, step, workflow
from quorate.sim import World

pytestmark = pytest.mark.slow
LOG, KEYS, BROKEN = [], [], set()


@pytest.fixture
def fleet():
    for each in (LOG, KEYS, BROKEN):
        each.clear()
    with World(1) as world:
        yield Fleet(world)


async def work(name: str, takes_s: float = 0) -> str:
    LOG.append(name)
    KEYS.append(current_step().key)
    await asyncio.sleep(takes_s)
    if name in BROKEN:
        raise OSError(name)
    return name


async def take_back(name: str, takes_s: float = 0) -> None:
    LOG.append(f"-{name}")
    assert current_step().undoes.key in KEYS


plain, undoable = step(attempts=1)(work), step(attempts=1, undo=take_back, name="book")(work)


@workflow
async def child(name: str, takes_s: float) -> str:
    return await plain(name, takes_s)


def play(fleet, function, broken, *restart, before=None, **options):
    """Run a workflow to its end, mend what is broken, and restart it. Return the path, the result and the new log."""
    flow = workflow(keep=10, timeout=30)(function)

    async def main(db):
        BROKEN.update(broken)
        db.workflow_worker(flow, child)
        run = await db.start(flow)
        if before:
            await before(run)
        with contextlib.suppress(Failed, Paused):
            await run
        BROKEN.clear()
        LOG.clear()
        path = await run.restart(*restart, **options)
        with pytest.raises(Refused, match="'running'"):
            await run.restart()
        result = await run
        flow.replay(await run.export())
        assert (await db.workflow_counts(flow))[flow.name] == {
            "running": 0, "paused": 0, "succeeded": 1, "failed": 0, "cancelled": 0
        }  # fmt: skip
        assert len(set(KEYS)) == len(KEYS), "another service may refuse a key that it has seen"
        return path, result, " ".join(LOG)

    return fleet.run(main, timeout_s=100)


async def three():
    result = await plain("a") + await plain("b") + await plain("c")
    await sleep(12)  # longer than the retention
    return result


async def saga():
    return await plain("a") + await undoable("b") + await plain("c")


def test_a_failed_run_restarts_at_the_step_that_failed(fleet):
    assert play(fleet, three, "b") == ("2", "abc", "b c")


def test_also_if_the_workflow_raises_another_error_for_it(fleet):
    async def translating():
        try:
            return await plain("a") + await plain("b")
        except Failed:
            raise Undo("no payment") from None

    assert play(fleet, translating, "b") == ("2", "ab", "b")


def test_a_run_that_has_succeeded_restarts_at_any_step(fleet):
    assert play(fleet, three, "", "3") == ("3", "abc", "c")


def test_steps_that_were_undone_run_again(fleet):
    assert play(fleet, saga, "c") == ("2", "abc", "b c")


@pytest.mark.parametrize(
    ("name", "text"), [("3", "step 2 'book' was undone"), ("work", "2 steps have"), ("2-undo", "has no step")]
)
def test_a_restart_is_refused_with_its_reason(fleet, name, text):
    with pytest.raises(Refused, match=text):
        play(fleet, saga, "c", name)


def test_concurrent_steps_children_and_timers_keep_their_outcomes(fleet):
    async def mixed():
        others = [plain("slow", 1), child("kid", 1), sleep(1), sleep(6)]
        await sleep(0.5)
        result = await plain("bad", 2)
        return [result] + [await each for each in others]

    assert play(fleet, mixed, ["bad"]) == ("6", ["bad", "slow", "kid", None, None], "bad")


def test_a_child_that_was_cancelled_runs_again(fleet):
    async def parent():
        await plain("a")
        kid = child("kid", 3)
        return await plain("bad", 1) + await kid

    path, result, log = play(fleet, parent, ["bad"])
    assert (path, result, sorted(log.split())) == ("2", "badkid", ["bad", "kid"])


def test_parallel_continues_at_the_item_that_failed(fleet):
    async def batch():
        return "".join(await parallel(lambda name: plain(name, 1), "abcdef", concurrency=2))

    assert play(fleet, batch, "e")[1:] == ("abcdef", "e"), "f has succeeded beside the failure"


@pytest.mark.parametrize(("keep_signals", "expected"), [(True, "yes"), (False, None)])
def test_signals_arrive_again(fleet, keep_signals, expected):
    async def approval():
        await plain("a", 1)
        return await signal("ok", within=2)

    async def approve(run):
        await asyncio.sleep(1.5)
        await run.signal("ok", "yes", key="once")

    assert play(fleet, approval, "", "work", before=approve, keep_signals=keep_signals) == ("1", expected, "a")


@pytest.mark.parametrize("error", [Undo, NameError, None])
def test_a_run_that_failed_paused_or_was_cancelled_between_steps_repeats_none(fleet, error):
    async def checked():
        await plain("a")
        await sleep(2)
        if BROKEN:
            raise error
        return await plain("b")

    async def cancel(run):
        await asyncio.sleep(1.5)
        await run.cancel()

    assert play(fleet, checked, "x", before=None if error else cancel) == ("", "b", "b")


def test_the_time_line_has_every_attempt(fleet):
    @step(delays=[4])
    async def flaky(_name: str) -> None:
        await asyncio.sleep(1)
        if current_step().number < 2:
            raise OSError("busy")

    @workflow
    async def flow(name: str) -> None:
        await flaky(name)
        await sleep(2)

    async def main(db):
        db.workflow_worker(flow)
        await (run := await db.start(flow, "x"))
        return await run.info(), await run.steps(), await run.arguments()

    info, (call, pause), arguments = fleet.run(main)
    assert [(each.number, round(each.ended_at - each.started_at), str(each.error)) for each in call.attempts] == [
        (1, 1, "OSError: busy"),
        (2, 1, "None"),
    ]
    assert 4 <= call.attempts[1].started_at - call.attempts[0].ended_at < 5.5
    assert info.started_at <= call.started_at < call.ended_at <= pause.started_at < pause.ended_at <= info.ended_at
    assert arguments == (["x"], {})


async def pages():
    return "".join(await parallel(lambda name: plain(name, 5 if name == "c" else 1), "abcdefgh", concurrency=3))


def test_only_the_step_that_failed_runs_again(fleet):
    """The later pages may have written rows, which a new key would write again."""
    assert play(fleet, pages, "c")[1:] == ("abcdefgh", "c")


def test_a_named_step_runs_again_with_all_later_ones(fleet):
    assert sorted(play(fleet, pages, "c", "1.3.1")[2].split()) == list("cdefgh")


def test_a_later_step_runs_again_if_it_was_undone_or_gets_other_arguments(fleet):
    async def mixed():
        slow = plain("bad", 5)
        await plain("same")
        await undoable("undone")
        await plain("old" if BROKEN else "new")
        return await slow

    assert play(fleet, mixed, ["bad"])[1:] == ("bad", "bad undone new")
