"""Keyspaces in ranges on simulated servers: the API, isolation levels, reshaping, members and limits."""

import asyncio
import functools
import inspect
import random
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from typing import Any

import pytest
from msgspec.structs import replace

from quorate import transactional
from quorate.client import Connection, RangeKeyspace, RangeTransaction, RemoteExecutor
from quorate.kernel import NodeId, marks, seconds
from quorate.kernel.errors import (
    Conflict,
    DiskFull,
    HistoryCollected,
    QuorateError,
    Refused,
    TimedOut,
    TooLarge,
    Unreachable,
    UsageError,
    WrongType,
)
from quorate.lab.campaigns.options import SimOptions
from quorate.lab.campaigns.ranges import run_ranges
from quorate.node.server import Keyspace, Move, Placement, Storage
from quorate.protocols.transactions import END, Check, Commit, Commits, Get, Keys, Scan, Votes, make_id
from quorate.races.cluster.cluster import PEER_PORT, REDIS_PORT, SimCluster
from quorate.sim import World, make_env


class Bed:
    """Three founders and a spare node, with the keyspace `shop` under the Redis prefix `s:`."""

    def __init__(self, world: World, keyspace: Keyspace) -> None:
        self.world, self.env = world, make_env(world.lab)
        storage = Storage(checkpoint_entry_count=1_000, reserve_bytes=0, segment_bytes_max=64 << 10, free_bytes_min=1)
        self.cluster = SimCluster(world, node_count=4, founder_count=3, keyspaces={"shop": keyspace}, storage=storage)
        self.cluster.start()
        self.db = self.cluster.connect(self.env)
        self.shop = self.db.ranges("shop")

    def parts(self) -> list[Any]:
        return [server.node.keyspaces["shop"] for server in self.cluster.live().values()]

    async def redis(self, place: int = 0) -> Callable[[str], Awaitable[Any]]:
        connection = await Connection.open(self.env.streams, self.cluster.address_of(place))
        return lambda line: connection.request(line.encode().split())

    async def fill(self, keys: list[str], value: str | None) -> None:
        async def write(tx: RangeTransaction) -> None:
            for key in keys:
                tx.delete(key) if value is None else tx.put(key, value)

        await self.shop.run(write)

    async def restart(self) -> None:
        for host in self.cluster.hosts[:3]:
            host.power_cut()
            host.restart()
        await asyncio.sleep(3)


def simulated(history_s: int = 600, prefix: str = "s:", indexes: Any = None, **placement: Any) -> Callable[[Any], Any]:
    keyspace = Keyspace(
        Placement("range", **(placement or {"split_at": ("b", "c")})),
        database=0,
        prefix=prefix,
        indexes=indexes or {},
        history_s=history_s,
    )

    def decorate(test: Any) -> Any:
        @functools.wraps(test)
        def run(**arguments: Any) -> None:
            async def main() -> None:
                await asyncio.sleep(3)
                async with bed.db:
                    await test(bed, **arguments)

            with World(arguments.get("seed", 1)) as world:
                bed = Bed(world, keyspace)
                world.run(main(), timeout=seconds(600))

        run.__signature__ = inspect.signature(functools.partial(test, None))  # type: ignore[attr-defined]
        del run.__wrapped__
        return run

    return decorate


@transactional
async def add(tx: RangeTransaction, key: str, amount: int) -> None:
    tx.put(key, int(await tx.get(key) or 0) + amount)


@transactional
async def transfer(tx: RangeTransaction, source: str, target: str) -> None:
    await add(tx, source, -1)
    await add(tx, target, 1)


@simulated()
async def test_contended_transfers_all_commit_once_and_survive_a_power_cut(bed: Bed) -> None:
    await asyncio.gather(*(transfer(bed.shop, "a", target) for target in "bc" * 15))
    await bed.restart()
    assert await bed.shop.get_many(["a", "b", "c"]) == [b"-30", b"15", b"15"]


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 21))])
@simulated(history_s=30, split_mb=0.001)
async def test_bundled_transfers_commit_once_through_splits_and_power_cuts(bed: Bed, seed: int) -> None:
    rng, wanted = random.Random(seed), {f"{number:02}" * 30: 0 for number in range(30)}
    for host in bed.cluster.hosts[:3] * 2:
        pairs = [rng.sample(sorted(wanted), 2) for _ in range(8)]
        running = asyncio.gather(*(transfer(bed.shop, *pair) for pair in pairs))
        await asyncio.sleep(rng.random() * 0.01)
        host.power_cut()
        host.restart()
        await running
        for source, target in pairs:
            wanted[source] -= 1
            wanted[target] += 1
        assert [int(value or 0) for value in await asyncio.gather(*map(bed.shop.get, wanted))] == list(wanted.values())
        await asyncio.sleep(0.5)


