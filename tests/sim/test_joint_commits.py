"""The API of the default keyspace on a prefix in ranges, and commits that span both."""

import asyncio

import pytest

from quorate.kernel.errors import Conflict, Fenced, QueueFull, UsageError, WrongType
from quorate.node.store import decisions
from quorate.services.workflows import current_step, step, workflow
from tests.sim.test_ranges import simulated

pytestmark = pytest.mark.slow


async def require_nothing_left(bed):
    await asyncio.sleep(10)
    for server in bed.cluster.live().values():
        space = server.node.first.state.system_space
        assert not [key for key, entry in space.table.items() if entry and key.startswith(decisions.RECORD_PREFIX)]
    assert not [
        one for part in bed.parts() for one in part.replicas.values() if one.state.prepared | one.state.unsettled
    ]


@simulated()
async def test_versions_and_counters_mean_the_same_as_in_the_default_keyspace(bed):
    for key in ("a", "s:a"):
        db = bed.db
        first = await db.put(key, 1, if_version=0)
        assert await db.get_versioned(key) == (b"1", first)
        for wrong in (0, first - 1, first + 1):
            with pytest.raises(Conflict):
                await db.put(key, 2, if_version=wrong)
        assert await db.put(key, 2, if_version=first) > first
        assert sorted(await asyncio.gather(*(db.increment(key) for _ in range(40)))) == list(range(3, 43))
        with pytest.raises(Conflict):
            await db.delete(key, if_version=first)
        assert [await db.delete(key), await db.delete(key), await db.get_versioned(key)] == [True, False, (None, 0)]
        await db.put(key, 1, if_version=0, ttl=1)
        await asyncio.sleep(2)
        assert await db.get(key) is None
    await require_nothing_left(bed)


@simulated()
async def test_a_transaction_over_both_is_applied_completely_or_not_at_all(bed):
    db, keys = bed.db, ["s:a", "plain", "s:z"]
    await db.execute("RPUSH", "list", "x")
    await db.execute("RPUSH", "s:list", "x")
    for spoiler in ("list", "s:list", "plain", "s:a"):
        tx = db.transaction()
        for key in keys:
            await tx.get(key)
            tx.put(key, "spoiled")
        tx.execute("INCR", spoiler) if "list" in spoiler else await db.put(spoiler, 0)
        with pytest.raises(WrongType if "list" in spoiler else Conflict):
            await tx.commit()
        assert "list" in spoiler or await tx.changed_key() == spoiler.encode()
    assert [await db.get(key) for key in keys] == [b"0", b"0", None]
    async with db.transaction() as tx:
        for number, key in enumerate(keys):
            tx.execute("INCRBY", key, number)
        tx.execute("QUORATE.PUT", "s:b", "v")
    assert tx.replies == [0, 1, 2, (await db.get_versioned("s:b")).version]
    await require_nothing_left(bed)


@simulated()
async def test_a_pipeline_keeps_its_order_around_a_multi_over_both(bed):
    ask = await bed.redis()
    lines = ["RPUSH s:a 1", "RPUSH b 1"]
    for number in (2, 4):
        lines += ["MULTI", f"RPUSH b {number}", "INCR s:a", f"RPUSH s:a {number}", "EXEC"]
        lines += [f"RPUSH b {number + 1}", f"RPUSH s:a {number + 1}"]
    replies = await asyncio.gather(*map(ask, lines))
    assert [type(reply) for reply in replies[6]] == [int, WrongType, int]
    assert await ask("LRANGE s:a 0 -1") == await ask("LRANGE b 0 -1") == b"1 2 3 4 5".split()


@simulated()
async def test_a_lock_fences_writes_to_ranges_as_soon_as_it_is_lost(bed):
    async with bed.db.lock("l") as held:
        assert await bed.db.put("s:a", 1, while_held=held) == (await bed.db.get_versioned("s:a")).version
        async with bed.shop.transaction(while_held=held) as tx:
            tx.put("b", 1)
        assert tx.commit_time == (await bed.db.get_versioned("s:b")).version
    with pytest.raises(Fenced):
        await bed.db.put("s:a", 2, while_held=held)

    async def write(tx):
        tx.put("b", 2)

    with pytest.raises(Fenced):
        await bed.shop.run(write, while_held=held)
    assert await bed.shop.get_many(["a", "b"]) == [b"1", b"1"]


@step
async def count(name: str) -> None:
    tx = current_step().tx_in("shop")
    tx.put(name, int(await tx.get(name) or 0) + 1, ttl=500)


@workflow
async def counted(name: str) -> None:
    await count(name)


@simulated()
async def test_services_join_a_transaction_over_ranges(bed):
    db, queue = bed.db, bed.db.queue("q", capacity=1)
    db.workflow_worker(counted)

    async def order(tx):
        tx.put("orders", number := int(await tx.get("orders") or 0) + 1)
        db.stream("s").append_in(tx, number)
        return await db.start_in(tx, counted, "runs")

    await db.stream("s").declare()
    await asyncio.gather(*[run.result() for run in await asyncio.gather(*(bed.shop.run(order) for _ in range(5)))])
    assert await bed.shop.get_many(["orders", "runs"]) == [b"5", b"5"]
    assert 400 < await db.execute("TTL", "s:runs") <= 500
    await queue.put("fills it")

    async def overflow(tx):
        tx.put("orders", 0)
        queue.put_in(tx, "too many")

    with pytest.raises(QueueFull):
        await bed.shop.run(overflow)
    tx = db.transaction()
    tx.put("s:orders", 0)
    tx.tx_in(bed.shop).put("orders", 0)
    with pytest.raises(UsageError, match="both with its prefix and through"):
        await tx.commit()
    assert await bed.shop.get("orders") == b"5"
    await require_nothing_left(bed)


@pytest.mark.parametrize("seed", [1, 2, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(3, 41))])
@simulated()
async def test_repeated_requests_take_effect_once_while_nodes_lose_power(bed, seed):
    async def move(tx):
        for key in ("s:a", "plain", "s:z"):
            tx.put(key, int(await tx.get(key) or 0) + 1)

    sums = []
    for host in bed.cluster.hosts[:3] * 3:
        running = asyncio.gather(bed.db.increment("s:b"), bed.db.increment("s:b"), bed.db.run(move))
        await asyncio.sleep(bed.env.rng.random() * 0.02)
        host.power_cut()
        host.restart()
        sums += (await running)[:2]
        await asyncio.sleep(2)
    assert sorted(sums) == list(range(1, 19))
    assert [await bed.db.get(key) for key in ("s:a", "plain", "s:z")] == [b"9"] * 3
    await require_nothing_left(bed)
