"""Watches of keys in ranges report every change once and in order, or say that they may have missed some."""

import asyncio
from collections import defaultdict

import pytest

from quorate.client import Connection
from quorate.kernel.errors import Unreachable
from quorate.node.server import Move
from quorate.node.server.ranges import feed
from quorate.node.server.ranges.subscription import _Stretch
from quorate.protocols.transactions import RESERVED, Commit, Keys
from quorate.protocols.transactions.versions import Versions
from quorate.races.cluster.cluster import PEER_PORT, REDIS_PORT
from tests.searches import search
from tests.sim.test_ranges import simulated

pytestmark = pytest.mark.slow


def on_node(bed, number, function, *args):
    return bed.cluster.host_of(number).incarnation.enter(function, *args)


def leader_of(bed, key):
    return next(
        (number, upkeep)
        for number, server in bed.cluster.live().items()
        for upkeep in server.node.keyspaces["shop"].upkeeps.values()
        if upkeep.replica.is_leader and upkeep.replica.state.start <= key < upkeep.replica.state.end
    )


async def subscribe(bed, number, prefix):
    """Watch on one node, so that the test can harm the others."""
    connection, seen = await Connection.open(bed.env.streams, bed.cluster.address_of(number - 1)), []
    connection.on_push = lambda items: seen.append((items[3], items[4], items[2]))
    await connection.request([b"QUORATE.WATCH", prefix.encode()])
    return connection, seen


@simulated()
async def test_changes_of_all_kinds_of_writers_arrive_and_earlier_ones_do_not(bed):
    db, ask = bed.db, await bed.redis(2)
    await db.put("s:a", "before")
    async with db.watch() as changes:
        await bed.shop.delete("absent")
        await bed.shop.put("a", 1)
        await ask("RPUSH s:b x")
        await ask("SET s:c 1 PX 300")
        await ask("MSET plain 1 s:z 1")
        await bed.shop.delete("a")
        seen = sorted([(one.key, one.kind) for one in [await anext(changes) for _ in range(7)]])
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(changes), 2)
    expected = "plain put, s:a delete, s:a put, s:b put, s:c expire, s:c put, s:z put"
    assert ", ".join(f"{key.decode()} {kind}" for key, kind in seen) == expected
    await asyncio.sleep(2)
    assert not [one for part in bed.parts() for one in part.replicas.values() if one.feed.waiting]


@pytest.mark.parametrize("seed", search(range(1, 21), quick_count=1))
@simulated(split_at=("c",))
async def test_no_change_is_lost_through_splits_merges_moves_and_power_cuts(bed, seed, monkeypatch):
    monkeypatch.setattr(feed, "RECENT_COUNT_MAX", 3)
    monkeypatch.setattr(feed, "_PAGE_ROW_COUNT", 2)
    connection, seen = await subscribe(bed, 1, "s:")
    (spare := bed.cluster.hosts[3]).start(bed.cluster._main)
    addresses = f"4 {spare.ip}:{PEER_PORT} {spare.ip}:{REDIS_PORT}"
    bed.cluster.administer(bed.cluster.leader(), b"ADD", addresses.encode().split())
    since, rng, keys = await bed.shop.now(), bed.env.rng, ["a", "a1", "a2", "a3", "b", "b1", "b2", "c", "d"]

    def split():
        number, upkeep = leader_of(bed, b"b1")
        on_node(bed, number, upkeep.maybe_split_at, b"b1")

    def merge():
        number, upkeep = leader_of(bed, b"b1")
        on_node(bed, number, upkeep.maybe_merge_left)

    def transfer():
        number, upkeep = leader_of(bed, b"a")
        voters = upkeep.replica.raft.configuration.voters
        on_node(bed, number, upkeep.order, Move(voters, voters, 2 if number != 2 else 3))

    def cut():
        host = bed.cluster.host_of(max(2, leader_of(bed, b"a")[0]))
        host.power_cut()
        host.restart()

    def move():
        number, upkeep = leader_of(bed, b"d")
        voters = upkeep.replica.raft.configuration.voters
        on_node(bed, number, upkeep.order, Move(voters, tuple(node for node in (1, 2, 3, 4) if node != number)))

    for fault in (split, transfer, merge, cut, move, split, merge):
        writes = asyncio.gather(*(bed.fill(rng.sample(keys, 3), "x") for _ in range(3)), bed.db.increment("s:n"))
        await asyncio.sleep(rng.random() * 0.01)
        fault()
        await writes
        await bed.fill(keys, "y")
        await asyncio.sleep(2)
    expected, found = defaultdict(list), defaultdict(list)
    async for version in bed.shop.changes(since, await bed.shop.now()):
        expected[b"s:" + version.key].append(version.time)
    for key, time, _kind in seen:
        found[key].append(time)
    assert connection.is_open
    assert found == expected
    assert any(4 in one.nodes for one in await bed.shop.ranges())


