"""A lease that was lost is reported, whatever the block does."""

import asyncio
import contextlib

import pytest

from quorate.kernel.errors import LeaseLost
from quorate.races.cluster import Fleet
from quorate.sim import World

pytestmark = pytest.mark.slow


async def ignore_the_cancellation(db, lock):
    lock.stop_renewals()
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.sleep(5)


async def end_before_the_next_renewal(db, lock):
    [[holder, _, _]] = await db.execute("QUORATE.HOLDERS", "job")
    await db.execute("QUORATE.RELEASE", "job", holder)


async def wait_for_the_next_renewal(db, lock):
    await end_before_the_next_renewal(db, lock)
    await asyncio.sleep(0.6)
    pytest.fail("the renewal should have cancelled the block")


@pytest.mark.parametrize("body", [ignore_the_cancellation, end_before_the_next_renewal, wait_for_the_next_renewal])
def test_the_end_of_the_block_raises(body, caplog):
    async def main(db):
        await db.put("ready", 1)
        lock = db.lock("job", lease=1)
        with pytest.raises(LeaseLost):
            async with lock:
                await body(db, lock)
        assert asyncio.current_task().cancelling() == 0

    with World(1) as world:
        Fleet(world).run(main)
    assert caplog.messages.count("the lease of 'job' was lost") == 1


def test_a_block_that_does_not_await_after_the_loss_raises():
    async def main(db):
        await db.put("ready", 1)
        with pytest.raises(LeaseLost):
            async with db.lock("job", lease=1):
                world.lab.stall(2_000_000_000)

    with World(1) as world:
        Fleet(world).run(main)


def test_another_error_of_the_block_gets_a_note():
    async def use(db):
        lock = db.lock("job", lease=1)
        async with lock:
            await ignore_the_cancellation(db, lock)
            raise KeyError

    with World(1) as world, pytest.raises(KeyError) as caught:
        Fleet(world).run(use)
    assert "LeaseLost: the lease of 'job' ended before its block did" in caught.value.__notes__


def test_a_release_inside_the_block_is_not_a_loss(caplog):
    async def main(db):
        lock = db.lock("job", lease=1)
        async with lock:
            await lock.release()

    with World(1) as world:
        Fleet(world).run(main)
    assert "was lost" not in caplog.text
