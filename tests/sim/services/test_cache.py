"""The cache keeps its bound on staleness, and loads each result once."""

import asyncio
import contextlib
import itertools
import random

import pytest

from quorate.check import Operation
from quorate.check.weak import check_staleness
from quorate.kernel import seconds
from quorate.kernel.errors import OperationError
from quorate.races.cluster import Fleet
from quorate.services import Client, cache
from quorate.sim import World, make_env

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("staleness", [0, 0.5])
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 8))])
def test_no_read_is_staler_than_the_bound(staleness: float, seed: int) -> None:
    """A write lasts from the change of the source to the end of the invalidation."""
    source, history, places, rng = [None], [], itertools.count(), random.Random(seed)

    async def load() -> int | None:
        value = source[-1]
        await asyncio.sleep(rng.choice([0.01, 0.01, 2]))
        return value

    async def record(f: str, work, value: int | None = None) -> None:
        call = {"f": f, "value": value, "call": next(places), "invoke_ns": world.now}
        result = await work
        history.append(Operation(process=len(history), result=result, done=next(places), complete_ns=world.now, **call))

    async def read(db: Client) -> None:
        cached = db.cached("k", staleness=staleness, tags=["t"])(load)
        while True:
            db.spawn(record("read", cached()), "read")
            await asyncio.sleep(0.2)

    async def write(db: Client) -> None:
        source.append(len(source))
        while True:
            with contextlib.suppress(OperationError):
                return await (db.invalidate(tag="t") if len(source) % 2 else db.cached("k")(load).invalidate())

    async def main(db: Client) -> None:
        for fault in ("partition", "pause", "crash both"):
            strike = asyncio.create_task(fleet.strike(fault, rng.choice(fleet.hosts), length_s=4))
            for _ in range(5):
                await record("write", write(db), len(source))
                await asyncio.sleep(2.5 * rng.random())
            await strike

    with World(seed) as world:
        fleet = Fleet(world, group_count=2)
        fleet.start(read, 2)
        fleet.run(main)
    history.sort(key=lambda operation: operation.call)
    assert len(history) > 100
    assert check_staleness(history, age_ns_max=seconds(staleness)).verdict == "valid"
    assert not staleness or check_staleness(history, age_ns_max=0).verdict == "invalid"


def test_one_load_serves_all_callers_until_it_is_invalidated_or_expires(monkeypatch: pytest.MonkeyPatch) -> None:
    loads = itertools.count(1)

    async def load(key: str) -> int:
        number = next(loads)
        await asyncio.sleep(0.3)
        return number

    async def main(db: Client) -> None:
        await db.put("ready", 1)
        other = fleet.cluster.connect(make_env(world.lab))
        here, there = (one.cached("{key}", ttl=9, staleness=3, tags=["t:{key}"])(load) for one in (db, other))
        assert await asyncio.gather(*(one("a") for one in [here, there] * 20)) == [1] * 40
        assert here.counts + there.counts == {"load": 1, "shared": 1}
        await db.invalidate(tag="t:a")
        assert [await here("a"), await there("a")] == [2, 1]

        @other.cached("outer")
        async def outer() -> int:
            return await there("a")

        assert await outer() == 2, "a loader never uses a stale copy"
        slow = asyncio.create_task(here("b"))
        await asyncio.sleep(0.2)
        await here.invalidate("b")
        assert [await here("b"), await slow, await there("b")] == [4, 3, 4]
        await here.warm("c")
        await here.warm("c")
        assert await there("c") == 6
        await asyncio.sleep(9)
        assert await there("c") == 7

        @db.cached("c", tags=["t:c"])
        async def next_version() -> None:
            pass

        assert [await next_version(), await next_version(), next_version.counts["load"]] == [None, None, 1]
        for node in fleet.cluster.hosts:
            node.crash()
        monkeypatch.setattr(cache, "LOCAL_BYTES_MAX", 1_100)
        async with asyncio.timeout(6):
            assert [await here(key) for key in "xxyzx"] == [8, 8, 9, 10, 11]
        await other.close()

    with World(1) as world:
        fleet = Fleet(world)
        fleet.run(main)


def test_entries_share_a_tag_and_a_late_reply_does_not_extend_the_bound() -> None:
    loads = itertools.count(1)

    async def load() -> int:
        return next(loads)

    async def main(db: Client) -> None:
        async def late_get(key: str, get=db.get) -> bytes | None:
            return await asyncio.sleep(0.8, await get(key))

        await db.put("ready", 1)
        short, long, third = (db.cached(str(ttl), ttl=ttl, tags=["t"])(load) for ttl in (1, 99, 2))
        assert [await short(), await long(), await third()] == [1, 2, 3]
        await asyncio.sleep(35)
        db.get = late_get
        assert await long() == 2
        await asyncio.sleep(0.3)
        assert (await long(), long.counts["local"]) == (2, 0)

    with World(1) as world:
        Fleet(world).run(main)
