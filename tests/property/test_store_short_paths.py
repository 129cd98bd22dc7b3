"""A store without observers skips steps for frequent writes. It must end up like one that takes all steps."""

import asyncio
import random

import pytest

from quorate.node.store import Command, KeyValueStore, Limits, MemoryBase, transaction

SHAPES = ["SET k v"] * 8 + ["SET k v PX 5", "SET k v KEEPTTL", "PERSIST k", "DEL k", "APPEND k v", "RPUSH k v"]
SHAPES += ["RENAME k k", "COPY k k REPLACE", "QUORATE.GET k", "FLUSHDB"]
SHAPES += ["SET k 9", "SET k 99 PX 5"] * 2 + ["INCR k", "DECRBY k 95", "INCRBYFLOAT k 1"] * 3


def draw(rng):
    fillers = {"k": lambda: rng.choice(["a", "b", "quorate:c"]), "v": lambda: rng.choice("xyz") * rng.randrange(12)}
    words = [fillers[word]() if word in fillers else word for word in rng.choice(SHAPES).split()]
    return Command(rng.choice([0] * 12 + [1, 99]), [word.encode() for word in words])


async def compare(seed):
    rng = random.Random(seed)
    stores = short, full = [KeyValueStore(MemoryBase(), Limits(value_bytes_max=10)) for _ in range(2)]
    full.on_change = lambda _change: None
    checkpoints = None
    for index in range(1, 400):
        commands = [draw(rng) for _ in range(4)]
        if rng.random() < 0.1:
            commands[1:3] = [transaction(0, [], [*commands[1:3], Command(0, [b"INCRBY", b"a", b"x"])], is_atomic=True)]
        assert short.apply(index, index, commands) == full.apply(index, index, commands)
        assert (short.revision, short.unstored()[0]) == (full.revision, full.unstored()[0])
        assert [list(space.dirty) for space in short.spaces] == [list(space.dirty) for space in full.spaces]
        if checkpoints is None and rng.random() < 0.2:
            checkpoints = asyncio.gather(*(store.checkpoint() for store in stores))
        for _ in range(rng.randrange(8)):
            await asyncio.sleep(0)
        if checkpoints is not None and checkpoints.done():
            checkpoints = None
            assert list(short.base.scan(b"", None)) == list(full.base.scan(b"", None))
    await (checkpoints or asyncio.sleep(0))


@pytest.mark.parametrize("seed", range(4))
def test_the_short_paths_change_nothing(seed):
    asyncio.run(compare(seed))


def test_a_change_that_has_no_revision_yet_shares_that_of_the_next_set():
    store = KeyValueStore(MemoryBase())
    store.apply(1, 1, [Command(0, [b"SET", b"k", b"v"])])
    store.spaces[0].put(b"other", b"v")
    store.proceed([Command(0, [b"SET", b"k", b"w"]), Command(0, [b"DEL", b"missing"])])
    assert store.revision == 2


def test_a_longer_value_counts_as_more_memory():
    store = KeyValueStore(MemoryBase())
    store.apply(1, 1, [Command(0, [b"SET", b"k", value]) for value in (b"v", bytes(10_000))])
    assert store.unstored()[1] > 10_000
