"""Commands whose keys are in the default keyspace and in several keyspaces in ranges, and scripts in ranges."""

import asyncio

import pytest

from quorate.client import Connection, Database, LocalExecutor
from quorate.kernel import seconds
from quorate.kernel.errors import Denied, QuorateError, Refused
from quorate.node.server import Keyspace, Placement
from quorate.races.cluster.cluster import ADMIN_PASSWORD, PEER_PORT, REDIS_PORT, SimCluster
from quorate.sim import World, make_env
from tests.contract.test_database_contract import STORAGE
from tests.sim.test_ranges import simulated

pytestmark = pytest.mark.slow

KEYSPACES = {
    "one": Keyspace(Placement("range", split_at=("m",)), prefix="b:"),
    "two": Keyspace(Placement("range"), prefix="d*"),
    "whole": Keyspace(Placement("range"), database=3),
}


def alone(test, **options):
    """Run a test with a client and a Redis connection of one node."""

    async def main():
        await asyncio.sleep(3)
        connection = await Connection.open(env.streams, cluster.address_of(0))

        async def ask(*lines):
            words = [line.split() if isinstance(line, str) else line for line in lines]
            return await asyncio.gather(*(connection.send([word.encode() for word in line]) for line in words))

        async with cluster.connect(env) as db:
            await test(db, ask, cluster)

    with World(1) as world:
        cluster, env = (
            SimCluster(world, node_count=1, keyspaces=KEYSPACES, storage=STORAGE, **options),
            make_env(world.lab),
        )
        cluster.start()
        world.run(main(), timeout=seconds(600))


def test_scans_and_listings_cover_all_keyspaces_in_order(monkeypatch):
    monkeypatch.setattr("quorate.client.items.SCAN_PAGE_COUNT", 2)
    keys = [b"a", b"b", b"b:", b"b:a", b"b:m", b"b:z", b"b;", b"d*", b"d*a", b"da", b"e"]

    async def test(db, ask, _cluster):
        await asyncio.gather(*(db.put(key, key) for key in keys))
        for start, end in [(b"", b""), (b"b:", b"b;"), (b"b:b", b"d*a"), (b"b", b"b:"), (b"b:z", b"b:a"), (b"c", b"")]:
            expected = [(key, key) for key in keys if start <= key < (end or b"z")]
            assert [item[:2] async for item in db.scan(start=start, end=end)] == expected
        assert await ask("KEYS *", "DBSIZE", "KEYS d*", r"KEYS d\*?", "KEYS b:*") == [
            keys, len(keys), [b"d*", b"d*a", b"da"], [b"d*a"], keys[2:6]
        ]  # fmt: skip
        cursor, found = await db.execute("SCAN", 0, "COUNT", 2)
        while cursor != b"0":
            cursor, page = await db.execute("SCAN", cursor, "COUNT", 2)
            found += page
        assert sorted(found) == keys
        async with db.lock("b:lock") as held:  # its group is not that of the first key
            for key in keys[2:6]:
                async with db.transaction(while_held=held) as tx:
                    tx.put(key, await tx.get(key))

    alone(test, group_count=2)


def test_a_flush_keeps_its_place_in_a_pipeline_and_spares_services():
    async def test(db, ask, _cluster):
        await db.queue("q").put("job")
        await db.ranges("one").put("sql:schema", "tables")
        lines = "MSET a 1 b:a 1 d*a 1", "FLUSHDB", "SET b:z 2", "MGET a b:a d*a b:z", "KEYS [a-d]*"
        assert await ask(*lines) == [b"OK"] * 3 + [[None, None, None, b"2"], [b"b:sql:schema", b"b:z"]]
        assert await db.queue_names() == ["q"]
        assert await ask("SELECT 3", "SET a 1", "FLUSHDB ASYNC", "DBSIZE") == [b"OK"] * 3 + [0]
        replies = await ask("FLUSHDB x", "COPY a b DB 0", "SELECT 0", "FLUSHDB x", "MULTI", "FLUSHDB", "EXEC")
        assert [isinstance(reply, Refused) for reply in replies] == [True, True, False, True, False, False, True]
        assert await db.get("b:z") == b"2"

    alone(test)


def test_a_cluster_of_an_earlier_release_keeps_the_flush_that_spares_ranges():
    async def test(_db, ask, cluster):
        cluster.live()[1].node.formats.initial = 2
        assert await ask("MSET a 1 b:a 1", "FLUSHDB", "MGET a b:a") == [b"OK", b"OK", [None, b"1"]]

    alone(test)