@simulated()
async def test_each_request_of_a_bundle_has_its_own_outcome(bed: Bed) -> None:
    first, second = await bed.shop.put("a", 1), await bed.shop.put("a", 2)
    assert await asyncio.gather(*(bed.shop.get("a", as_of=at) for at in (first, second, first))) == [b"1", b"2", b"1"]
    for part in bed.parts():  # one range does not answer
        part.replicas[part.shared.directory.find(b"c").id].ask = lambda *_arguments: None
    healthy, stuck = (asyncio.create_task(bed.shop.get(key)) for key in "ac")
    assert await asyncio.wait_for(healthy, 1) == b"2"
    with pytest.raises(Unreachable):
        await stuck
    writes = [bed.fill(["a"], "3"), bed.fill(["b", "c"], "3")]
    with marks.expect("ranges: bundled commits"):
        assert list(map(type, await asyncio.gather(*writes, return_exceptions=True))) == [type(None), TimedOut]


@simulated()
async def test_a_lock_lets_a_slow_transaction_commit_beside_fast_ones(bed: Bed) -> None:
    async with bed.shop.transaction() as tx:
        await tx.get("a", lock=True)
        fast = asyncio.ensure_future(add(bed.shop, "a", 1))
        await asyncio.sleep(5)
        tx.put("a", 10)
    await fast
    assert await bed.shop.get("a") == b"11"


@simulated()
async def test_scans_page_across_ranges_and_include_own_writes(bed: Bed) -> None:
    keys = [f"a{number:04}" for number in range(1_100)] + ["b", "b\0", "c"]
    since = await bed.shop.now()
    await bed.fill(keys, "")
    before = await bed.shop.now()
    async with bed.shop.transaction() as tx:
        tx.delete("a0000")
        tx.put("a0999", "again")
        tx.put("z", "new")
        assert [key.decode() async for key, _ in tx.scan()] == [*keys[1:], "z"]
        assert [row async for row in tx.scan("a", limit=1)] == [(b"a0001", b"")]
    assert [key.decode() async for key, _ in bed.shop.scan(as_of=before)] == keys
    changes = [change async for change in bed.shop.changes(since, tx.commit_time)]
    assert len(set(changes)) == len(changes) == len(keys) + 3
    assert [one.value async for one in bed.shop.changes(before, tx.commit_time)] == [None, b"again", b"new"]
    assert [one async for one in bed.shop.changes(tx.commit_time, await bed.shop.now())] == []


@simulated(history_s=2)
async def test_history_is_readable_until_it_is_collected(bed: Bed) -> None:
    first, second = await bed.shop.put("a", 1), await bed.shop.put("a", 2)
    assert [await bed.shop.get("a", as_of=at) for at in (first - 1, first, second - 1, second)] == [
        None,
        b"1",
        b"1",
        b"2",
    ]

    async def slow(tx: RangeTransaction) -> None:
        await add(tx, "a", 1)
        await bed.shop.delete("a")
        await asyncio.sleep(6)

    with pytest.raises(HistoryCollected, match="did not commit"):
        await bed.shop.run(slow)
    with pytest.raises(HistoryCollected, match="history_s = 2"):
        await bed.shop.get("a", as_of=first)
    assert not any(list(part.copies.table.scan(b"d", b"e")) for part in bed.parts())


@simulated()
async def test_without_a_majority_only_stale_reads_work_and_errors_say_what_happened(bed: Bed) -> None:
    await bed.shop.put("a", 1)
    await asyncio.sleep(1)
    bed.world.partitions.split([[host] for host in bed.cluster.hosts])
    with pytest.raises(TimedOut, match="may have committed"):
        await bed.shop.put("b", 2)
    assert await bed.shop.get("a", staleness=60) == b"1"
    with pytest.raises(Unreachable):
        await bed.shop.get("a", staleness=1)


