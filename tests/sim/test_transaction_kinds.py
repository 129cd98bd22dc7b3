"""Both kinds of transaction have the same methods, and these do the same."""

import asyncio
import inspect

import pytest

import quorate.sync
from quorate import Conflict, Fenced, Refused, UsageError, transactional
from quorate.api.blocking.ranges import SyncRangeTransaction
from quorate.client import RangeTransaction, Transaction
from quorate.kernel import seconds
from quorate.races.cluster.cluster import SimCluster
from quorate.sim import World, make_env
from tests.sim.test_ranges import simulated

METHODS = ["get", "get_many", "scan", "find", "put", "delete", "execute", "expect", "require", "tx_in", "commit"]


@pytest.mark.parametrize("name", METHODS)
def test_the_signatures_are_the_same(name):
    def described(cls):
        parameters = list(inspect.signature(getattr(cls, name)).parameters.values())
        return [(one.name, one.kind, one.default, name == "tx_in" or one.annotation) for one in parameters[1:]]

    for cls in (RangeTransaction, quorate.sync.SyncTransaction, SyncRangeTransaction):
        assert described(cls) == described(Transaction)


def places(bed):
    """Return what opens transactions, the prefix of its keys, and their prefix in the database."""
    return [(bed.db, "a", "a"), (bed.db, "s:b", "s:b"), (bed.shop, "c", "s:c")]


async def keys_of(rows):
    return [key[-1:].decode() async for key, _value in rows]


@pytest.mark.slow
@simulated()
async def test_the_methods_do_the_same(bed):
    db = bed.db
    for place, p, whole in places(bed):
        versions = [await place.put(p + name, name) for name in "135"]
        async with db.lock("l", lease="5s") as held, place.transaction() as tx:
            tx.put(p + "2", 2, ttl="2s")
            tx.delete(p + "3")
            tx.put(p + "6", 6)
            tx.expect(p + "1", versions[0])
            tx.expect(p + "9", 0)
            tx.require(held)
            assert await tx.get_many([p + "1", p + "2", p + "3"], lock=True) == [b"1", b"2", None]
            assert await keys_of(tx.scan(p)) == ["1", "2", "5", "6"]
            assert await keys_of(tx.scan(p, start=p + "2", limit=2)) == ["2", "5"]
            assert await keys_of(tx.scan(p, end=p + "5")) == ["1", "2"]
            tx.execute("INCRBY", "n" + whole, 4)
            assert (await tx.commit())[-1] == tx.replies[-1] == 4
            for late in (lambda: tx.put(p, 1), tx.commit):  # noqa: B023
                with pytest.raises(UsageError):
                    await late()
        assert await db.get_many([whole + "2", whole + "3", "n" + whole]) == [b"2", None, b"4"]
        await asyncio.sleep(5)
        assert await db.get(whole + "2") is None
        for writes in (True, False):
            with pytest.raises(Conflict):
                async with place.transaction() as tx:
                    tx.expect(p + "1", versions[1])
                    await tx.get(p + "1")
                    if writes:
                        tx.put(p + "1", "lost")
        with pytest.raises(Conflict):
            async with place.transaction() as tx:
                await tx.get(p + "9")
                tx.expect(p + "5", versions[2])
                await place.put(p + "5", "after the snapshot")
                tx.put(p + "1", "lost")
        with pytest.raises(Fenced):
            async with place.transaction() as tx:
                tx.require(held)
                tx.put(p + "1", "lost")
        assert await place.get(p + "1") == b"1"


@pytest.mark.slow
@simulated()
async def test_a_commit_fails_if_the_scanned_part_has_changed_and_only_then(bed):
    db = bed.db
    for place, p, whole in places(bed):
        for name, value, limit, fails in [
            *[("1", 0, None, True), ("3", 0, None, True), ("9", 0, None, True), ("4", None, None, True)],
            *[("2", 1, None, True), ("1", 0, 1, True), ("3", 0, 1, False), ("4", 1, 1, False)],
        ]:
            await db.execute("DEL", *(whole + digit for digit in "139"))
            await db.execute("MSET", whole + "2", 0, whole + "4", 0)
            async with place.transaction() as tx:
                assert await keys_of(tx.scan(p, limit=limit)) == ["2", "4"][:limit]
                await (db.delete(whole + name) if value is None else db.put(whole + name, value))
                tx.put("result", name)
                outcome = await asyncio.gather(tx.commit(), return_exceptions=True)
                assert isinstance(outcome[0], Conflict if fails else list), (p, name, limit, outcome)


