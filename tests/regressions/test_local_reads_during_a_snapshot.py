"""While a snapshot was installed, a local read could combine cached old values with new ones from disk."""

import asyncio

import pytest

from quorate.client import Connection
from quorate.kernel.errors import Unreachable
from quorate.races.cluster import SimCluster
from quorate.sim import World, make_env


def test_a_local_read_is_refused_until_the_state_is_replaced():
    with World(1) as world:
        cluster, read = SimCluster(world, node_count=1), [b"QUORATE.READ", b"local", b"EXISTS", b"key"]
        cluster.start()

        async def main():
            await asyncio.sleep(1)
            connection = await Connection.open(make_env(world.lab).streams, cluster.address_of(0))
            group = cluster.servers[1].node.first.group
            group.pause()
            with pytest.raises(Unreachable, match="being replaced"):
                await connection.request(read)
            cluster.host_of(1).incarnation.enter(group.replaced)
            assert await connection.request(read) == 0

        world.run(main())
