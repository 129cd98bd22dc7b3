"""The expiry index: mostly on disk, and in the same order whatever a replica has stored."""

import asyncio
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from quorate.base.datatypes.values import due_of
from quorate.kernel import errors
from quorate.node.storage import LMDBBase
from quorate.node.store import Command, KeyValueStore, Limits, MemoryBase, transaction
from quorate.node.store.state import checkpoint, expiry_index
from quorate.node.store.state.expiry_index import row_of
from quorate.node.store.state.ordered_keys import live_keys

KEYS = ["a", "b", "c", "d", "quorate:1", "quorate:2", "x", "y", "z"]
SHAPES = [
    *["SET {} v PXAT {}"] * 6, "PEXPIREAT {} {}", "PEXPIREAT {} {}", "SET {} v", "SET {} w KEEPTTL", "PERSIST {}",
    "DEL {}", "RENAME {} b", "MOVE {} 1",
]  # fmt: skip


def command(line, db=0):
    return Command(db, line.encode().split())


def apply(store, now_ms, *commands):
    replies = store.apply(store.applied_index + 1, now_ms, commands)
    while len(replies) < len(commands):
        replies += store.proceed(commands[len(replies) :])
    return replies


class UnsteadyBase(MemoryBase):
    """Takes some turns before and after its commit, which may fail; counts the rows that scans read."""

    fails = False
    read_count = 0

    async def checkpoint(self, changes, meta, erasures=()):
        for _ in range(6):
            await asyncio.sleep(0)
        if self.fails:
            raise errors.DiskFull("full")
        await super().checkpoint(changes, meta, erasures)
        for _ in range(6):
            await asyncio.sleep(0)

    def scan(self, start, end, *, reverse=False):
        for pair in super().scan(start, end, reverse=reverse):
            self.read_count += 1
            yield pair


def cells(store):
    found = [(one.expiry_of(key), one.db, key) for one in store.spaces for key in live_keys(one, b"", None)]
    for space in store.spaces:
        own = [(due_ms > 0, key.startswith(b"quorate:")) for due_ms, db, key in found if db == space.db]
        assert space.expiring_count == sum(expires for expires, _ in own)
        assert space.service_count == sum(is_service for _, is_service in own)
        assert space.service_expiring_count == sum(map(all, own))
    return sorted(cell for cell in found if cell[0])


def assert_rows_match_values(base):
    rows = {row_of(due_of(data), key[0], key[1:]) for key, data in base.scan(b"", b"\x20") if due_of(data)}
    assert {row for row, _ in base.scan(b"\xff", None)} == rows