@pytest.mark.parametrize("is_latest", [False, True])
@simulated(split_at=())
async def test_a_deposed_leader_that_sleeps_does_not_answer_with_old_values(bed: Bed, is_latest: bool) -> None:
    place = ((await bed.shop.ranges())[0].leader or 0) - 1
    old, new = (
        RangeKeyspace(RemoteExecutor(bed.env, [bed.cluster.address_of(at % 3)]), "shop") for at in (place, place + 1)
    )
    await asyncio.sleep(2)
    bed.world.partitions.isolate(bed.cluster.hosts[place], bed.cluster.hosts)
    time = await new.put("a", 1)
    assert await old.get("a", as_of=None if is_latest else time) == b"1"  # from another node


@simulated()
async def test_an_acknowledged_commit_is_visible_although_its_gateway_never_resolves_it(bed: Bed) -> None:
    async def once_lost(gateway: Any, *_arguments: Any) -> None:
        del gateway._resolve

    for part in bed.parts():
        part.gateway._resolve = functools.partial(once_lost, part.gateway)
    await bed.fill(["a", "b", "c"], "1")
    assert await asyncio.gather(*map(bed.shop.get, "abc")) == [b"1"] * 3


@simulated(history_s=1, split_mb=0.004, keep_together=1)
async def test_ranges_split_by_size_between_groups_and_merge_when_emptied(bed: Bed) -> None:
    keys = [f"{tenant}:{number}" for tenant in range(10) for number in range(10)]
    await bed.fill(keys, "x" * 200)
    await asyncio.sleep(6)
    ranges = await bed.shop.ranges()
    assert len(ranges) == 10
    assert all(len(one.start) == 2 for one in ranges[1:])
    await bed.fill(keys[:-1], None)
    await asyncio.sleep(30)
    await bed.restart()
    assert len(await bed.shop.ranges()) == 1
    assert [key async for key, _ in bed.shop.scan()] == [b"9:9"]


@pytest.mark.parametrize(("keys", "hot_keys"), [("abcd", [None, None]), ("bbba", [b"b"])])
@simulated(split_requests_per_s=60)
async def test_load_splits_a_range_unless_one_key_causes_it(bed: Bed, keys: str, hot_keys: list[Any]) -> None:
    for key in keys * 150:
        await bed.shop.get(key)
        await asyncio.sleep(0.01)
    assert [one.hot_key for one in await bed.shop.ranges()] == hot_keys
    (info,) = bed.cluster.servers[NodeId(1)].node.info().keyspaces
    assert ("hot key" in info.placement[-1]) == any(hot_keys)


@simulated(history_s=4_000)
async def test_a_transaction_can_last_an_hour_within_history_s(bed: Bed) -> None:
    await bed.shop.put("b", 1)
    async with bed.shop.transaction(isolation="snapshot") as tx:
        await add(tx, "a", 1)
        for host in bed.cluster.hosts:
            host.jump_wall(seconds(3_700))
        await asyncio.sleep(12)  # until the clocks are trusted
        assert await bed.shop.now() > tx.read_time + 3_600_000_000
        await bed.fill(["a2", "b"], "2")
        await asyncio.sleep(1)
        assert await tx.get("b") == b"1"
    assert await bed.shop.get("a") == b"1"


@simulated(split_at=())
async def test_a_node_that_returns_after_its_range_moved_deletes_its_copy_and_reads_new_values(bed: Bed) -> None:
    spare = bed.cluster.hosts[3]
    spare.start(bed.cluster._main)
    bed.cluster.administer(
        bed.cluster.leader(), b"ADD", f"4 {spare.ip}:{PEER_PORT} {spare.ip}:{REDIS_PORT}".encode().split()
    )
    await bed.shop.put("a", 1)
    await asyncio.sleep(2)
    bed.cluster.hosts[0].crash()
    await bed.shop.put("a", 2)
    for node in (2, 3):
        upkeep = bed.cluster.servers[node].node.keyspaces["shop"].upkeeps[1]
        bed.cluster.host_of(node).incarnation.enter(upkeep.order, Move((1, 2, 3), (2, 3, 4)))
    await asyncio.sleep(3)
    bed.cluster.hosts[0].restart()
    await asyncio.sleep(0.2)
    assert await (await bed.redis(0))("GET s:a") == b"2"
    await asyncio.sleep(2)
    assert not list(bed.cluster.servers[1].node.keyspaces["shop"].copies.table.scan(b"d", b"e"))


