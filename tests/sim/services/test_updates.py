"""Updates and conditions."""

import asyncio
import contextlib
import functools
from dataclasses import dataclass

import pytest

from quorate.kernel.errors import Refused
from quorate.races.cluster import Fleet
from quorate.services.running import OUTAGES
from quorate.services.workflows import (
    Failed,
    Paused,
    branch,
    continue_as_new,
    current_step,
    is_updating,
    on_update,
    signal,
    sleep,
    step,
    wait_until,
    workflow,
)
from quorate.sim import World
from tests.searches import search

pytestmark = pytest.mark.slow


@pytest.fixture
def fleet():
    with World(1) as world:
        yield Fleet(world)


@dataclass
class Amount:
    cents: int


@step(attempts=50)
async def book(cents: int) -> None:
    await asyncio.sleep(0.3)
    current_step().tx.execute("RPUSH", "booked", cents)


@workflow
async def account(total: int) -> int:
    is_busy, is_closed, count = False, False, 0

    async def deposit(amount: Amount) -> Amount:
        nonlocal total, is_busy, count
        if amount.cents <= 0:
            raise ValueError("not positive")
        await wait_until(lambda: not is_busy)
        is_busy, before = True, total
        await book(amount.cents)
        total, is_busy, count = before + amount.cents, False, count + 1
        return Amount(total)

    def close(*, value: bool) -> None:
        nonlocal is_closed
        is_closed = value

    on_update("deposit", deposit)
    on_update("close", functools.partial(close, value=True))
    await wait_until(lambda: (is_closed or count >= 3) and not is_updating())
    if not is_closed:
        continue_as_new(total)
    return total


def test_an_update_returns_the_result_or_the_error_of_its_function_and_the_run_continues(fleet):
    async def main(db):
        db.workflow_worker(account)
        run = await db.start(account, 10)
        assert await run.update("deposit", Amount(5), kind=Amount, key="a") == Amount(15)
        for args, error in [
            (("deposit", Amount(0)), "ValueError: not positive"),
            (("deposit", "five"), "BadPayload: the argument 'amount'"),
            (("deposit",), "the arguments do not fit"),
            (("withdraw", 1), r"handles the updates \['close', 'deposit'\], not 'withdraw'"),
        ]:
            with pytest.raises(Failed, match=error):
                await run.update(*args)
        assert "withdraw" not in await run.export()
        assert await run.update("close") is None
        assert await run == 15
        account.replay(await run.export())
        assert await run.update("deposit", Amount(5), key="a") == {"cents": 15}
        with pytest.raises(Refused, match="but it is succeeded"):
            await run.update("close")

    fleet.run(main)


def test_of_the_branches_that_wait_for_one_condition_only_one_continues_at_a_time(fleet):
    async def main(db):
        db.workflow_worker(account)
        run = await db.start(account, 0)
        totals = await asyncio.gather(*(run.update("deposit", Amount(1), kind=Amount) for _ in range(4)))
        assert sorted(total.cents for total in totals) == [1, 2, 3, 4]

    fleet.run(main)


@pytest.mark.parametrize("seed", search(range(20), quick_count=1))
def test_each_update_runs_once_while_workers_die_and_the_run_continues_as_new(seed):
    async def work(db):
        db.workflow_worker(account, lease=2)

    async def main(db):
        async def deposit(number):
            await asyncio.sleep(number * 0.7)
            while True:
                with contextlib.suppress(TimeoutError, *OUTAGES):
                    return (await run.update("deposit", Amount(1), key=str(number), timeout=1))["cents"]

        async def crash():
            for _ in range(4):
                await asyncio.sleep(db.executor.rng.random() * 3)
                await fleet.strike("crash", db.executor.rng.choice(hosts))

        run = await db.start(account, 0)
        *totals, _ = await asyncio.gather(*map(deposit, [*range(12), *range(12)]), crash())
        assert sorted(totals[:12]) == list(range(1, 13))
        assert totals[:12] == totals[12:]
        assert [await deposit(0), await db.execute("LLEN", "booked")] == [totals[0], 12]
        assert (await run.history())[0].attempt > 1

    with World(seed) as world:
        fleet = Fleet(world)
        hosts = fleet.start(work, 2)
        fleet.run(main)


def test_a_caller_learns_that_the_run_has_ended_or_is_paused(fleet):
    @workflow
    async def waiting() -> None:
        on_update("slow", lambda: sleep("1h"))
        on_update("typo", lambda: "".uper())
        await signal("end")

    async def main(db):
        ending, unread, pausing = [await db.start(waiting) for _ in range(3)]
        await unread.signal("end")
        calls = [asyncio.create_task(run.update("slow")) for run in (ending, unread)]
        await asyncio.sleep(1)
        await ending.signal("end")
        db.workflow_worker(waiting)
        for call, error in zip(calls, ["was abandoned", "has ended without an answer"], strict=True):
            with pytest.raises(Failed, match=error):
                await call
        with pytest.raises(Paused, match="uper"):
            await pausing.update("typo")

    fleet.run(main)


def make_gate(needed):
    @workflow(name="gate")
    async def gate() -> list[bool]:
        votes = []

        async def listen():
            while True:
                votes.append(await signal("vote"))

        branch(listen)
        return [await wait_until(lambda: len(votes) >= count, within="1m") for count in (0, needed, 9)]  # noqa: B023

    return gate


def test_a_condition_ends_when_it_is_true_or_at_its_time_limit_and_a_changed_one_does_not_replay(fleet):
    gate = make_gate(2)

    async def main(db):
        db.workflow_worker(gate)
        run = await db.start(gate)
        for _ in range(2):
            await asyncio.sleep(1)
            await run.signal("vote")
        await asyncio.sleep(1)
        assert (await db.queue("workflow.gate").counts()).delayed == 1
        assert await run == [True, True, False]
        gate.replay(history := await run.export())
        with pytest.raises(Paused, match="condition"):
            make_gate(3).replay(history)

    fleet.run(main)


@pytest.mark.parametrize(
    ("condition", "error"),
    [
        (True, "needs a plain function"),
        (lambda: sleep(1), "may only read variables"),
        (continue_as_new, "may only read variables"),
        (lambda: 1 / 0, "ZeroDivisionError"),
    ],
)
def test_the_error_of_a_condition_is_raised_where_it_is_awaited(fleet, condition, error):
    @workflow(fail_on=Exception)
    async def waiting() -> None:
        await wait_until(condition)

    async def main(db):
        db.workflow_worker(waiting)
        with pytest.raises(Failed, match=error):
            await (await db.start(waiting))

    fleet.run(main)
