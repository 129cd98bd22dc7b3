"""A client once knew only the addresses in its URL, and failed when the last of these nodes had been replaced."""

import asyncio

import pytest

from quorate.client import Database, RemoteExecutor
from quorate.kernel import Duration, seconds
from quorate.kernel.errors import Unreachable
from quorate.races.cluster.cluster import ADMIN_PASSWORD, PEER_PORT, REDIS_PORT, SimCluster
from quorate.sim import World
from quorate.sim.env import make_env

pytestmark = pytest.mark.slow


def test_every_given_node_is_replaced_while_the_client_goes_on() -> None:
    """One after the other; a node that was removed does not pass for a member any longer."""
    with World(1) as world:
        cluster = SimCluster(world, node_count=6, founder_count=3)
        cluster.start()
        env = make_env(world.lab)
        given = [cluster.address_of(place) for place in range(3)]

        async def main() -> None:
            db = Database(RemoteExecutor(env, given, timeout=seconds(10)))
            every = [cluster.address_of(place) for place in range(6)]
            admin = RemoteExecutor(env, every, user="admin", password=ADMIN_PASSWORD, timeout=seconds(60))
            assert await db.increment("n") == 1
            for old, new in ((1, 4), (2, 5), (3, 6)):
                host = cluster.hosts[new - 1]
                host.start(cluster._main)
                peer, redis = f"{host.ip}:{PEER_PORT}", f"{host.ip}:{REDIS_PORT}"
                await admin.admin([b"MEMBERS", b"ADD", str(new).encode(), peer.encode(), redis.encode()])
                await admin.admin([b"MEMBERS", b"REMOVE", str(old).encode()])
                await asyncio.sleep(15)
                removed = RemoteExecutor(env, [cluster.address_of(old - 1)], timeout=seconds(1))
                with pytest.raises(Unreachable, match=f"node {old} knows no leader"):
                    await removed.admin([b"MEMBERS"])
                cluster.hosts[old - 1].crash()
                assert await db.increment("n") == new - 2
            await db.close()

        world.run(main(), timeout=Duration(300 * 10**9))
