"""A running process declares its schedule again if the cluster has lost it, but not if it was ended."""

import asyncio
import random

import pytest

from quorate.races.cluster import Fleet
from quorate.services import Client
from quorate.services.queues.schedules import Schedule
from quorate.sim import World
from tests.searches import search
from tests.sim.services.erasing import erase_services
from tests.sim.sql.test_planted_bugs import plant

pytestmark = pytest.mark.slow


def ticks_after(event, seed):
    ticks = []

    async def tick():
        ticks.append(None)

    async def main(db):
        db.every("1s", name="tick", lease=2)(tick)
        await asyncio.sleep(random.Random(seed).uniform(3, 5))
        assert ticks
        if event == "flush":
            await erase_services(db, fleet.cluster.address_of(1))
        else:
            assert await Client(db.executor).unschedule("tick")
            world.partitions.isolate(world.lab.host, fleet.cluster.hosts)  # the worker loses its lease
            await asyncio.sleep(5)
            world.partitions.heal()
        await asyncio.sleep(8)
        ticks.clear()
        await asyncio.sleep(3)

    with World(seed) as world:
        fleet = Fleet(world)
        fleet.run(main)
    return len(ticks)


@pytest.mark.parametrize("seed", search(range(6), quick_count=1))
def test_a_schedule_continues_after_a_flush_but_not_after_unschedule(seed):
    assert ticks_after("flush", seed) >= 2
    assert ticks_after("unschedule", seed) == 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("condition", "event", "has_ticks"), [("if False and not", "flush", False), ("if True or not", "unschedule", True)]
)
def test_a_wrong_condition_is_found(monkeypatch, condition, event, has_ticks):
    plant(monkeypatch, Schedule._recover, "if not", condition)
    assert bool(ticks_after(event, 0)) == has_ticks
