"""Queries, continuing as new, time limits, and the other ways to start a run."""

import asyncio
import contextlib
import random

import pytest

from quorate.kernel.errors import Refused, UsageError
from quorate.races.cluster import Fleet
from quorate.services import KeyReused
from quorate.services.workflows import (
    Failed,
    answer,
    continue_as_new,
    current_step,
    first,
    logger,
    signal,
    signal_keys,
    sleep,
    step,
    workflow,
)
from quorate.services.workflows.history import Event
from quorate.sim import World

pytestmark = pytest.mark.slow


@pytest.fixture
def fleet():
    with World(1) as world:
        yield Fleet(world)


async def put_back(item: str) -> None:
    current_step().tx.execute("RPUSH", "undone", item)


@step(attempts=20, undo=put_back)
async def reserve(item: str) -> None:
    await asyncio.sleep(0.2)
    current_step().tx.execute("HSET", "keys", current_step().key, item)


@workflow
async def cart(items: list[str]) -> list[str]:
    answer("count", lambda item=None: len(items) if item is None else items.count(item))
    for _ in range(3):
        item = await signal("add", str, within="1h")
        if item == "checkout":
            return items
        logger.warning("adding %s", item)
        items.append(item)
        await first(reserve(item), sleep(0.1))  # the step may still run when the history ends
    with contextlib.suppress(Exception):
        continue_as_new(items)
    return ["not reached"]


def test_concurrent_signals_with_start_make_one_run_and_a_query_sees_them_without_a_worker(fleet, caplog):
    async def main(db):
        runs = await asyncio.gather(
            *(db.signal_with_start(cart, [], id="ann", signal="add", value=item, key=item) for item in "aab")
        )
        assert (await runs[0].query("count"), await runs[0].query("count", "c")) == (1, 0)
        db.workflow_worker(cart)
        await runs[0].signal("add", "checkout")
        assert sorted(await runs[0]) == ["a", "b"]
        assert await runs[0].query("count") == 2
        with pytest.raises(Refused, match=r"answers the queries \['count'\]"):
            await runs[0].query("total")
        with pytest.raises(UsageError, match="needs the code"):
            await db.workflow_run("cart", "ann").query("count")
        with pytest.raises(Refused, match="'succeeded'"):
            await db.signal_with_start(cart, [], id="ann", signal="add")

    fleet.run(main)
    assert sorted(one.message for one in caplog.records if one.name == logger.name) == ["adding a", "adding b"]


@pytest.mark.parametrize("seed", range(3))
def test_a_run_that_continues_as_new_loses_no_signal_under_faults(seed):
    items = [f"item {number}" for number in range(14)]

    async def work(db):
        db.workflow_worker(cart, lease=2)

    async def main(db):
        run = await db.start(cart, [])
        for item in (*items, "checkout"):
            await run.signal("add", item)
        fleet.start(work, 2)
        await fleet.disturb(random.Random(seed), 3, length_s=3)
        assert await run == items
        assert len(await run.steps()) < 10
        cart.replay(await run.export())
        done = await db.execute("HVALS", "keys")
        assert len(done) == len(set(done)) > 9, "each step has its own key"
        return await db.execute("EXISTS", "undone")

    with World(seed) as world:
        fleet = Fleet(world)
        assert fleet.run(main, timeout_s=300) == 0


def test_a_signal_is_ignored_if_an_earlier_history_has_used_its_key(fleet):
    """The keys of unread signals are not used yet, so those signals arrive in the next history."""

    @workflow
    async def collect(items: list[str]) -> list[str]:
        answer("items", lambda: "".join(items))
        for _ in range(3):
            items += [await signal("add", str)]
        if len(items) == 6:
            await sleep(10)
        if len(items) < 9:
            continue_as_new(items)
        return items

    async def send(run, items):
        for item in items:
            await run.signal("add", item, key=item)

    async def main(db):
        run = await db.start(collect, [])
        await send(run, "abcdab")
        assert await run.query("items") == "abcd"
        worker = db.workflow_worker(collect)
        await asyncio.sleep(3)
        await worker.stop()
        await send(run, "cdea")
        assert await run.query("items") == "abcde"
        db.workflow_worker(collect)
        await send(run, "fgh")
        await asyncio.sleep(15)
        await send(run, "afgi")
        assert await run == list("abcdefghi")
        collect.replay(await run.export())

    fleet.run(main)


@workflow
async def subscription(paid: str) -> None:
    answer("paid", lambda: paid)
    month = await signal("pay", str)
    continue_as_new(paid + month, forget_signal_keys=month == "z")