def test_watch_and_multi_take_commands_with_keys_of_several_keyspaces():
    async def test(db, ask, _cluster):
        body = "MULTI", "MSET a 1 b:a 2 d*a 3", "INCR b:a", "MGET d*a a b:a", "DEL a d*a d*b", "EXEC"
        for spoiler in ("a", "b:a", "d*a"):
            assert await ask("WATCH a b:a d*a") == [b"OK"]
            await db.put(spoiler, 0)
            await db.delete(spoiler)
            assert (await ask(*body))[-1] is None
        assert (await ask("WATCH a b:a d*a", *body))[-1] == [b"OK", 3, [b"3", b"1", b"3"], 2]
        assert await ask("MGET a b:a", "EXISTS b:a a", "TOUCH a d*a") == [[None, b"3"], 1, 0]
        assert all(isinstance(reply, Refused) for reply in await ask("MSET a 1 b:a", "MSETNX a 1 b:b 1"))

    alone(test)


def test_a_script_in_ranges_uses_only_its_keys_and_the_rights_of_its_user():
    async def test(db, ask, cluster):
        await db.execute("HSET", "b:h", *(word for number in range(2_000) for word in (number, "x" * 20)))
        assert await ask("COPY b:h b:copy", "DEL b:h", "HLEN b:copy") == [1, 1, 2_000]
        source = "redis.call('hdel', KEYS[1], 7) return redis.pcall('hget', KEYS[1], 1999)"
        assert await db.execute("EVAL", source, 1, "b:copy") == b"x" * 20
        for call in ("'get', 'b:z'", "'get', 'a'", "'keys', '*'", "'select', 0", "'publish', 'c', 'm'"):
            with pytest.raises(Refused, match="a script in keyspace one"):
                await db.execute("EVAL", f"return redis.call({call})", 1, "b:a")
        rules = "ACL SETUSER ann on nopass +@all -del %RW@whole~*"
        assert await ask(f"AUTH admin {ADMIN_PASSWORD}", rules, "AUTH ann x", "SELECT 3") == [b"OK"] * 4
        scripts = [["EVAL", f"return redis.call('{name}', KEYS[1])", "1", "n"] for name in ("incr", "del")]
        assert [reply if not isinstance(reply, QuorateError) else type(reply) for reply in await ask(*scripts)] == [
            1,
            Denied,
        ]

    alone(test)


@simulated()
async def test_a_page_of_a_scan_has_whole_transactions_and_all_that_are_acknowledged(bed):
    ask = await bed.redis(1)

    async def write():
        for number in range(1, 16):
            await bed.fill(["a", "b", "c"], str(number))
            done.append(number)

    done = [0]
    await bed.fill(["a", "b", "c"], "0")
    writing = asyncio.ensure_future(write())
    while not writing.done():
        acknowledged = done[-1]
        (value,) = {int(value) for _key, value, _version in await ask("QUORATE.SCAN s: s; 10")}
        assert value >= acknowledged


def test_tasks_in_the_process_of_a_node_take_turns_on_a_key_in_ranges():
    async def test(_db, _ask, cluster):
        node, tasks = cluster.live()[1].node, []
        db = Database(LocalExecutor(node, node.env))
        for _ in range(30):
            cluster.hosts[0].incarnation.enter(lambda: tasks.append(asyncio.ensure_future(db.increment("b:n"))))
        await asyncio.sleep(2)
        assert sorted(task.result() for task in tasks) == list(range(1, 31))
        assert node.keyspaces["one"].counters()["aborts"] == 0

    alone(test)


@simulated(split_at=())
async def test_a_node_without_a_copy_lists_a_write_whose_time_is_ahead_of_its_clock(bed):
    (spare := bed.cluster.hosts[3]).start(bed.cluster._main)
    addresses = f"4 {spare.ip}:{PEER_PORT} {spare.ip}:{REDIS_PORT}"
    bed.cluster.administer(bed.cluster.leader(), b"ADD", addresses.encode().split())
    await asyncio.sleep(2)
    writer, reader, clock = await bed.redis(0), await bed.redis(3), bed.parts()[0].gateway.clock
    for line in ("QUORATE.SCAN s: s; 9", "KEYS s:*"):
        before = await reader(line)
        clock.observe(clock.now() + 2_000_000)
        await writer(f"SET s:{len(before)} 1")
        assert len(await reader(line)) == len(before) + 1
