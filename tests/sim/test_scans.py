"""Scans through the Redis port that change their node at every page, in every kind of keyspace."""

import asyncio

import pytest

from quorate.client import Connection
from quorate.kernel import seconds
from quorate.kernel.errors import QuorateError, Unreachable
from quorate.node.server import Keyspace, Placement, Replication
from quorate.races.cluster import SimCluster
from quorate.races.cluster.cluster import ADMIN_PASSWORD
from quorate.sim import World, make_env

pytestmark = pytest.mark.slow

KEYS = [b"k%03d" % number for number in range(120)]


def run(test, **settings):
    async def connect(node):
        streams = make_env(world.lab).streams
        connection = await Connection.open(streams, cluster.address_of(node), user="admin", password=ADMIN_PASSWORD)
        await connection.request([b"SELECT", b"1"])
        return lambda *words: connection.request(
            [word if type(word) is bytes else str(word).encode() for word in words]
        )

    async def main():
        await asyncio.sleep(3)
        asks = [await connect(node) for node in range(len(cluster.hosts))]
        await asyncio.gather(*(asks[0]("SET", key, 1) for key in KEYS))
        await test(cluster, asks)

    with World(1) as world:
        cluster = SimCluster(world, **settings)
        cluster.start()
        world.run(main(), timeout=seconds(120))


async def scan(asks, page=None):
    """Scan with one node after another, and delete the last key of every page."""
    cursor, found = b"0", []
    for number in range(200):
        ask = asks[number % len(asks)]
        cursor, keys = await (page(ask, cursor) if page else ask("SCAN", cursor, "COUNT", 7))
        assert int(cursor) < 1 << 53
        found += keys
        if keys:
            await ask("DEL", keys[-1])
        if cursor == b"0":
            return sorted(found)
    pytest.fail("the scan does not end")


@pytest.mark.parametrize(
    "settings",
    [{}, {"group_count": 3}, {"keyspaces": {"s": Keyspace(database=1, placement=Placement(by="range"))}}],
    ids=["one group", "groups", "ranges"],
)
def test_a_cursor_is_valid_on_every_node(settings):
    async def test(_cluster, asks):
        assert await scan(asks) == KEYS
        with pytest.raises(QuorateError, match="invalid cursor"):
            await asks[0]("SCAN", "x")

    run(test, node_count=3, **settings)


def test_a_scan_in_transactions_goes_through_all_groups():
    async def page(ask, cursor):
        return (await asyncio.gather(ask("MULTI"), ask("SCAN", cursor, "COUNT", 7), ask("EXEC")))[-1][0]

    async def test(_cluster, asks):
        assert len({await asks[0]("RANDOMKEY") for _ in range(3)}) == 3
        assert await scan(asks, page) == KEYS

    run(test, node_count=1, group_count=3)


def test_a_cursor_is_in_the_log_before_its_client_gets_it():
    async def test(cluster, asks):
        replica = cluster.servers[1].node.replicas[1]
        propose = replica.group.reads.writes._propose
        replica.group.reads.writes._propose = lambda *args: asyncio.get_running_loop().call_later(0.2, propose, *args)
        (cursor, _keys), value = await asyncio.gather(asks[0]("SCAN", 0), asks[0]("GET", KEYS[0]))
        assert replica.state.plans.find(int(cursor) // 32, is_local=False) and value == b"1"

    run(test, node_count=1)


def test_a_scan_is_answered_although_its_cursor_cannot_be_written():
    async def test(cluster, asks):
        cluster.servers[1].node.replicas[1].group.reads.writes._propose = lambda _command, _caller: None
        cursor, first = await asks[0]("SCAN", 0, "COUNT", 100)
        assert await asks[0]("SCAN", cursor, "COUNT", 100) == [b"0", KEYS[100:]] and first == KEYS[:100]

    run(test, node_count=1)


def test_a_leaderless_scan_covers_the_cluster_and_needs_a_quorum_for_every_key():
    async def test(cluster, asks):
        assert [await ask("DBSIZE") for ask in asks] == [120] * 5
        assert sorted(await asks[4]("KEYS", "k00*")) == KEYS[:10]
        assert await asks[1]("SCAN", 0, "COUNT", 999, "TYPE", "set") == [b"0", []]
        await asks[0]("SET", "later", 1)
        cluster.hosts[4].power_cut()
        assert await asks[0]("DBSIZE") == 121
        await asyncio.sleep(4)
        assert await scan(asks[:4]) == [*KEYS, b"later"]
        left = sorted(await asks[0]("KEYS", "*"))
        cluster.hosts[4].restart()  # with keys that the others have deleted
        await asyncio.sleep(1)
        assert sorted(await asks[1]("KEYS", "*")) == left and len(left) < 120
        for host in cluster.hosts[2:]:
            host.power_cut()
        with pytest.raises(Unreachable, match="too few owners"):
            await asks[0]("SCAN", 0)

    run(test, node_count=5, keyspaces={"s": Keyspace(database=1, replication=Replication(by="leaderless"))})
