"""Joint commits with scans, indexes, locks, large values, interval time, outages and full disks."""

import asyncio

import pytest

from quorate.kernel import marks
from quorate.kernel.errors import Conflict, DiskFull, Refused
from quorate.node.server import Index, Keyspace, Placement
from quorate.node.server.part import PartContext
from quorate.node.server.ranges.clients import Clients
from quorate.races.cluster import Fleet
from quorate.sim import World
from tests.sim.test_joint_commits import require_nothing_left
from tests.sim.test_ranges import simulated

pytestmark = pytest.mark.slow


@simulated(indexes={"kind": Index("kind", "global")})
async def test_a_search_and_a_write_by_prefix_do_not_wait_for_each_other(bed):
    await bed.shop.put("a", '{"kind": 1}')
    for is_changed in (False, True):
        tx = bed.db.transaction()
        found = await tx.tx_in("shop").find("kind", 1)
        tx.put(f"s:c{len(found)}", '{"kind": 1}')
        if is_changed:
            await bed.db.put("s:b", '{"kind": 1}')
        with marks.expect("ranges: parts of a joint commit were prepared as one"):
            (outcome,) = await asyncio.gather(tx.commit(), return_exceptions=True)
        assert isinstance(outcome, Conflict) == is_changed
    assert [key for key, _value in await bed.shop.find("kind", 1)] == [b"a", b"b", b"c1"]
    await require_nothing_left(bed)


@simulated()
async def test_writes_to_a_key_that_was_not_read_have_no_conflict(bed):
    async def write(number):
        async with bed.cluster.connect(bed.env) as db:
            db.executor._addresses = [bed.cluster.address_of(number % 3)]
            async with db.transaction() as tx:
                shop = tx.tx_in("shop")
                await shop.get(f"c{number}")
                shop.put("a", number)
        return shop.commit_time, b"%d" % number

    assert max(await asyncio.gather(*map(write, range(9))))[1] == await bed.shop.get("a")


@simulated()
async def test_advisory_locks_end_with_the_outer_transaction(bed):
    tx = bed.db.transaction()
    await tx.tx_in("shop").get("a", lock=True)
    tx.leave()
    await asyncio.sleep(0.1)
    assert not [one for part in bed.parts() for one in part.replicas.values() if one.claims]


@simulated()
async def test_an_expired_key_is_a_conflict_and_large_collections_are_replaced(bed):
    await bed.db.put("s:a", 1, ttl=1)
    tx = bed.db.transaction()
    tx.put("s:a", await tx.get("s:a"))
    await asyncio.sleep(1.1)
    with pytest.raises(Conflict):
        await tx.commit()
    async with bed.db.transaction() as tx:
        tx.execute("RPUSH", "s:list", *range(2_000))
        tx.execute("LRANGE", "s:list", 0, -1)
        tx.put("plain", 1)
    assert tx.replies[1] == [b"%d" % number for number in range(2_000)]
    await bed.db.put("s:list", "text")
    await asyncio.sleep(65)
    assert (await bed.shop.get("list"), await bed.shop.check_pages()) == (b"text", [])
    assert [row[0] async for row in bed.shop.stored_rows(None, await bed.shop.now())] == [b"list"]


@simulated()
async def test_a_job_waits_through_an_outage_of_its_reads(bed):
    queue, attempts = bed.db.queue("q", attempts=1), []

    @queue.worker(lease=120)
    async def handle(job):
        attempts.append(job.attempt)
        for host in bed.cluster.hosts[:2]:
            host.crash()
            bed.world.at(bed.world.now + 25 * 10**9, host.restart)
        shop = job.tx_in("shop")
        await asyncio.gather(shop.get("a"), anext(shop.scan(), None))
        shop.put("a", 1)

    await queue.put(None)
    await asyncio.sleep(32)
    assert (attempts, await bed.shop.get("a")) == ([1], b"1")


@simulated()
async def test_a_refusal_for_space_or_format_leaves_nothing(bed, monkeypatch):
    async def write():
        async with bed.db.transaction() as tx:
            tx.tx_in("shop").delete("a")
            tx.put("s:c", 1)
            tx.put("plain", 1)

    await bed.shop.put("a", 1)
    with monkeypatch.context() as patch:
        patch.setattr(Clients, "_format", 2)
        with pytest.raises(Refused, match="rollout finalize"):
            await write()
    for part in bed.parts()[:2]:
        part.context.wal._free_bytes_min = 2 * part.context.env.disk.free_bytes()
    await asyncio.sleep(1)
    with pytest.raises(DiskFull):
        await write()
    assert [await bed.db.get(key) for key in ("s:a", "s:c", "plain")] == [b"1", None, None]
    assert await bed.db.delete("s:a")
    await require_nothing_left(bed)


def test_with_interval_time_the_group_shows_its_part_only_after_the_wait():
    """Otherwise a node whose clock is behind could then read the ranges at a time before the commit."""

    async def main(db):
        await db.put("s:a", 0)
        tx = db.transaction()
        tx.put("plain", 1)
        tx.tx_in("shop").put("a", 1)
        commit = asyncio.create_task(tx.commit())
        while await db.get("plain") is None:
            await asyncio.sleep(0.01)
        clocks = [server.node.keyspaces["shop"].gateway.clock for server in fleet.cluster.live().values()]
        earliest = min(clock.earliest() for clock in clocks)
        await commit
        assert tx.tx_in("shop").commit_time <= earliest

    with World(1) as world:
        shop = Keyspace(Placement("range"), database=0, prefix="s:", time="interval", clock_error_ms=500)
        (fleet := Fleet(world, keyspaces={"shop": shop})).run(main, timeout_s=60)


@pytest.mark.parametrize("way", ["prefix", "tx_in"])
@simulated()
async def test_readers_of_one_key_neither_wait_for_each_other_nor_starve_its_writer(bed, way, monkeypatch):
    async def ask_slowly(*args, ask=PartContext.ask_group):
        await asyncio.sleep(0.05 * bed.env.rng.random())
        return await ask(*args)

    async def read(number):
        async def body(tx):
            seen.append(await (tx.get("s:a") if way == "prefix" else tx.tx_in("shop").get("a")))
            tx.put(f"s:c{number}", 1)

        async with bed.cluster.connect(bed.env) as db:
            while b"new" not in seen:
                await db.run(body)

    seen = []
    monkeypatch.setattr(PartContext, "ask_group", ask_slowly)
    await bed.shop.put("a", "old")
    readers = asyncio.gather(*map(read, range(8)))
    await asyncio.sleep(0.15)
    prepared = [one.state.prepared for part in bed.parts() for one in part.replicas.values() if not one.state.start]
    assert max(map(len, prepared)) > 2
    async with asyncio.timeout(0.5):
        await bed.db.put("s:a", "new")
    await readers
