"""200 connections with pipelines of 500 beside a light SQL client, with default timing. `-s` prints the waits."""

import asyncio
import statistics
import time
from contextlib import closing

import pytest

import quorate.sql
from tests.bounds import check_bound
from tests.contract.test_hostile_load import Client

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

CONNECTION_COUNT = 200
DEPTH = 500
# A command for a key and a number, and its reply.
FLOODS = {
    "counters": lambda key, number: ([b"INCR", key], number + 1),
    "values": lambda key, number: ([b"SET", b"%b:%d" % (key, number), b"v" * 1000], b"OK"),
    "one sorted set": lambda key, number: ([b"ZADD", b"all", b"%d" % number, b"%b:%d" % (key, number)], 1),
    "scripts": lambda key, number: ([b"EVAL", b"return redis.call('INCR', KEYS[1])", b"1", key], number + 1),
    "reads": lambda key, _number: ([b"GET", key], None),
    "echoes": lambda key, _number: ([b"ECHO", key], key),
}


@pytest.mark.parametrize("target", ["leader", "all nodes"])
@pytest.mark.parametrize("kind", FLOODS)
@pytest.mark.bounds
def test_a_flood_costs_no_election_and_commits_go_on(make_cluster, kind, target):
    cluster = make_cluster()
    cluster.start()
    leader = cluster.wait_for_leader()
    addresses = [leader.redis] if target == "leader" else [node.redis for node in cluster.nodes.values()]
    waits = []

    async def send(place):
        commands, expected = zip(*(FLOODS[kind](b"k%d" % place, number) for number in range(DEPTH)), strict=True)
        async with Client(addresses[place % len(addresses)]) as client:
            assert await client.do(*commands) == list(expected)

    def commit(sql):
        began = time.monotonic()
        sql.execute("UPDATE stock SET n = n + 1")
        waits.append(time.monotonic() - began)

    async def main(sql):
        async with asyncio.timeout(300):
            flood = asyncio.gather(*map(send, range(CONNECTION_COUNT)))
            while not flood.done():
                await asyncio.sleep(0.05)
                await asyncio.to_thread(commit, sql)
            await flood

    url = f"quorate://{leader.redis}/shop"
    with closing(quorate.sql.open(url, isolation="read committed", autocommit=True, check_same_thread=False)) as sql:
        sql.execute("CREATE TABLE stock AS SELECT 0 AS n")
        term = leader.status()["term"]
        asyncio.run(main(sql))
        assert sql.execute("SELECT n FROM stock").fetchone() == (len(waits),)
    print(
        f"\n{kind}, {target}: {len(waits)} commits, median {statistics.median(waits):.2f} s, worst {max(waits):.2f} s"
    )
    check_bound({node.status()["term"] for node in cluster.nodes.values()} == {term}, "heartbeats in time: no election")