@pytest.mark.slow
@simulated()
async def test_a_limit_that_is_checked_by_a_scan_holds_through_a_crash(bed):
    @transactional
    async def book(tx, prefix, name):
        if len(await keys_of(tx.scan(prefix))) < 3:
            tx.put(prefix + name, name)

    for number, (place, p, _whole) in enumerate(places(bed)):
        bookings = asyncio.gather(*(book(place, p, name) for name in "12345678"), return_exceptions=True)
        await asyncio.sleep(0.005)
        bed.cluster.hosts[number].power_cut()
        bed.cluster.hosts[number].restart()
        assert not any(isinstance(error, Conflict | Refused) for error in await bookings)
        await book(place, p, "9")
        assert len(await bed.db.run(lambda tx, p=_whole: keys_of(tx.scan(p)))) == 3


@pytest.mark.slow
@simulated()
async def test_a_phantom_repeats_a_job_without_using_up_its_attempts(bed):
    queue, counts = bed.db.queue("count", attempts=1), []

    @queue.worker()
    async def count(job):
        counts.append(len(await keys_of(job.tx.scan("k"))))
        if len(counts) < 25:  # a Conflict that a handler raises by itself is repeated only 20 times
            await bed.db.put(f"k{len(counts)}", 1)
        job.tx.put("count", counts[-1])

    await queue.put(None)
    await asyncio.sleep(10)
    assert (counts, await bed.db.get("count", int)) == (list(range(25)), 24)


@pytest.mark.slow
@simulated()
async def test_a_scan_over_two_keyspaces_commits_and_parts_lead_to_each_other(bed):
    await bed.db.execute("MSET", "a", 1, "s:a", 1, "t", 1)
    assert len(await bed.db.run(lambda tx: keys_of(tx.scan()))) == 3
    async with bed.db.transaction() as tx:
        assert tx.tx_in("shop").tx_in(bed.shop) is tx.tx_in("shop")
        with pytest.raises(UsageError, match="tx_in"):
            await tx.find("age", 1)


@pytest.mark.slow
def test_a_scan_over_several_groups_is_refused():
    async def main():
        await asyncio.sleep(3)
        async with cluster.connect(make_env(world.lab)) as db:
            with pytest.raises(Refused, match="group_count"):
                await db.run(lambda tx: keys_of(tx.scan("k")))
            assert await db.get_many(list("abcd")) == [None] * 4

    with World(1) as world:
        cluster = SimCluster(world, node_count=1, group_count=2)
        cluster.start()
        world.run(main(), timeout=seconds(60))


@pytest.mark.real
def test_synchronous_transactions_of_an_embedded_store():
    @transactional
    def append(tx, prefix, disturb):
        count = len(list(tx.scan(prefix, list[int])))
        if disturb:
            db.put(disturb.pop(), [0])
        tx.put(f"{prefix}{count}", [count])

    keyspaces = {name: {"prefix": name + ":", "placement": {"by": "range"}} for name in ("s", "t")}
    with quorate.sync.open(":memory:", keyspaces=keyspaces) as db:
        for place, prefix, whole in ((db, "a", "a"), (db, "s:b", "s:b"), (db.ranges("s"), "c", "s:c")):
            append(place, prefix, [whole + "0"])
            assert db.get_many([whole + "0", whole + "1"], list[int]) == [[0], [1]]
        with db.ranges("s").transaction() as tx:
            tx.put("k", 1)
            tx.tx_in("t").put("k", 2)
        assert db.get_many(["s:k", "t:k"], int) == [1, 2]
