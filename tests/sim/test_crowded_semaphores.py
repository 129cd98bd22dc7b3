"""Semaphores with many waiters, and with a number of places that changes."""

import asyncio

import pytest

from quorate.client.waiting_rooms import ASKING_COUNT_MAX
from quorate.kernel.errors import Refused
from quorate.node.store.commands import tenures
from quorate.races.cluster import Fleet
from quorate.sim import World

pytestmark = pytest.mark.slow


def test_a_deployment_changes_the_places_of_a_semaphore_that_is_in_use():
    async def main(db):
        old = await db.semaphore("model", 2, lease=1).acquire()
        new = [db.semaphore("model", 4, timeout=1) for _ in range(3)]
        await asyncio.gather(*(one.acquire() for one in new))
        await asyncio.sleep(5)
        assert old.remaining, "it is renewed with its own number"
        with pytest.raises(TimeoutError):
            await db.semaphore("model", 4, timeout=1).acquire()
        await new[0].release()
        with pytest.raises(TimeoutError):
            await db.semaphore("model", 3, timeout=1).acquire()
        for other in (db.lock("model"), db.read_lock("model")):
            with pytest.raises(Refused, match="is in use with"):
                await other.acquire()

    with World(1) as world:
        Fleet(world).run(main)


def test_a_client_may_have_more_waiters_than_the_cluster_takes(monkeypatch):
    monkeypatch.setattr(tenures, "WAITING_COUNT_MAX", ASKING_COUNT_MAX)

    async def main(db):
        async def enter(number):
            async with db.semaphore("model", 4):
                await asyncio.sleep(0.1)
                return number

        return await asyncio.gather(*map(enter, range(100)))

    with World(1) as world:
        assert Fleet(world).run(main) == list(range(100))
