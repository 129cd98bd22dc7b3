"""A leader that is silent while it works on a costly command keeps its place, because it tells its peers first."""

import asyncio
import contextlib

import pytest

from quorate.kernel import milliseconds
from quorate.kernel.errors import TimedOut
from quorate.node.store import Command, KeyValueStore, MemoryBase
from quorate.node.store.state import core
from quorate.races.cluster.cluster import SimCluster
from quorate.sim import World, make_env
from quorate.sim.running import running_incarnation


@pytest.mark.parametrize(("member_count", "is_replaced"), [(50, True), (200, False)])
def test_peers_wait_for_a_leader_that_has_begun_a_costly_command(monkeypatch, member_count, is_replaced):
    monkeypatch.setattr(core, "EXPENSIVE_ELEMENT_COUNT", 10)
    monkeypatch.setattr(core, "SLOW_ELEMENT_COUNT", 100)

    def terms():
        return {server.node.first.machine.term for server in cluster.live().values()}

    async def main():
        db = cluster.connect(make_env(world.lab))
        await db.execute("SADD", "s", *range(member_count))
        await asyncio.sleep(5)
        before = terms()
        (leader,) = (node for node, server in cluster.live().items() if server.node.first.machine.leader == node)
        assert (
            len(cluster.live()[leader].node.first.state.query(Command(0, [b"SMEMBERS", b"s"]), 0).items) == member_count
        )
        cluster.hosts[leader - 1].incarnation.stall(milliseconds(1_500))
        await asyncio.sleep(3)
        await db.close()
        return terms() != before

    with World(1) as world:
        cluster = SimCluster(world, node_count=3)
        cluster.start()
        assert world.run(main()) == is_replaced


def test_a_slow_script_is_announced_for_as_long_as_it_runs():
    store, costs = KeyValueStore(MemoryBase()), []
    store.on_slow = lambda: costs.append(store.command_element_count)
    store.apply(1, 1, [Command(0, [b"EVAL", b"while true do end", b"0"])])
    assert costs[0] < 60_000 < 240_000 < costs[-1]


def test_a_listing_tells_the_peers_while_it_passes_many_deleted_keys():
    store = KeyValueStore(MemoryBase())
    for first in range(0, 150_000, 1_000):
        keys = [b"job:%06d" % number for number in range(first, first + 1_000)]
        filling = Command(0, [b"MSET", *(part for key in keys for part in (key, b""))])
        store.apply(store.applied_index + 1, 1, [filling])
        assert store.apply(store.applied_index + 1, 1, [Command(0, [b"DEL", *keys])]) == [1_000]
    notices = []
    store.on_slow = lambda: notices.append(None)

    assert store.query(Command(0, [b"KEYS", b"job:*"]), 0) == []
    assert len(notices) >= 2


@pytest.mark.parametrize("span_ms", [1_500, 6_000])
def test_a_script_on_slow_machines_costs_no_election_and_no_link(monkeypatch, span_ms):
    def spend_slowly(store, element_count):
        if store.command_element_count % 400 + element_count >= 400:
            running_incarnation().stall(milliseconds(15))  # as measured with cold keys on an overloaded machine
        spend(store, element_count)

    async def main():
        db = cluster.connect(make_env(world.lab))
        await db.execute("SET", "n", 0)
        await asyncio.sleep(10)
        nodes = [server.node for server in cluster.live().values()]
        terms = [node.first.machine.term for node in nodes]
        for node in nodes:
            node.links.on_lost(lost.append)
        monkeypatch.setattr(KeyValueStore, "spend", spend_slowly)
        began = world.now
        with contextlib.suppress(TimedOut):  # the longer script outlasts the timeout of a request
            await db.execute("EVAL", "for i = 1, ARGV[1] do redis.call('incr', 'n') end", 0, span_ms * 3 // 2)
        assert world.now - began > milliseconds(span_ms * 3 // 4)
        await asyncio.sleep(15)
        assert int(await db.execute("GET", "n")) == span_ms * 3 // 2
        await db.close()
        assert ([node.first.machine.term for node in nodes], lost) == (terms, [])

    spend = KeyValueStore.spend
    lost = []
    with World(1) as world:
        cluster = SimCluster(world, node_count=3)
        cluster.start()
        world.run(main())