@pytest.mark.parametrize("seed", range(8))
def test_keys_expire_in_the_order_of_time_database_and_name(seed, monkeypatch):
    """Through flushes, undone transactions, failed checkpoints and restarts, in every format."""
    monkeypatch.setattr(expiry_index, "WINDOW_ROW_COUNT", 1 + seed % 3)
    monkeypatch.setattr(checkpoint, "_LOOKUP_ROW_COUNT", 20 * (seed % 2))
    rng, base, limits = (
        random.Random(seed),
        UnsteadyBase(),
        Limits(database_count=2, expire_count_max=2, cache_bytes_max=1),
    )
    store, now_ms = KeyValueStore(base, limits), 1_000
    store.set_initial_format(2 if seed >= 6 else 3)

    def draw():
        if rng.random() < 0.04:
            return command(rng.choice(["FLUSHDB", "FLUSHDB KEEPSERVICES", "FLUSHDB KEEPSERVICES"]), rng.randrange(2))
        due_ms = (now_ms // 20 + rng.randrange(1, 5)) * 20
        return command(rng.choice(SHAPES).format(rng.choice(KEYS), due_ms), rng.choice([0, 0, 1]))

    def step():
        nonlocal now_ms
        now_ms += rng.choice([0, 0, 1, 5])
        before, changes = cells(store), []
        if rng.random() < 0.5:
            assert store.next_expiry_ms() == (before[0][0] if before else None)
        store.on_change = changes.append
        apply(store, now_ms)
        assert [(one.db, one.key) for one in changes] == [cell[1:] for cell in before if cell[0] <= now_ms][:2]
        undone = transaction(0, [], [draw(), draw(), draw(), command("INCRBY a text")], is_atomic=True)
        store.proceed([undone if rng.random() < 0.2 else draw()])

    async def run():
        nonlocal store
        for _ in range(40):
            for _ in range(rng.randrange(10)):
                step()
            base.fails, is_restarted = rng.random() < 0.3, rng.random() < 0.2
            task = asyncio.create_task(store.checkpoint())
            while not task.done():
                if not is_restarted and rng.random() < 0.3:
                    step()
                await asyncio.sleep(0)
            assert (task.exception() is not None) == base.fails
            assert_rows_match_values(base)
            if is_restarted and not base.fails:
                before, store = cells(store), KeyValueStore(base, limits)
                assert cells(store) == before

    asyncio.run(run())


def stored(count, *lines):
    store = KeyValueStore(UnsteadyBase())
    apply(store, 1_000, *(command(line.format(number)) for number in range(count) for line in lines))
    asyncio.run(store.checkpoint())
    store.base.read_count = 0
    return KeyValueStore(store.base)


def test_a_start_reads_no_rows_and_the_first_entry_only_a_window():
    store = stored(1_000, "SET k{} v PX 500", "SET quorate:{} v")
    assert (store.base.read_count, store.spaces[0].expiring_count, store.spaces[0].service_count) == (0, 1_000, 1_000)
    apply(store, 1_001)
    assert store.base.read_count == expiry_index.WINDOW_ROW_COUNT


@pytest.mark.parametrize("has_other", [False, True])
def test_the_rows_of_flushed_keys_are_not_read_when_they_are_due(has_other):
    store = stored(2_000, "SET k{} v PXAT 2000")
    apply(store, 1_000, command("FLUSHDB"), command("SET other v PX 5000" if has_other else "PING", db=1))
    apply(store, 3_000)
    assert store.base.read_count <= 2 * expiry_index.WINDOW_ROW_COUNT


def test_a_key_whose_expiry_changes_often_has_few_cells():
    store = KeyValueStore(MemoryBase())
    apply(store, 1_000, command("SET early v PX 10"))
    for number in range(30):
        apply(store, 1_000, *(command(f"SET k v PX {100_000 - 100 * number - one}") for one in range(100)))
    assert len(store.expiries.heap) < 1_200
    assert store.next_expiry_ms() == 1_010


@pytest.mark.parametrize(("number", "left_count"), [(2, 3_200), (3, 1_000)])
def test_removals_keep_up_with_writes_from_format_3_on(number, left_count):
    """Also if one command writes many keys. Older logs must replay with 200 removals per entry."""
    store = KeyValueStore(MemoryBase())
    store.set_initial_format(number)
    for entry in range(5):
        writes = [command(f"SET k{entry}:{one} v PX 5") for one in range(800)]
        apply(store, 1_000 + 10 * entry, *writes[:400], transaction(0, [], writes[400:]))
    assert store.key_count == left_count if number == 2 else store.key_count <= left_count


@pytest.mark.parametrize("small_db", [0, 1])
def test_lmdb_erases_flushed_keys_with_their_rows(tmp_path, monkeypatch, small_db):
    """The rows of a small database are looked up, those of a large one filtered. Long keys are stored shortened."""
    monkeypatch.setattr("quorate.node.storage.lmdbbase.SLICE_COUNT", 7)
    names = ["a", "l" * 479 + "1", "l" * 479 + "2", "quorate:" + "s" * 470, "z"]

    async def run(base):
        store = KeyValueStore(base)
        apply(store, 1_000, *(command(f"SET {name} v PX 500", db) for name in names for db in (0, 1)))
        apply(store, 1_000, *(command(f"SET k{number} v PX 700", 1 - small_db) for number in range(200)))
        await store.checkpoint()
        apply(store, 1_000, command("FLUSHDB KEEPSERVICES"), command("SET a new PX 500"))
        await store.checkpoint()
        assert [key[1:].decode() for key, _ in base.scan(b"\0", b"\1")] == ["a", names[3]]
        assert len(list(base.scan(b"\1", b"\2"))) == (5 if small_db else 205)
        assert_rows_match_values(base)

    with closing(LMDBBase(tmp_path, ThreadPoolExecutor(1))) as base:
        asyncio.run(run(base))


def test_a_spared_key_behind_flushed_ones_with_the_same_time_expires():
    store = stored(300, "SET k{} v PXAT 2000", "SET quorate:q v PXAT 2000")
    apply(store, 1_000, command("FLUSHDB KEEPSERVICES"))
    apply(store, 2_000)
    assert store.key_count == 0


def test_an_expiry_that_returns_after_a_flush_during_a_failed_checkpoint_is_stored_again():
    store = stored(1, "SET k v PXAT 2000")
    apply(store, 1_000, command("PERSIST k"))

    async def fail():
        store.base.fails, task = True, asyncio.create_task(store.checkpoint())
        await asyncio.sleep(0)
        apply(store, 1_000, command("FLUSHDB"), command("SET k v PXAT 2000"))
        with pytest.raises(errors.DiskFull):
            await task
        store.base.fails = False
        await store.checkpoint()

    asyncio.run(fail())
    assert KeyValueStore(store.base).next_expiry_ms() == 2_000
