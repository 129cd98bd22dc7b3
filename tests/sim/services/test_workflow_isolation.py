"""What the code of a workflow shares with its worker and its other branches."""

import asyncio
import contextvars
import json
import logging

import pytest

from quorate.races.cluster import Fleet
from quorate.services.workflows import Failed, Paused, Undo, first, parallel, signal, sleep, step, workflow
from quorate.sim import World

pytestmark = pytest.mark.slow
tenant = contextvars.ContextVar("tenant", default="none")
LOG = []


def outcome(definition, drive=None):
    """Run a workflow; return its result or its error. Its history must replay."""

    async def main(db):
        db.workflow_worker(definition)
        run = await db.start(definition)
        if drive is not None:
            await drive(db, run)
        try:
            result = await run
        except (Failed, Paused) as error:
            return error
        definition.replay(await run.export())
        return result

    LOG.clear()
    with World(1) as world:
        return Fleet(world).run(main, timeout_s=60)


async def refund() -> None:
    LOG.append(f"refund {tenant.get()}")


@step(undo=refund)
async def bill() -> str:
    seen = tenant.get()
    tenant.set("changed by a step")
    return seen


def test_each_branch_has_its_own_context_variables_and_its_steps_get_copies():
    async def for_tenant(name):
        inherited, token = tenant.get(), tenant.set(name)
        await sleep(1)
        seen = [inherited, await bill(), tenant.get()]
        tenant.reset(token)
        return seen

    @workflow
    async def monthly() -> None:
        tenant.set("all")
        LOG[:] = [await parallel(for_tenant, "ab"), tenant.get()]
        raise Undo("see the undo steps")

    assert isinstance(outcome(monthly), Failed)
    assert LOG[:2] == [[["all", "a", "a"], ["all", "b", "b"]], "all"]
    assert "refund a" in LOG


async def with_timeout():
    async with asyncio.timeout(5):
        await sleep(10)


async def with_task_group():
    async with asyncio.TaskGroup():
        await sleep(1)


async def with_caught_error():
    try:
        asyncio.get_running_loop().call_later(1, print)
    except Exception:
        await sleep(1)


async def with_task():
    LOG.append(asyncio.create_task(asyncio.sleep(1)))


@pytest.mark.parametrize(
    ("code", "feature"),
    [
        (with_timeout, "asyncio.timeout"),
        (with_task_group, "asyncio.TaskGroup"),
        (with_task, "asyncio.create_task"),
        (with_caught_error, "the event loop's call_later"),
        (lambda: asyncio.sleep(1), "asyncio.sleep"),
        (lambda: asyncio.wait_for(sleep(9), 1), "asyncio."),
        (lambda: asyncio.Queue().get(), "asyncio.Queue"),
        (lambda: asyncio.to_thread(print), "asyncio.to_thread"),
    ],
)
def test_a_use_of_asyncio_pauses_the_run_and_is_named(code, feature):
    @workflow
    async def careless() -> None:
        await bill()
        await code()

    error = outcome(careless)
    assert (type(error), LOG) == (Paused, [])
    assert f"({feature}" in str(error)
    assert __file__ in str(error)


def test_a_log_handler_may_use_the_loop():
    handler, log = logging.Handler(), logging.Logger("test")
    handler.emit = lambda record: asyncio.get_running_loop().call_soon(LOG.append, record.msg)
    log.addHandler(handler)

    @workflow
    async def chatty() -> str:
        log.warning("begun")
        return await bill()

    assert (outcome(chatty), set(LOG)) == ("none", {"begun"})


def test_a_typo_pauses_the_run_until_corrected_code_resumes_it():
    @workflow(name="shop")
    async def wrong() -> str:
        return (await bill()).uper()

    @workflow(name="shop")
    async def right() -> str:
        return (await bill()).upper()

    async def deploy(db, run):
        with pytest.raises(Paused, match=r"AttributeError: .*'uper' \(at .*test_workflow_isolation.py:\d+\)"):
            await run
        await db.stop_workers()
        db.workflow_worker(right)
        await run.resume()
        LOG.append(await run)
        wrong.function = right.function

    assert (outcome(wrong, deploy), LOG) == ("NONE", ["NONE"])


@pytest.mark.parametrize(("pause_on", "kind", "log"), [((), Failed, ["refund none"]), (Exception, Paused, [])])
def test_a_workflow_chooses_the_errors_that_pause_it(pause_on, kind, log):
    @workflow(pause_on=pause_on)
    async def shop() -> None:
        (await bill()).uper()

    @workflow(pause_on=pause_on)
    async def sold_out() -> None:
        raise Undo("sold out")

    assert (type(outcome(shop)), LOG) == (kind, log)
    assert type(outcome(sold_out)) is Failed


@workflow
async def remind() -> str:
    for _ in range(4):
        approval = signal("approved")
        if await first(approval, sleep(2)) is approval:
            return "approved"
    return "never approved"


@workflow
async def wait_again() -> str:
    approval = signal("approved")
    await first(approval, sleep(1))
    await sleep(5)
    return await approval


@workflow
async def race_again() -> str:
    approval = signal("approved")
    while await first(approval, sleep(1)) is not approval:
        await sleep(5)
    return await approval


@pytest.mark.parametrize("definition", [remind, wait_again, race_again], ids=lambda one: one.name)
def test_a_wait_that_has_lost_a_race_takes_a_signal_only_if_it_is_awaited_again(definition):
    async def approve(_db, run):
        await asyncio.sleep(3)
        await run.signal("approved", "approved")

    assert outcome(definition, approve) == "approved"


def test_a_history_in_which_such_a_wait_took_the_signal_still_replays():
    def event(event_type, path, kind):
        return {"type": event_type, "path": path, "kind": kind, "name": "approved" if kind == "signal" else kind}

    rounds = [event("started", "1", "signal"), event("started", "2", "sleep"), event("succeeded", "2", "sleep")]
    rounds += [event("started", "3", "signal"), event("started", "4", "sleep")]
    taken = [{"type": "signalled", "name": "approved", "data": True}, event("succeeded", "1", "signal")]
    later = [event("succeeded", "4", "sleep"), event("started", "5", "signal")]
    assert (
        remind.replay(json.dumps([{"type": "started", "name": "remind", "data": []}, *rounds, *taken, *later])) is None
    )