@pytest.mark.parametrize("is_dead", [False, True])
@simulated(split_at=tuple("bcdefgh"))
async def test_ranges_move_to_a_new_node_and_off_a_removed_one_under_load(bed: Bed, is_dead: bool) -> None:
    async def administer(*args: str) -> list[int]:
        bed.cluster.administer(leader, args[0].encode(), [arg.encode() for arg in args[1:]])
        for target in "bcdefgh" * 3:
            await transfer(bed.shop, "a", target)
            await asyncio.sleep(0.4)
        return sorted(node for one in await bed.shop.ranges() for node in one.nodes)

    spare, leader = bed.cluster.hosts[3], bed.cluster.leader() or NodeId(0)
    spare.start(bed.cluster._main)
    assert await administer("ADD", "4", f"{spare.ip}:{PEER_PORT}", f"{spare.ip}:{REDIS_PORT}") == sorted(
        [1, 2, 3, 4] * 6
    )
    victim = NodeId(leader % 3 + 1)
    if is_dead:
        bed.cluster.host_of(victim).crash()
    assert await administer("REMOVE", str(victim)) == sorted([*{1, 2, 3, 4} - {victim}] * 8)
    assert victim not in bed.cluster.servers[leader].node.members.peers()
    assert await bed.shop.get_many(["a", "h"]) == [b"-42", b"6"]


@simulated(split_at=tuple(f"{number:03}" for number in range(60)))
async def test_idle_ranges_sleep_and_elect_new_leaders_when_one_fails(bed: Bed) -> None:
    await asyncio.sleep(20)
    assert [(len(part.replicas), len(part.shared.awake)) for part in bed.parts()] == [(61, 0)] * 3
    assert sorted(part.counters()["ranges_led"] for part in bed.parts()) == [20, 20, 21]
    bed.cluster.hosts[0].crash()
    await asyncio.sleep(4)
    assert sum(part.counters()["ranges_led"] for part in bed.parts()) == 61


@simulated()
async def test_a_keyspace_that_is_not_declared_for_a_while_keeps_its_data(bed: Bed) -> None:
    await transfer(bed.shop, "a", "b")
    declared, config = bed.cluster._keyspaces, bed.cluster.config
    bed.cluster.config = lambda node: replace(config(node), allow_hidden_keys=("shop",))
    for keyspaces in ({}, declared):
        bed.cluster._keyspaces = keyspaces
        await bed.restart()
    assert await bed.shop.get_many(["a", "b"]) == [b"-1", b"1"]


@simulated()
async def test_a_majority_without_space_refuses_writes_but_not_deletes(bed: Bed) -> None:
    await bed.shop.put("a", 1)
    for part in bed.parts()[:2]:
        part.context.wal._free_bytes_min = 2 * part.context.env.disk.free_bytes()
    await asyncio.sleep(1)
    with pytest.raises(DiskFull):
        await bed.shop.put("a", 2)
    await bed.shop.delete("a")
    assert await bed.shop.get("a") is None


@simulated()
async def test_redis_commands_take_keys_of_any_ranges(bed: Bed) -> None:
    one, other = await bed.redis(0), await bed.redis(1)
    script = {
        "MSET s:a 1 s:c 2": b"OK", "RENAME s:a s:b": b"OK", "MGET s:a s:b s:c": [None, b"1", b"2"],
        "RPUSH s:al x y": 2, "LMOVE s:al s:cl LEFT LEFT": b"x", "ZADD s:az 1 m": 1, "ZUNIONSTORE s:cz 1 s:az": 1,
        "WATCH s:b": b"OK", "MULTI": b"OK", "INCR s:b": b"QUEUED", "DEL s:c": b"QUEUED", "EXEC": [2, 1],
    }  # fmt: skip
    assert await asyncio.gather(*map(one, script)) == list(script.values())
    await one("WATCH s:a")
    await asyncio.gather(other("SET s:a 1"), other("DEL s:a"))
    assert await asyncio.gather(one("MULTI"), one("SET s:b 0"), one("EXEC")) == [b"OK", b"QUEUED", None]
    assert sorted(await asyncio.gather(*(ask("INCR s:b") for ask in (one, other) * 20))) == list(range(3, 43))
    assert await bed.shop.get("b") == b"42"
    with pytest.raises(WrongType):
        await bed.shop.get("al")
    for line in ("SORT s:al BY w*", "FLUSHALL", "MOVE s:al 1"):
        with pytest.raises(Refused, match="in ranges"):
            await one(line)
    assert (await asyncio.gather(one("MULTI"), one("SET s:a 0"), one("SET a 0"), one("EXEC")))[-1] == [b"OK", b"OK"]


