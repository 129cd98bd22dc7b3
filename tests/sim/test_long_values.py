"""Values above the limit of format 2: they cause no election, and are refused until the upgrade is finalized."""

import asyncio
from itertools import pairwise

import pytest

from quorate.client import Connection
from quorate.kernel import Malformed, seconds
from quorate.kernel.errors import Refused, TooLarge
from quorate.node.replication import FrameReader, frame
from quorate.node.replication.requests import packed
from quorate.node.server import Keyspace, Node, Placement, Storage, Timing
from quorate.node.server.raft_part import VOCABULARY
from quorate.node.server.raft_recovery import open_state
from quorate.node.store import Command, Limits, MemoryBase
from quorate.races.cluster import cluster as simulated
from quorate.sim import LinkPolicy, World, make_env

pytestmark = pytest.mark.slow

LONG = bytes(range(256)) * 9_000


def play(main, **options):
    with World(1) as world:
        keyspaces = {"shop": Keyspace(Placement("range"), database=0, prefix="s:")}
        storage = Storage(reserve_bytes=0, free_bytes_min=0)
        cluster = simulated.SimCluster(world, keyspaces=keyspaces, storage=storage, timing=Timing(), **options)
        cluster.start()
        world.run_for(seconds(3))
        world.run(main(cluster, make_env(world.lab)), timeout=seconds(100))


def test_a_value_that_occupies_a_link_for_several_election_timeouts_causes_no_election():
    async def main(cluster, env):
        def terms():
            nodes = [server.node for server in cluster.live().values()]
            return [(node.first.machine.term, node.keyspaces["shop"].replicas[1].raft.term) for node in nodes]

        for one in cluster.hosts:
            for other in cluster.hosts:
                cluster.world.links.policies[one.number, other.number] = LinkPolicy(bytes_per_second=1_300_000)
        before = terms()
        follower = await Connection.open(env.streams, cluster.address_of(cluster.leader() % 3))
        for key in (b"key", b"s:key"):
            await follower.request([b"SET", key, LONG])
            assert await follower.request([b"GET", key]) == LONG
        await asyncio.sleep(2)
        assert terms() == before

    play(main, node_count=3)


def test_the_old_limits_hold_until_the_upgrade_is_finalized(monkeypatch):
    def old_node(*args, **options):
        node = Node(*args, **options)
        node.formats.initial = node.formats.required = 2
        return node

    async def main(cluster, env):
        db, early = cluster.connect(env), await Connection.open(env.streams, cluster.address_of(0))
        for key in (b"key", b"s:key"):
            for command in (b"SET", b"RPUSH"):
                with pytest.raises(TooLarge, match="value is larger than 1572864 bytes"):
                    await early.request([command, key, LONG[:1_572_865]])
        with pytest.raises(Refused, match="Protocol error: invalid bulk length"):
            await (await Connection.open(env.streams, cluster.address_of(0))).request([b"SET", b"key", LONG])
        for keys in (db, db.ranges("shop")):
            with pytest.raises(TooLarge, match="the limit is 2097152"):
                await keys.put("key", LONG)
        await cluster.servers[1].node.formats.finalize()
        assert await early.request([b"RPUSH", b"list", LONG]) == 1
        for keys in (db, db.ranges("shop")):
            await keys.put("key", LONG)
            assert await keys.get("key") == LONG

    monkeypatch.setattr(simulated, "Node", old_node)
    play(main, node_count=1)


def test_a_protocol_with_a_lower_limit_refuses_the_value_and_goes_on():
    async def main(cluster, env):
        db = cluster.connect(env)
        with pytest.raises(TooLarge, match="replication protocol"):
            await db.put("key", LONG)
        assert await db.increment("count") == 1

    play(main, node_count=4, design="pbft")


@pytest.mark.parametrize("line", ["SET k", "APPEND k", "RPUSH k", "SADD k", "HSET k f", "ZADD k 1", "XADD k * f"])
def test_every_type_holds_16_mib(line):
    for size_bytes, expected in ((16 << 20, ""), (21 << 20, "TOOLARGE")):
        [reply] = open_state(MemoryBase()).apply(1, 1, [Command(0, [*line.encode().split(), bytes(size_bytes)])])
        assert getattr(reply, "code", "") == expected


def test_a_queue_of_long_values_is_not_encoded_as_a_whole(monkeypatch):
    counts, encode = [], VOCABULARY.encode
    monkeypatch.setattr(VOCABULARY, "encode", lambda commands: counts.append(len(commands)) or encode(commands))
    for count in (50, 100):
        assert packed([Command(0, [b"SET", b"k", LONG])] * count, VOCABULARY, 1 << 20)[0] == 1
    assert counts == [1, 1]


@pytest.mark.parametrize("cuts", [(), (3,), (9, 500), (20, -1), (700_000, len(LONG) + 9), (12, len(LONG) + 12)])
def test_a_long_frame_is_read_and_checked_wherever_it_is_cut(cuts):
    def read(data):
        reader, ends = FrameReader(), (0, *cuts, len(data))
        return [one for start, end in pairwise(ends) for one in reader.feed(data[start:end])]

    data = frame(4, LONG) + frame(3, b"next")
    assert read(data) == [(4, LONG), (3, b"next")]
    with pytest.raises(Malformed):
        read(data[:99] + b"?" + data[100:])


def test_a_scan_takes_smaller_pages_if_its_values_cost_too_much(monkeypatch):
    async def main(cluster, env):
        db = cluster.connect(env)
        for key in "abc":
            await db.put(key, LONG)
        assert [item.key async for item in db.scan("")] == [b"a", b"b", b"c"]

    monkeypatch.setitem(Limits.__init__.__kwdefaults__, "command_element_count_max", 5_000)
    play(main, node_count=1)