def test_keys_of_signals_can_be_forgotten_and_a_dropped_signal_is_logged(fleet, caplog):
    async def main(db):
        run = await db.start(subscription, "")
        for months, paid in [("ab", "ab"), ("azaba", "abzab"), ("zz", "abzabzz")]:
            for month in months:
                await run.signal("pay", month, key=month)
            assert await run.query("paid") == paid
            worker = db.workflow_worker(subscription)
            await asyncio.sleep(3)
            await worker.stop()
            assert await run.query("paid") == paid

    fleet.run(main)
    assert ["the key 'a'" in line for line in caplog.messages if "forget_signal_keys=True" in line] == [True, True]


def test_a_query_is_right_although_a_worker_forgets_the_keys_meanwhile(fleet, monkeypatch):
    remembered_among = signal_keys.remembered_among

    async def main(db):
        async def work():
            worker = db.workflow_worker(subscription)
            await asyncio.sleep(3)
            await worker.stop()

        async def overtaken(*args):
            await work()
            return await remembered_among(*args)

        run = await db.start(subscription, "")
        await run.signal("pay", "a", key="a")
        await work()
        for month in "az":
            await run.signal("pay", month, key=month)
        monkeypatch.setattr(signal_keys, "remembered_among", overtaken)
        return await run.query("paid")

    assert fleet.run(main) == "az"


def test_a_workflow_keeps_a_parameter_with_the_name_of_that_option(fleet):
    @workflow
    async def own(forget_signal_keys: str) -> str:
        return forget_signal_keys or continue_as_new(forget_signal_keys="passed on")

    async def main(db):
        db.workflow_worker(own)
        return await (await db.start(own, ""))

    assert fleet.run(main) == "passed on"


def test_a_run_keeps_the_latest_keys_of_signals_for_a_limited_time(fleet, monkeypatch):
    monkeypatch.setattr(signal_keys, "KEY_COUNT_MAX", 4)
    monkeypatch.setattr(signal_keys, "_KEEP_S", 30)

    async def main(db):
        db.workflow_worker(cart)
        run = await db.start(cart, [])
        for item in "abcdefcb":
            await run.signal("add", item, key=item)
            await asyncio.sleep(1)
        await asyncio.sleep(60)
        await run.signal("add", "f", key="f")
        await run.signal("add", "checkout")
        return await run

    assert fleet.run(main, timeout_s=120) == list("abcdefbf")


def test_a_cancellation_reaches_a_run_while_it_continues_as_new(fleet):
    @workflow
    async def endless() -> None:
        await first(reserve("x"), sleep(0))
        continue_as_new()

    async def main(db):
        db.workflow_worker(endless)
        for wait_s in (0.05, 0.1, 0.15, 1):
            run = await db.start(endless)
            await asyncio.sleep(wait_s)
            await run.cancel()
            with pytest.raises(Failed, match="Cancelled"):
                await run

    fleet.run(main, timeout_s=30)


def test_a_run_starts_only_if_its_transaction_commits(fleet):
    async def main(db):
        with contextlib.suppress(ZeroDivisionError):
            async with db.transaction() as tx:
                await db.start_in(tx, cart, [], id="never")
                raise ZeroDivisionError
        async with db.transaction() as tx:
            tx.put("order", "placed")
            await db.start_in(tx, cart, ["tea"], id="ann")
            with pytest.raises(KeyReused):
                await db.start_in(tx, cart, ["other", "items"], id="ann")
            run = await db.start_in(tx, cart, ["tea"], id="ann")
        return [info.address.id async for info in db.workflow_runs()], await run.query("count", "tea")

    assert fleet.run(main) == (["ann"], 1)


def test_a_run_fails_and_is_undone_at_its_time_limit_also_as_a_child(fleet):
    @workflow(timeout="1m")
    async def limited(wait_s: float) -> None:
        await reserve(f"{wait_s:g}")
        await sleep(wait_s)

    @workflow
    async def parent() -> None:
        await limited(80)

    async def main(db):
        db.workflow_worker(limited, parent)
        await (await db.start(limited, 1))
        assert (await db.queue("workflow.limited").counts()).delayed == 0
        for run in (await db.start(limited, 70), await db.start(parent)):
            with pytest.raises(Failed, match="TimeoutError: the run did not end within 60 s"):
                await run
            assert await run.status() == "failed"
        return sorted(await db.execute("LRANGE", "undone", 0, -1))

    assert fleet.run(main) == [b"70", b"80"]


def test_a_history_with_more_keys_than_are_kept_continues(fleet):
    """All of them go into one command."""
    events = [Event("started"), *(Event("signalled", key=f"key {number}") for number in range(12_000))]

    async def main(db):
        async with db.transaction() as tx:
            signal_keys.remember(tx, b"keys", events, [])
        return await db.execute("ZCARD", "keys")

    assert fleet.run(main) == 10_000