@simulated()
async def test_a_ttl_counts_from_the_put_and_a_put_without_one_removes_it(bed: Bed) -> None:
    for key, ttl in [("a", 6), ("c", 1), ("c", None)]:
        await bed.shop.put(key, 1, ttl=ttl)
    async with bed.shop.transaction() as tx:
        await asyncio.sleep(3)
        tx.put("b", 1, ttl=3)
    for expected in (b"1", None):
        await asyncio.sleep(2.5)
        assert await bed.shop.get_many(["a", "b", "c"]) == [expected, expected, b"1"]


@simulated()
async def test_a_write_that_bypasses_its_transaction_gets_a_hint(bed: Bed) -> None:
    async def body(tx: RangeTransaction) -> None:
        await add(tx, "z", 1)
        await bed.shop.put("z", 5)

    with pytest.raises(Conflict, match="write only through that transaction"):
        await bed.shop.run(body, retry_for=1)


@simulated()
async def test_invalid_input_is_refused_and_changes_nothing(bed: Bed) -> None:
    shop, ask = bed.shop, bed.shop._channel.ask
    cases: list[tuple[Awaitable[Any], type[QuorateError], str]] = [
        (bed.fill([str(number) for number in range(100_000)], "x"), TooLarge, "10,000 keys"),
        (shop.put("a", "x" * (22 << 20)), TooLarge, "split it"),
        (shop.put("k" * 481, 1), TooLarge, "480 bytes"),
        (shop.get("a", as_of=datetime(2999, 1, 1, tzinfo=UTC)), Refused, "in the future"),
        (shop.get("a", as_of=-5), UsageError, "time zone"),
        (shop.get("a", as_of=1_800_000_000), UsageError, "looks like seconds"),
        (shop.get_many("p:1"), UsageError, "must be a list"),
        (shop.run(lambda tx: tx.get_many("p:1")), UsageError, "must be a list"),
        (shop.put("a", 1, ttl=0), UsageError, "ttl must"),
        (shop.get("a", staleness=-1), UsageError, "staleness"),
        (shop.run(print, isolation="high"), UsageError, "must be one of"),  # type: ignore[arg-type]
        (shop.transaction().get("a"), UsageError, "inside its"),
        (bed.db.ranges("other").get("a"), UsageError, "no keyspace 'other'"),
        (bed.db.keyspace("shop").get("a"), UsageError, "db.ranges"),
        (ask(Get([b"c", b"a"])), Refused, "sorted"),
        (ask(Check(Keys(spans=[(b"a", b"c")] * 2), 1)), Refused, "sorted"),
        (ask(Scan(END, END + b"x", 0, 1)), Refused, "sorted"),
        (ask(Commit(make_id(1, 1), 0, Keys(), {b"a": b"\1"})), Refused, "strings"),
    ]
    for call, kind, text in cases:
        with pytest.raises(kind, match=text):
            await call
    assert [row async for row in shop.scan()] == []


@simulated()
async def test_a_client_cannot_share_votes_between_commits_or_drag_the_clock(bed: Bed) -> None:
    channel, began = bed.shop._channel, await bed.shop.now()
    first = Commit(channel.new_id(), 0, Keys(), {b"a": b"\0first"})
    vote = await channel.ask(first)
    await bed.shop.put("b", 1)
    await channel.ask(Commit(first.id, 0, Keys(), {b"a": b"\0second", b"b": b"\0second"}))
    assert await channel.ask(first) == vote
    assert await bed.shop.get_many(["a", "b"]) == [b"second"] * 2
    for _ in range(20):
        channel.seen = await bed.shop.now() + 4_000_000
    assert await bed.shop.now() - began < 11_000_000


@pytest.mark.parametrize("seed", [1, 10, 3, 4])
def test_a_run_of_the_campaign_passes_at_each_level(seed: int) -> None:
    outcome = run_ranges(SimOptions(seed=seed, level="ranges"))
    assert (outcome.kind, outcome.sentence) == ("", "")


@simulated()
async def test_a_refusal_after_an_open_bundle_is_not_definite(bed: Bed) -> None:
    async def run(request: Any) -> Votes:
        if isinstance(request, Commits):
            return Votes([None, None])
        raise DiskFull("no space")

    await bed.shop.put("a", 1)
    for part in bed.parts():
        part.gateway.run = run
    errors = await asyncio.gather(bed.shop.put("a", 2), bed.shop.put("b", 2), return_exceptions=True)
    assert list(map(type, errors)) == [TimedOut] * 2