@simulated(split_at=())
async def test_a_watch_catches_up_from_the_history_and_has_one_request_after_a_merge(bed, monkeypatch):
    monkeypatch.setattr(feed, "_PAGE_ROW_COUNT", 2)
    since, seen = await bed.shop.now(), []
    expected = [(await bed.shop.put(key, 1), f"s:{key}".encode()) for key in "zaaaz"]
    number, upkeep = leader_of(bed, b"a")
    on_node(bed, number, upkeep.maybe_split_at, b"m")
    await asyncio.sleep(1)
    subscription = bed.parts()[0].subscribe(b"", b"", lambda change: seen.append((change.revision, change.key)))
    on_node(bed, 1, subscription._begin, _Stretch(b"", RESERVED, since))
    await asyncio.sleep(1)
    assert (sorted(seen), len(subscription._stretches)) == (expected, 2)
    number, upkeep = leader_of(bed, b"z")
    on_node(bed, number, upkeep.maybe_merge_left)
    await asyncio.sleep(1)
    expected += [(await bed.shop.put(key, 1), f"s:{key}".encode()) for key in "azaz"]
    await asyncio.sleep(2)
    assert (sorted(seen), len(subscription._stretches)) == (expected, 1)


@simulated()
async def test_a_change_waits_for_an_earlier_one_that_is_only_prepared(bed):
    _connection, seen = await subscribe(bed, 1, "s:a")
    gateway, tasks = bed.parts()[0].gateway, []
    commit = Commit(gateway.new_id(), 0, Keys(), {b"a1": b"\0x"})
    on_node(bed, 1, lambda: tasks.append(asyncio.ensure_future(gateway.prepare(commit, 1))))
    await asyncio.sleep(0.1)
    vote, coordinator = tasks[0].result()
    later = await bed.shop.put("a2", 1)
    on_node(bed, 1, gateway.finish, coordinator, vote.time)
    await asyncio.sleep(0.5)
    assert seen == [(b"s:a1", vote.time, b"put"), (b"s:a2", later, b"put")]


@simulated()
async def test_an_idle_watch_reads_no_rows_and_lets_its_ranges_sleep(bed, monkeypatch):
    await bed.fill(["a", "b", "c"], "x")
    async with bed.db.watch("s:") as changes:
        await asyncio.sleep(3)
        page, scans = Versions.page, []
        monkeypatch.setattr(Versions, "page", lambda self, scan: scans.append(scan) or page(self, scan))
        await asyncio.sleep(5)
        assert [part.shared.awake for part in bed.parts()] == [{}] * 3
        time = await bed.shop.put("b", 1)
        assert (await anext(changes)).revision == time
        assert [scan for scan in scans if scan.start < RESERVED] == []


@simulated(history_s=2)
async def test_an_idle_watch_outlasts_the_history_and_a_leader(bed):
    _connection, seen = await subscribe(bed, watcher := leader_of(bed, b"a")[0] % 3 + 1, "s:a")
    await asyncio.sleep(5)
    number, upkeep = leader_of(bed, b"a")
    assert bed.parts()[0].gateway.clock.now() - upkeep.replica.state.time < 2_000_000
    bed.cluster.host_of(number if number != watcher else watcher % 3 + 1).power_cut()
    time = await bed.shop.put("a", 1)
    await asyncio.sleep(1)
    assert seen == [(b"s:a", time, b"put")]


@simulated()
async def test_a_range_without_a_majority_ends_watches_but_answers_local_reads(bed):
    await bed.db.put("s:a", 1)
    await asyncio.sleep(3)  # a sleeping leader does not step down
    survivor, _upkeep = leader_of(bed, b"a")
    connection, _seen = await subscribe(bed, survivor, "s:a")
    ask = await bed.redis(survivor - 1)
    for number in {1, 2, 3} - {survivor}:
        bed.cluster.host_of(number).power_cut()
    await asyncio.sleep(8)
    assert not connection.is_open
    assert await ask("QUORATE.READ local GET s:a") == b"1"
    with pytest.raises(Unreachable):
        await ask("QUORATE.WATCH s:a")
