"""Locks that wait for each other are detected, and waits that can end are left alone."""

import asyncio
import contextlib

import pytest

from quorate.kernel.errors import LockCycle
from quorate.races.cluster import Fleet
from quorate.sim import World

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("count", "fault"), [(1, None), (2, None), (3, "crash leader")])
def test_exactly_one_process_of_a_circle_gets_an_error(count, fault):
    names, holding, outcomes = iter(range(count)), [], []

    async def dine(db):
        own = next(names)
        try:
            async with db.lock(f"own-{own}"), db.lock(f"fork-{own}") as held:
                holding.append(held.fencing_token)
                while len(holding) < count:
                    await asyncio.sleep(0.1)
                await asyncio.sleep(0.05 * sorted(holding).index(held.fencing_token))  # the oldest sees it first
                async with db.lock(f"fork-{(own + 1) % count}"):
                    outcomes.append("")
        except LockCycle as error:
            assert held.fencing_token == max(holding)
            outcomes.append(str(error))

    async def main(db):
        await db.put("ready", 1)
        hosts = fleet.start(dine, count)
        if fault:
            await asyncio.sleep(1.2)
            await fleet.strike(fault, hosts[0], length_s=1)
        while len(outcomes) < count:
            await asyncio.sleep(0.1)

    with World(count) as world:
        fleet = Fleet(world, group_count=2 if count == 2 else 1)
        fleet.run(main, timeout_s=20)
    [error] = filter(None, outcomes)
    assert error.count(" → ") == count
    assert all(f"'fork-{number}'" in error for number in range(count))


async def nest(db, outer, inner):
    async with outer:
        await asyncio.sleep(0.2)
        async with inner:
            return True


async def hold(lock, length_s):
    async with lock:
        await asyncio.sleep(length_s)
    return True


async def a_task_that_the_block_started(db):
    async with db.lock("a"):
        task = asyncio.create_task(hold(db.lock("a"), 0))
        await asyncio.sleep(3)
    return [await task]


async def a_semaphore_with_another_holder(db):
    return await asyncio.gather(
        hold(db.semaphore("s", 2), 3),
        nest(db, db.semaphore("s", 2), db.lock("a")),
        nest(db, db.lock("a"), db.semaphore("s", 2)),
    )


async def a_wait_that_has_ended(db):
    """Its record is still there when the other task begins to wait."""

    async def give_up():
        async with db.lock("a"):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(1.5), db.lock("b"):
                    pytest.fail("the other task holds it")
            await asyncio.sleep(3)
        return True

    first = db.lock("b")
    await first.acquire()
    task = asyncio.create_task(give_up())
    await asyncio.sleep(1.7)
    await first.release()
    return [await nest(db, db.lock("b"), db.lock("a")), await task]


@pytest.mark.parametrize(
    "case", [a_task_that_the_block_started, a_semaphore_with_another_holder, a_wait_that_has_ended]
)
def test_a_wait_that_can_end_is_not_a_circle(case):
    async def main(db):
        await db.put("ready", 1)
        return await case(db)

    with World(1) as world:
        assert all(Fleet(world).run(main, timeout_s=20))
