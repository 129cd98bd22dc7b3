"""A few short entries can take minutes to apply again, so their number and size are not enough."""

import asyncio

import pytest

from quorate.races.cluster import Fleet
from quorate.services import Client
from quorate.sim import World


@pytest.mark.slow
def test_one_expensive_script_causes_one_checkpoint() -> None:
    async def main(db: Client) -> None:
        await db.execute("EVAL", "for i = 1, 100000 do end", 0)
        await asyncio.sleep(2)

    with World(1) as world:
        fleet = Fleet(world)
        fleet.run(main)
        replicas = [server.node.first for server in fleet.cluster.live().values()]
        assert [one.checkpoint_count for one in replicas] == [1, 1, 1]
