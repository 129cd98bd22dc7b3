"""Read-write locks on a simulated cluster: order, leases, deadlocks, faults and planted bugs."""

import asyncio
import contextlib
import random

import pytest

from quorate.kernel.errors import Conflict, Fenced, LeaseLost, LockCycle, OperationError, Refused
from quorate.node.server import Keyspace, Placement
from quorate.races.cluster import Fleet
from quorate.services import read_write_locks
from quorate.services.read_write_locks import ReadLock, WriteLock
from quorate.sim import World
from tests.searches import search

pytestmark = pytest.mark.slow


def run(main, **options):
    with World(1) as world:
        return Fleet(world, **options).run(main, timeout_s=300)


def now():
    return asyncio.get_running_loop().time()


def lock_of(db, mode, name="page", **options):
    return {"r": db.read_lock, "w": db.write_lock, "x": db.lock}[mode](name, **options)


async def entry_times(db, modes, name="page"):
    """Ask in this order, and hold for a second each. Return the second in which each client entered."""

    async def hold(place, mode):
        await asyncio.sleep(place / 50)
        async with lock_of(db, mode, name):
            entered_s = now() - began
            await asyncio.sleep(1)
        return int(entered_s)

    async with db.write_lock(name):
        began = now()
    return await asyncio.gather(*(hold(place, mode) for place, mode in enumerate(modes)))


@pytest.mark.parametrize("name", ["page", "page:{7}", "a}b", b"\xff" * 400], ids=["plain", "tag", "brace", "long"])
def test_readers_share_and_no_reader_overtakes_a_writer(name):
    async def main(db):
        assert await entry_times(db, "rrwrrww", name) == [0, 0, 1, 2, 2, 3, 4]
        assert [item async for item in db.scan()] == []

    run(main, group_count=3)


@pytest.mark.parametrize("name", ["page", "page:{7}"])
def test_waiters_do_not_poll(name, monkeypatch):
    monkeypatch.setattr(read_write_locks, "_POLL_S", 100)
    assert run(lambda db: entry_times(db, "wrw", name), group_count=3) == [0, 1, 2]


def test_the_name_and_the_protected_key_may_be_in_ranges():
    async def main(db):
        async with db.write_lock("shop:page") as held:
            await db.put("shop:page", 1, while_held=held)
        with pytest.raises(Fenced):
            await db.put("shop:page", 2, while_held=held)
        assert await entry_times(db, "wrrw", "shop:page") == [0, 1, 1, 2]

    run(main, keyspaces={"shop": Keyspace(Placement("range"), prefix="shop:")})


def test_a_long_wait_attaches_only_one_key_to_the_holder():
    """The commands of a holder have room for only four keys with a name of this length."""
    name = "n" * 400

    async def main(db):
        async with db.write_lock(name) as held:
            readers = asyncio.gather(*(db.read_lock(name, lease=1).acquire() for _ in range(3)))
            await asyncio.sleep(5)
            assert len([item async for item in db.scan()]) == 1
            await db.execute("QUORATE.ATEND", name, held.fencing_token, "DEL", "k" * 1000)
        await readers

    run(main)


def test_clients_beyond_the_places_keep_their_order(monkeypatch):
    monkeypatch.setattr(read_write_locks, "PLACE_COUNT", 2)
    assert run(lambda db: entry_times(db, "rrrwr")) == [0, 0, 1, 2, 3]


def test_a_writer_that_gives_up_delays_no_reader():
    async def main(db):
        async with db.read_lock("page"):
            with pytest.raises(Conflict):
                await db.write_lock("page", wait=False).acquire()
            async with db.read_lock("page", wait=False):
                pass
            with pytest.raises(TimeoutError, match=r"the wait for 'page' took over 0\.5 s"):
                await db.write_lock("page", timeout=0.5).acquire()
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(db.write_lock("page").acquire(), 0.5)
            async with db.read_lock("page", timeout=0.5):
                pass

    run(main)


