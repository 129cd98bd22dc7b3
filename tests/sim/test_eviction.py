"""A cluster as a cache: settings, reads on followers, services in a full database, and faults."""

import asyncio
import contextlib
import random

import msgspec
import pytest

from quorate.client import Connection
from quorate.kernel.errors import ConfigError, QuorateError
from quorate.node.server.config.loader import load, to_keyspaces
from quorate.node.store import keys_in_order
from quorate.races.cluster import Fleet, SimCluster
from quorate.races.cluster.cluster import ADMIN_PASSWORD
from quorate.sim import World, make_env

pytestmark = pytest.mark.slow

VALUE = "v" * 96
NODE = 'node = 1\ndata = "d"\n[peers]\n1 = "127.0.0.1:7100"\n'


async def admin_of(cluster, node):
    connection = await Connection.open(make_env(cluster.world.lab).streams, cluster.address_of(node - 1))

    async def ask(line):
        return await connection.request(line.encode().split())

    await ask(f"AUTH admin {ADMIN_PASSWORD}")
    return ask


async def field(ask, name):
    text = await ask("INFO")
    return dict(line.split(":", 1) for line in text.decode().splitlines() if ":" in line)[name]


def test_keys_that_are_read_on_a_follower_survive_writes_on_the_leader():
    async def main(db):
        await db.execute("SET", "k", 1)
        leader = await admin_of(fleet.cluster, fleet.cluster.leader())
        follower = await admin_of(fleet.cluster, fleet.cluster.leader() % 3 + 1)
        await follower("CONFIG SET maxmemory 8100 maxmemory-policy allkeys-lru")
        assert await leader("CONFIG GET maxmemory") == {b"maxmemory": b"8100"}
        for number in range(140):
            await leader(f"SET k{number:03} {VALUE}")
            if number % 10 == 9:
                assert await follower("MGET k000 k001") == [VALUE.encode()] * 2
        assert [await field(leader, name) for name in ("used_memory", "evicted_keys")] == ["8100", "101"]
        # The oldest key is read just before the write that would evict it.
        await leader("GET k000")  # reported at once, because of the earlier writes
        await leader("GET k102")
        await leader(f"SET k999 {VALUE}")
        assert await leader("EXISTS k102") == 1

    with World(1) as world:
        fleet = Fleet(world)
        fleet.run(main)


def test_services_work_in_a_full_database():
    async def main(db):
        await db.execute("SET", "k", 1)
        ask = await admin_of(fleet.cluster, 1)
        await ask("CONFIG SET maxmemory 1")
        with pytest.raises(QuorateError, match="used memory > 'maxmemory'"):
            await db.execute("SET", "k", 2)
        done = asyncio.Event()
        async with db.lock("report"):
            await db.queue("mail").put("hello")

        @db.queue("mail").worker()
        async def handle(_job):
            done.set()

        await done.wait()
        await handle.stop()
        for line, error in (("maxmemory 1tb", "memory value"), ("maxmemory-db16 1", "from 0 to 15")):
            with pytest.raises(QuorateError, match=error):
                await ask(f"CONFIG SET {line}")

        await ask("MULTI")
        with pytest.raises(QuorateError, match="used memory"):
            await ask("SET k 2")
        await ask("DISCARD")
        for line in ("MULTI", "CONFIG SET maxmemory 0"):
            await ask(line)
        assert "not allowed inside a transaction" in str(await ask("EXEC"))

    with World(2) as world:
        fleet = Fleet(world)
        fleet.run(main)


def test_a_limit_for_a_database_in_ranges_is_refused():
    async def main():
        await asyncio.sleep(1)
        ask = await admin_of(cluster, 1)
        await ask("SELECT 2")
        for name in ("maxmemory", "maxmemory-db2"):
            with pytest.raises(QuorateError, match=r"keyspace shop \(ranges\), which cannot evict"):
                await ask(f"CONFIG SET {name} 1mb")
        await ask("CONFIG SET maxmemory-db1 1mb")
        assert await ask("CONFIG GET maxmemory-db*") == {b"maxmemory-db1": b"1048576"}

    with World(3) as world:
        keyspaces = to_keyspaces({"shop": {"database": 2, "placement": {"by": "range"}}})
        cluster = SimCluster(world, node_count=1, keyspaces=keyspaces)
        cluster.start()
        world.run(main())


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 20))])
def test_replicas_agree_under_faults_and_keep_the_limit_of_the_file(seed):
    async def use(db):
        while not is_over:
            key = f"k{rng.randrange(300)}"
            with contextlib.suppress(QuorateError):
                if await db.execute("GET", key) is None:
                    await db.execute("MSET", *(part for end in "abcd" for part in (f"{{{key}}}{end}", VALUE)), key, 1)
            await asyncio.sleep(0.15)

    async def main(_db):
        nonlocal is_over
        fleet.start(use, 2)
        for fault in ("crash leader", "partition", "crash", "pause"):
            await asyncio.sleep(1.5)
            await fleet.strike(fault, rng.choice(fleet.cluster.hosts), length_s=2)
        is_over = True
        await asyncio.sleep(3)

    def content(store):
        rows = [
            (key, store.system_space.value(key, bytes))
            for key in list(keys_in_order(store.system_space, b"cache:", b"cache;"))
        ]
        return store.eviction.state, list(keys_in_order(store.spaces[0])), rows

    rng, is_over = random.Random(seed), False
    policy = ("lru", "lfu", "random")[seed % 3]
    table = load(f'{NODE}[eviction.databases.0]\nmaxmemory = "10kb"\nmaxmemory_policy = "allkeys-{policy}"').eviction
    with World(seed) as world:
        fleet = Fleet(world, group_count=2)
        plain = fleet.cluster.config
        fleet.cluster.config = lambda node: msgspec.structs.replace(plain(node), eviction=table)
        fleet.run(main)
        nodes = [server.node for server in fleet.cluster.live().values()]
        first, *others = ([content(replica.state) for replica in node.replicas.values()] for node in nodes)
        assert others == [first, first]
        counters = nodes[0].info().counters
        assert 9_000 < counters["used_db0"] <= counters["maxmemory_db0"] == 10_240
        assert counters["evicted_keys"] > 50


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ('[eviction]\nmaxmemory = "much"', "maxmemory: argument must be a memory value"),
        ('[eviction.databases.1]\nmaxmemory_policy = "lru"', "databases.1.maxmemory_policy: .* allkeys-lru"),
        ("[eviction.databases.16]\nmaxmemory = 1", "from 0 to 15"),
        (
            '[eviction.databases.2]\nmaxmemory = 1\n[keyspaces.shop]\ndatabase = 2\nplacement = { by = "range" }',
            "keyspace shop .* cannot evict",
        ),
    ],
)
def test_a_wrong_table_is_refused_with_the_reason(text, error):
    with pytest.raises(ConfigError, match=error):
        load(NODE + text)
