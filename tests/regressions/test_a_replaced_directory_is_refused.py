"""A node that restarted with an empty directory helped to elect a leader without acknowledged writes."""

import pytest

from quorate.kernel import seconds
from quorate.races.cluster import SimCluster
from quorate.races.cluster.cluster import SimClient
from quorate.sim import World
from quorate.sim.env import make_env


@pytest.mark.slow
def test_peers_refuse_a_node_whose_data_directory_was_replaced() -> None:
    """Nodes 1 and 2 acknowledge a write. Then node 2 loses its disk while node 1 is down, and node 3 must not join it."""
    with World(5) as world:
        cluster = SimCluster(world, node_count=3)
        cluster.start()
        world.run_for(seconds(3))
        first, second, third = cluster.hosts
        client = SimClient(make_env(world.lab), cluster.address_of(0))

        third.crash()
        world.run(client.write("k", 1))
        first.crash()
        second.wipe()
        second.restart()
        third.restart()
        world.run_for(seconds(5))

        assert [server.node.members.first.group.leader for server in cluster.live().values()] == [None, None]
        first.restart()
        world.run_for(seconds(5))
        assert world.run(client.read("k")) == 1
