"""The count of a chord, while parts are delivered again, their processes die, and nodes fail."""

import asyncio
import contextlib
import random

import pytest

from quorate.celery.chord_counts import ChordCount
from quorate.races.cluster import Fleet
from quorate.services import OUTAGES
from quorate.sim import ProgramFailed, World
from tests.searches import search
from tests.sim.sql.test_planted_bugs import plant

pytestmark = pytest.mark.slow

PARTS = ("a", "b", "c")


async def patiently(step):
    while True:
        with contextlib.suppress(*OUTAGES):
            return await step()
        await asyncio.sleep(0.5)


async def run_chord(db, rng, name):
    """Return the calls of the callback: which part made each, and with what."""
    count = ChordCount(b"{chords}:" + name, 3600)
    calls = []

    async def deliver(part):
        results = await patiently(lambda: count.end_part(db, part, part.upper(), is_success=True))
        if results is not None:
            await asyncio.sleep(0.005)
            calls.append((part, results))
            await patiently(lambda: count.finish(db, part))

    async def deliver_until_acknowledged(part):
        await asyncio.sleep(rng.random() * 0.05)
        for _ in range(rng.randint(0, 2)):
            with contextlib.suppress(TimeoutError):  # its process dies
                await asyncio.wait_for(deliver(part), rng.random() * 0.04)
        await deliver(part)

    await patiently(lambda: count.begin(db))
    first = asyncio.ensure_future(deliver_until_acknowledged(PARTS[0]))
    await patiently(lambda: count.add_part(db, "added"))
    await patiently(lambda: count.set_size(db, len(PARTS)))
    await asyncio.gather(first, *map(deliver_until_acknowledged, (*PARTS[1:], "added")))
    return calls


def run_under_faults(seed):
    rng = random.Random(seed)

    async def story(db):
        faults = asyncio.ensure_future(fleet.disturb(rng, 3, length_s=2))
        for number in range(40):
            calls = await run_chord(db, rng, b"%d" % number)
            assert len({part for part, _ in calls}) == 1, "exactly one part calls the callback"
            assert all(results == {part: part.upper().encode() for part in (*PARTS, "added")} for _, results in calls)
            await asyncio.sleep(0.1)
        await faults

    with World(seed) as world:
        fleet = Fleet(world)
        fleet.start(lambda _db: asyncio.sleep(0))
        fleet.run(story, timeout_s=400)


@pytest.mark.parametrize("seed", search(range(20), quick_count=1))
def test_one_part_calls_the_callback_with_all_results(seed):
    run_under_faults(seed)


@pytest.mark.parametrize(
    ("method", "right", "wrong"),
    [
        (ChordCount._claim, 'task_id, "NX")', "task_id)"),
        (ChordCount.end_part, "int(size) + added_count", "int(size)"),
    ],
)
def test_a_planted_bug_is_found(monkeypatch, method, right, wrong):
    plant(monkeypatch, method, right, wrong)
    with pytest.raises((AssertionError, ProgramFailed)):
        run_under_faults(0)


def test_a_frozen_chord_runs_again_although_its_first_caller_finishes_late():
    async def story(db):
        count = ChordCount(b"{chords}:frozen", None)
        await count.set_size(db, 1)
        assert await count.end_part(db, "a", "first", is_success=True) == {"a": b"first"}
        await count.begin(db)
        await count.set_size(db, 1)
        await count.finish(db, "a")
        assert await count.end_part(db, "a", "second", is_success=True) == {"a": b"second"}
        await count.finish(db, "a")
        assert await count.end_part(db, "a", "repeated", is_success=True) is None

    with World(1) as world:
        Fleet(world).run(story)
