"""Copies of keys are never older than their bound, and cost no request while nothing changes."""

import asyncio
import contextlib
import itertools
import random

import pytest

from quorate.client.watch_connection import WatchConnection
from quorate.kernel import seconds
from quorate.kernel.errors import OperationError
from quorate.node.server import Keyspace, Placement
from quorate.races.cluster import Fleet
from quorate.services.key_copies import KeyCopies
from quorate.sim import World

pytestmark = pytest.mark.slow

PREFIX = b"cache:{a}:"
KEYS = [PREFIX + name for name in (b"x", b"y")]
STALENESS_S = 0.5
IN_RANGES = {"cache": Keyspace(Placement("range"), prefix="cache:")}


def followed(db, **options):
    copies = KeyCopies(db, PREFIX, **{"staleness_s": STALENESS_S, "bytes_max": 1 << 20} | options)
    db.spawn(copies.follow(), "follow")
    return copies


def greatest_staleness_s(seed, keyspaces=None, faults=("partition", "pause", "crash leader")):
    """Return how long before a read a newer value was acknowledged, at most, and the share of hits."""
    # By key: when each number was acknowledged.
    written, reads, rng = {key: [] for key in KEYS}, [], random.Random(seed)

    async def read(db):
        copies = followed(db)

        async def read_one(key):
            began = world.now
            with contextlib.suppress(OperationError):
                copy = copies.find(key)
                [data] = [copy.data] if copy else await copies.read([key])
                reads.append((key, began, int(data or 0), copy is not None))
            copies.check_invariants()

        while True:
            db.spawn(read_one(rng.choice(KEYS)), "read")
            await asyncio.sleep(0.1)

    async def write(db):
        for number in itertools.count(1):
            await asyncio.sleep(rng.choice([0, 0.001, 1.5]))
            key = rng.choice(KEYS)
            with contextlib.suppress(OperationError):
                await db.put(key, b"%d" % number)
                written[key].append((world.now, number))

    async def cut_off(node):
        """Its clients still reach it, and it tells them of no change."""
        world.partitions.isolate(node, [other for other in fleet.cluster.hosts if other is not node])
        await asyncio.sleep(2.5)
        world.partitions.heal()

    async def main(db):
        await db.put("ready", 1)
        db.spawn(write(db), "write")
        for fault in faults:
            await asyncio.sleep(1.5)
            await fleet.strike(fault, rng.choice(fleet.hosts), length_s=2)
        for node in fleet.cluster.hosts:
            await asyncio.sleep(1.5)
            await cut_off(node)

    with World(seed) as world:
        fleet = Fleet(world, group_count=2, keyspaces=keyspaces)
        fleet.start(read, 3)
        fleet.run(main)
    ages = [began - at for key, began, seen, _is_hit in reads for at, number in written[key] if number > seen]
    return max(ages) / seconds(1), len([read for read in reads if read[3]]) / len(reads)


@pytest.mark.parametrize("keyspaces", [None, IN_RANGES], ids=["default", "ranges"])
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 12))])
def test_no_copy_is_staler_than_the_bound(seed, keyspaces):
    staleness_s, hit_share = greatest_staleness_s(seed, keyspaces)

    assert staleness_s <= STALENESS_S
    assert hit_share > 0.3


@pytest.mark.parametrize("keyspaces", [None, IN_RANGES], ids=["default", "ranges"])
def test_those_faults_can_make_a_copy_stale(keyspaces):
    """Not every seed does."""
    assert any(greatest_staleness_s(seed, keyspaces)[0] > 0 for seed in range(1, 12))


async def ask_only_the_node(watches, prefix):
    await watches.connection.request([b"QUORATE.READ", b"LOCAL", b"EXISTS", prefix], 5)


def test_a_confirmation_that_needs_no_majority_is_found(monkeypatch):
    monkeypatch.setattr(WatchConnection, "catch_up", ask_only_the_node)

    assert greatest_staleness_s(1, faults=())[0] > STALENESS_S


def run(main, **options):
    async def with_other(db):
        await db.put("ready", 1)
        async with fleet.cluster.connect(db.executor.env) as other:
            await main(db, other)

    with World(1) as world:
        fleet = Fleet(world, **options)
        fleet.run(with_other)


def test_a_copy_lasts_until_its_key_changes_or_expires():
    changes = [["SET", b"new"], ["DEL"], ["PEXPIRE", 100], ["PERSIST"], ["INCRBY", 1]]

    async def main(db, other):
        copies, [key, missing] = followed(db), KEYS
        await asyncio.sleep(0.1)
        for command, *arguments in changes:
            await other.execute("SET", key, 1, "PX", 60_000)
            await asyncio.sleep(0.1)
            assert await copies.read([key, missing]) == [b"1", None]
            await asyncio.sleep(10)
            assert [copies.find(key).data, copies.find(missing).data] == [b"1", None]
            await other.execute(command, key, *arguments)
            await asyncio.sleep(0.05)
            assert copies.find(key) is None, command

        await other.execute("SET", key, 1, "PX", 300)
        await asyncio.sleep(0.1)
        await copies.read([key])
        assert copies.find(key)
        copies.discard = lambda _keys: None  # as if the cluster were late in removing it
        await asyncio.sleep(0.2)
        assert copies.find(key) is None

    run(main)


def test_a_read_that_a_write_overtakes_leaves_no_copy_and_concurrent_reads_leave_one():
    async def main(db, _other):
        copies = followed(db)
        await asyncio.sleep(0.1)
        overtaken = asyncio.create_task(copies.read(KEYS))
        await asyncio.sleep(0)
        copies.discard(KEYS[:1])
        later = asyncio.create_task(copies.read(KEYS[1:]))
        await overtaken
        assert [copies.find(key) is not None for key in KEYS] == [False, True]
        await later

    run(main)


def test_copies_of_keys_in_ranges_last_only_for_the_bound():
    async def main(db, _other):
        copies = followed(db)
        await asyncio.sleep(3)
        await copies.read(KEYS)
        assert copies.find(KEYS[0])
        await asyncio.sleep(STALENESS_S)
        assert copies.find(KEYS[0]) is None

    run(main, keyspaces=IN_RANGES)


def test_the_least_recently_used_copies_make_room():
    keys = [PREFIX + b"%d" % number for number in range(100)]

    async def main(db, other):
        copies = followed(db, bytes_max=20_000)
        await other.put(KEYS[0], b"x" * 3_000)
        await asyncio.sleep(0.1)
        for key in keys:
            await copies.read([key, KEYS[0]])
            assert copies.find(keys[0])
            copies.check_invariants()
        assert [copies.find(key) is not None for key in (keys[1], keys[-1], KEYS[0])] == [False, True, False]

    run(main)
