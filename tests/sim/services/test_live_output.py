"""Steps emit values, and readers follow runs."""

import asyncio
import contextlib
import json
import random
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from math import inf

import pytest

from quorate.kernel.errors import Refused, UsageError
from quorate.races.cluster import Fleet
from quorate.services import Limit
from quorate.services.workflows import (
    Failed,
    Output,
    current_step,
    step,
    workflow,
)
from quorate.sim import World
from tests.searches import search

pytestmark = pytest.mark.slow


@pytest.fixture(params=search([1, 3], quick_count=1), ids=["one group", "three groups"])
def fleet(request):
    with World(1) as world:
        yield Fleet(world, group_count=request.param)


def now():
    return asyncio.get_running_loop().time()


def shown(items):
    """Return what a reader has in the end, by path."""
    texts = {}
    for item in items:
        texts[item.path] = "" if item.is_reset else texts.get(item.path, "") + item.value
    return list(texts.values())


async def write(text: str, fails_first: bool = False) -> None:
    for letter in text:
        current_step().emit(letter)
        await asyncio.sleep(0.3)
    if fails_first and current_step().number == 1:
        raise OSError("cut off")


plain, limited = step(attempts=20)(write), step(name="limited", limit=Limit(concurrency=1), attempts=20)(write)


@workflow(keep=30)
async def chat(fails_first: bool) -> None:
    await plain("hello", fails_first)
    await limited("world", fails_first)


def test_a_reader_gets_values_while_the_step_runs_continues_after_its_last_and_ends_with_the_run(fleet):
    async def main(db):
        db.workflow_worker(chat)
        run = await db.start(chat, False)
        async with contextlib.aclosing(run.follow(str)) as items:
            first = await anext(items)
        assert (first.step, first.path, first.attempt, first.value) == ("write", "1", 1, "h")
        assert (await run.steps())[0].status == "started"
        rest = [item async for item in db.workflow_run("chat", run.id).follow(after=first.id)]
        assert (shown(rest), await run.status()) == (["ello", "world"], "succeeded")
        assert [item async for item in run.follow()] == [first, *rest]
        with pytest.raises(UsageError, match="id of an earlier item"):
            await anext(run.follow(after="7"))
        await asyncio.sleep(31)
        assert not await db.execute("EXISTS", run._records.key(run.id, "output"))
        with pytest.raises(Refused):
            await anext(run.follow())

    fleet.run(main)


def test_a_reader_learns_that_an_attempt_or_a_restart_has_begun_again(fleet):
    async def main(db):
        db.workflow_worker(chat)
        run = await db.start(chat, True)
        items = [item async for item in run.follow()]
        assert [(item.path, item.attempt) for item in items if item.is_reset] == [("1", 2), ("2", 2)]
        await run.restart("limited")
        items += [item async for item in run.follow(after=items[-1].id)]
        assert (shown(items), len(items)) == (["hello", "world"], 34)

    fleet.run(main)


def test_an_attempt_that_succeeds_without_output_voids_that_of_earlier_ones(fleet):
    @step
    async def once() -> None:
        if current_step().number == 1:
            current_step().emit("wrong")
            raise OSError

    @workflow
    async def flow() -> None:
        await once()

    async def main(db):
        db.workflow_worker(flow)
        return [item.value async for item in (await db.start(flow)).follow()]

    assert fleet.run(main) == ["wrong", None]


@pytest.mark.parametrize("seed", search(range(12), quick_count=1))
def test_a_reader_ends_with_each_value_once_under_faults(seed):
    """A worker that was paused wakes up within its old attempt, and writes have lost replies."""

    async def work(db):
        db.workflow_worker(chat, lease=1)

    async def main(db):
        fleet.start(work, 2)
        runs = [await db.start(chat, True) for _ in range(3)]

        async def read(run):
            return shown([item async for item in run.follow()])

        *texts, _ = await asyncio.gather(*map(read, runs), fleet.disturb(random.Random(seed), 4, length_s=2.5))
        assert texts == [["hello", "world"]] * 3

    with World(seed) as world:
        fleet = Fleet(world)
        fleet.run(main)


def test_a_failed_attempt_has_the_traceback_of_the_application(fleet):
    @step(attempts=1)
    async def convert() -> None:
        try:
            {}["currency"]
        except KeyError as cause:
            raise ValueError("x" * 9_000) from cause

    @workflow
    async def flow() -> None:
        await convert()

    async def main(db):
        db.workflow_worker(flow)
        with pytest.raises(Failed):
            await (run := await db.start(flow))
        return (await run.steps())[0].attempts[0].traceback

    text = fleet.run(main)
    assert all(part in text for part in (f'File "{__file__}"', '{}["currency"]', "KeyError: 'currency'", "ValueError"))
    assert "steps.py" not in text


def test_an_item_with_any_value_is_one_line_of_json():
    @dataclass
    class Paid:
        amount: Decimal
        on: date
        shares: dict[int, float]
        note: str

    item = Output(
        "1-0", "pay", "2", 1, is_reset=False, value=Paid(Decimal("10.50"), date(2026, 5, 1), {7: inf}, "a\nb")
    )
    value = {"amount": "10.50", "on": "2026-05-01", "shares": {"7": None}, "note": "a\nb"}
    assert [json.loads(line) for line in item.to_json().splitlines()] == [item._asdict() | {"value": value}]
