"""Scripts in a cluster with several groups, while nodes crash."""

import asyncio

import pytest

from quorate.kernel.errors import QuorateError
from quorate.races.cluster import Fleet
from quorate.services import Client
from quorate.sim import World

pytestmark = pytest.mark.slow

APPEND = "redis.call('append', KEYS[1], math.random(0, 9)) return redis.call('get', KEYS[1])"


def test_a_loaded_script_has_the_same_effect_under_every_leader() -> None:
    async def main(db: Client) -> None:
        name = await db.execute("SCRIPT", "LOAD", APPEND)
        values = {"a": b"", "b": b""}  # in different groups
        for _ in range(3):
            crash = asyncio.create_task(fleet.strike("crash leader", world.lab))
            for key in [*values] * 5:
                value = await db.execute("EVALSHA", name, 1, key)
                assert value[:-1] == values[key]
                values[key] = value
            await crash
        with pytest.raises(QuorateError, match="non local key"):
            await db.execute("EVAL", "redis.call('set', 'b', 1)", 1, "a")
        in_one_group = await db.execute("EVAL", own := "return redis.sha1hex(ARGV[1])", 0, own)
        assert await db.execute("SCRIPT", "EXISTS", name, in_one_group) == [1, 0]

    with World(1) as world:
        fleet = Fleet(world, group_count=2)
        fleet.run(main)
