"""Blocking pops on a cluster: a client is served whatever happens to its node and to the leader meanwhile."""

import asyncio

import pytest

from quorate.client import RemoteExecutor
from quorate.kernel import Duration, NodeId, marks, seconds
from quorate.node.server import Storage
from quorate.races.cluster.cluster import SimCluster
from quorate.sim import World
from quorate.sim.env import make_env

pytestmark = pytest.mark.slow

SMALL = Storage(
    checkpoint_entry_count=20,
    trailing_entry_count=5,
    segment_bytes_max=4 << 10,
    reserve_bytes=4 << 10,
    free_bytes_min=0,
)


def client_of(world: World, cluster: SimCluster, place: int) -> RemoteExecutor:
    return RemoteExecutor(make_env(world.lab), [cluster.address_of(place)], timeout=seconds(900))


def test_a_push_that_arrives_in_a_snapshot_is_taken_by_a_client_that_waits() -> None:
    """A snapshot replaces the state without telling what changed."""
    with World(21) as world, marks.expect("replica: the state was replaced by a snapshot"):
        cluster = SimCluster(world, node_count=3, storage=SMALL)
        cluster.start()

        async def main() -> None:
            near, away = client_of(world, cluster, 0), client_of(world, cluster, 2)
            await near.write([b"SET", b"first", b"1"])
            popped = asyncio.ensure_future(away.send([b"BLPOP", b"q", b"0"], is_write=True))
            await asyncio.sleep(0.5)
            world.partitions.isolate(cluster.hosts[2], cluster.hosts[:2])
            await near.write([b"RPUSH", b"q", b"x"])
            for number in range(200):
                await near.write([b"SET", b"k%d" % number, b"v"])
            await asyncio.sleep(2)
            assert not popped.done()
            world.partitions.heal()
            assert await popped == [b"q", b"x"]
            await near.close()
            await away.close()

        world.run(main(), timeout=Duration(600 * 10**9))


def test_no_element_waits_while_leaders_change() -> None:
    """Clients of all nodes wait for the elements of two keys; each element is taken exactly once."""
    with World(22) as world:
        cluster = SimCluster(world, node_count=3)
        cluster.start()

        async def main() -> None:
            clients = [client_of(world, cluster, place % 3) for place in range(9)]
            taken: list[bytes] = []

            async def take(client: RemoteExecutor) -> None:
                while True:
                    _, element = await client.send([b"BLPOP", b"a", b"b", b"0"], is_write=True)
                    taken.append(element)

            takers = [asyncio.ensure_future(take(client)) for client in clients]
            pusher = client_of(world, cluster, 0)
            for number in range(60):
                await pusher.write([b"RPUSH", b"ab"[number % 2 : number % 2 + 1], b"%d" % number])
                if number % 20 == 10:
                    leader = cluster.leader()
                    assert leader is not None
                    cluster.administer(leader, b"TRANSFER", [b"%d" % (leader % 3 + 1)])
            await asyncio.sleep(10)
            assert sorted(map(int, taken)) == list(range(60))
            assert not any(taker.done() for taker in takers)
            for taker in takers:
                taker.cancel()
            for client in (pusher, *clients):
                await client.close()

        world.run(main(), timeout=Duration(600 * 10**9))
        assert cluster.live().keys() == {NodeId(1), NodeId(2), NodeId(3)}
