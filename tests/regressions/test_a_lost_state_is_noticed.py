"""A node whose state files are gone, but not its log, applied the rest of the log to an empty state before."""

import pytest

from quorate.kernel import NodeId, seconds
from quorate.races.cluster import SimCluster
from quorate.races.cluster.cluster import SimClient
from quorate.sim import ProgramFailed, World
from quorate.sim.env import make_env


@pytest.mark.slow
def test_a_node_does_not_start_with_a_log_that_begins_after_its_state() -> None:
    with World(5) as world:
        cluster = SimCluster(world, node_count=3)
        cluster.start()
        world.run_for(seconds(2))
        client = SimClient(make_env(world.lab), cluster.address_of(0))

        async def write() -> None:
            for value in range(200):
                await client.write(f"k{value}", value)

        world.run(write())
        third = cluster.host_of(NodeId(3))
        third.crash()
        third.boot()
        disk = make_env(third.incarnation).disk
        disk.remove("state/group-1")
        disk.remove("has-state/group-1")  # so that only the log shows the loss
        disk.sync_names()
        third.crash()
        with pytest.raises(
            ProgramFailed, match=r"Corrupt: group 1: the log continues from index \d+, but the state ends at index 0"
        ):
            third.restart()
            world.run_for(seconds(2))


@pytest.mark.slow
def test_a_node_does_not_start_when_its_log_is_gone() -> None:
    """It had acknowledged writes and given votes; with it, a majority could agree on a past without them."""
    with World(5) as world:
        cluster = SimCluster(world, node_count=3)
        cluster.start()
        world.run_for(seconds(2))
        client = SimClient(make_env(world.lab), cluster.address_of(0))

        async def write() -> None:
            for value in range(200):
                await client.write(f"k{value}", value)

        world.run(write())
        third = cluster.host_of(NodeId(3))
        third.crash()
        third.boot()
        disk = make_env(third.incarnation).disk
        for name in disk.names():
            if name.startswith("log"):
                disk.remove(name)
        disk.sync_names()
        third.crash()
        with pytest.raises(ProgramFailed, match=r"Corrupt: log/\d+.wal: the newest file of the log is missing"):
            third.restart()
            world.run_for(seconds(2))