@pytest.mark.parametrize("modes", ["rw", "wr"])
def test_a_former_holder_is_fenced(modes):
    async def main(db):
        former = lock_of(db, modes[0], lease=1)
        held = await former.acquire()
        await db.put("text", 1, while_held=held)
        former.stop_renewals()
        async with lock_of(db, modes[1]) as successor:
            assert not held.remaining
            assert successor.fencing_token > held.fencing_token
            with pytest.raises(Fenced):
                await db.put("text", 2, while_held=held)

    run(main)


@pytest.mark.parametrize("modes", ["xw", "xr", "wx", "rx"])
def test_a_plain_lock_of_the_same_name_is_refused(modes):
    async def main(db):
        async with lock_of(db, modes[0]):
            with pytest.raises(Refused, match="is in use with"):
                await lock_of(db, modes[1]).acquire()

    run(main)


@pytest.mark.parametrize(
    ("clients", "cycle_count"),
    [("ra-wa", 1), ("wa-ra", 1), ("ra-wa ra-wa", 2), ("ra-ra wa-xb", 1), ("ra-xb xb-wa", 1), ("ra-rb rb-ra", 0)],
)
def test_a_deadlock_is_reported(clients, cycle_count):
    """Each client takes two locks, which are given by their mode and name."""

    async def nest(db, place, outer, inner):
        await asyncio.sleep(place / 10)
        try:
            async with lock_of(db, *outer):
                await asyncio.sleep(0.5)
                async with lock_of(db, *inner):
                    return "entered"
        except LockCycle:
            return "cycle"

    async def main(db):
        await db.put("ready", 1)
        return await asyncio.gather(*(nest(db, place, *one.split("-")) for place, one in enumerate(clients.split())))

    assert run(main).count("cycle") == cycle_count


def check_under_faults(seed):
    rng = random.Random(seed)
    actions = []
    losses = []

    async def work(db):
        while True:
            mode = rng.choice("rrw")
            with contextlib.suppress(OperationError, TimeoutError):
                try:
                    async with lock_of(db, mode, lease=2, timeout=rng.choice([0.3, None, None])) as held:
                        for _ in range(4):
                            if held.remaining:
                                actions.append((mode, held.fencing_token))
                            await asyncio.sleep(rng.random() / 2)
                except LeaseLost:
                    losses.append(mode)
            await asyncio.sleep(0.1)

    async def main(db):
        hosts = fleet.start(work, 4)
        await fleet.disturb(rng, 8, length_s=3)
        while not losses:
            await asyncio.sleep(1)
            await fleet.strike("pause", rng.choice(hosts), length_s=3)
        for host in hosts:
            host.crash()
        async with db.write_lock("page", timeout=10):
            assert [item async for item in db.scan()] == []

    with World(seed) as world:
        fleet = Fleet(world)
        fleet.run(main)
    highest = {"r": 0, "w": 0}
    for mode, token in actions:
        assert token >= highest["w"], "overlap with a later writer"
        assert mode == "r" or token > highest["r"], "overlap with a later reader"
        highest[mode] = max(highest[mode], token)
    assert all(highest.values())


@pytest.mark.parametrize("seed", search(range(30), quick_count=1))
def test_a_writer_is_alone_under_faults(seed):
    check_under_faults(seed)


@pytest.mark.parametrize(
    ("kind", "obstacles"),
    [
        pytest.param(WriteLock, ReadLock._obstacles, id="a writer ignores readers"),
        pytest.param(ReadLock, lambda *_: [], id="a reader ignores writers"),
        pytest.param(WriteLock, lambda _, places, epoch: places.keys() & {epoch - 1}, id="only the previous place"),
    ],
)
def test_a_planted_bug_is_found(kind, obstacles, monkeypatch):
    monkeypatch.setattr(kind, "_obstacles", obstacles)
    with pytest.raises(AssertionError, match="overlap"):
        check_under_faults(0)
