"""Checkpoints: their content, concurrent changes, and failures."""

import asyncio
from collections.abc import Mapping

import pytest

from quorate.kernel import LogIndex, RequestKey
from quorate.kernel.errors import DiskFull, ForeignData
from quorate.node.store import KeyValueStore, Limits, MemoryBase

FILL = [
    "SET s v", "SET e v PX 500", "HSET h f v g w", "RPUSH l a b c", "SADD m x y z", "ZADD z 1 a 2 b", "INCR n",
]  # fmt: skip
LOOK = [
    "GET s", "PEXPIRETIME e", "HGETALL h", "LRANGE l 0 -1", "SMEMBERS m", "ZRANGE z 0 -1 WITHSCORES", "GET n", "DBSIZE",
    "KEYS *", "QUORATE.SCAN ~ ~ 100", "QUORATE.VERSIONS s e h l m z n",
]  # fmt: skip


def looks(driven) -> list[object]:
    return [driven.ask(line) for line in LOOK]


def test_a_restart_restores_everything(driven) -> None:
    """Values, versions, expiry times, counts, sessions, index, and the data of the host."""
    for line in FILL:
        driven.do(line)
    driven.store.sessions.open(1)
    driven.do("INCR n", key=RequestKey(1, 1))
    driven.store.host_bytes, driven.store.applied_term = b"members", 3
    before = looks(driven)
    assert asyncio.run(driven.store.checkpoint()) == len(FILL) + 1
    assert looks(driven) == before and not any(space.dirty for space in driven.store.spaces)
    driven.restart()
    assert looks(driven) == before
    assert driven.store.applied_index == len(FILL) + 1
    assert (driven.store.host_bytes, driven.store.applied_term) == (b"members", 3)
    assert driven.do("INCR n", key=RequestKey(1, 1)) == 2
    driven.now_ms += 500
    assert driven.do("EXISTS e") == 0


def test_an_expired_or_changed_expiry_leaves_nothing_on_disk(driven) -> None:
    """Neither a value nor a cell of the expiry index."""
    driven.do("SET a v PX 10")
    driven.do("SET b v PX 20")
    driven.do("SET c v PX 30")
    asyncio.run(driven.store.checkpoint())
    driven.do("PEXPIRE b 1000")
    driven.do("PERSIST c")
    driven.now_ms += 10
    driven.do("QUORATE.TICK")
    asyncio.run(driven.store.checkpoint())
    cells = [key for key, _ in driven.base.scan(b"", None)]
    assert [cell[1:] for cell in cells if cell[0] == 0] == [b"b", b"c"]
    assert len([cell for cell in cells if cell[0] == 0xFF]) == 1


class Slow(MemoryBase):
    """Lets other tasks run in the middle of a commit."""

    def __init__(self) -> None:
        super().__init__()
        self.meanwhile = lambda: None
        self.fails = False

    async def checkpoint(self, changes: Mapping[bytes, bytes | None], meta: bytes, erasures=()) -> None:
        self.meanwhile()
        if self.fails:
            raise DiskFull("no space")
        await super().checkpoint(changes, meta, erasures)


def slow(driven) -> Slow:
    base = Slow()
    driven.base = base
    driven.restart()
    for line in FILL:
        driven.do(line)
    return base


CHANGES = [
    "SET s w", "DEL e", "HSET h f changed", "RPUSH l d", "SREM m x", "ZADD z 9 a", "INCR n", "SET new v", "RENAME l l2",
]  # fmt: skip


def test_changes_during_a_checkpoint_are_not_in_it_and_not_lost(driven) -> None:
    """A checkpoint contains the state at its start; the next one contains the rest."""
    base = slow(driven)
    before = looks(driven)
    base.meanwhile = lambda: [driven.do(line) for line in CHANGES]
    asyncio.run(driven.store.checkpoint())
    base.meanwhile = lambda: None
    after = looks(driven)
    now = driven.store
    driven.restart()
    assert looks(driven) == before
    driven.store = now
    assert looks(driven) == after
    asyncio.run(driven.store.checkpoint())
    driven.restart()
    assert looks(driven) == after


def test_values_changed_between_slices_are_written_as_they_were(driven, monkeypatch: pytest.MonkeyPatch) -> None:
    """A frozen value is encoded before it changes."""
    monkeypatch.setattr("quorate.node.store.state.checkpoint.SLICE_KEY_COUNT", 1)
    slow(driven)
    before = looks(driven)

    async def both() -> None:
        task = asyncio.ensure_future(driven.store.checkpoint())
        await asyncio.sleep(0)
        for line in CHANGES:
            driven.do(line)
        await task

    asyncio.run(both())
    after = looks(driven)
    now = driven.store
    driven.restart()
    assert looks(driven) == before
    driven.store = now
    asyncio.run(driven.store.checkpoint())
    driven.restart()
    assert looks(driven) == after


@pytest.mark.parametrize("when", ["before", "during", "after"])
def test_a_flush_deletes_stored_keys(driven, when: str) -> None:
    """At any time. Keys set afterwards stay, with their expiry times."""
    base = slow(driven)
    asyncio.run(driven.store.checkpoint())
    lines = ["FLUSHDB", "SET s again", "SET e v PX 70"]

    def flush() -> None:
        for line in lines:
            driven.do(line)

    if when == "before":
        flush()
    driven.do("SET more v")
    base.meanwhile = flush if when == "during" else base.meanwhile
    asyncio.run(driven.store.checkpoint())
    base.meanwhile = lambda: None
    if when == "after":
        flush()
    expected = looks(driven)
    assert driven.ask("GET h") is None
    asyncio.run(driven.store.checkpoint())
    assert looks(driven) == expected
    driven.restart()
    assert looks(driven) == expected
    assert driven.store.spaces[0].expiring_count == len(list(base.scan(b"\xff", None))) == 1


def test_flushed_keys_are_not_read_from_the_base_while_they_are_deleted(driven) -> None:
    """The base still contains them at that time."""
    base = slow(driven)
    asyncio.run(driven.store.checkpoint())
    driven.do("FLUSHDB")
    seen: list[object] = []
    base.meanwhile = lambda: seen.extend([driven.ask("GET s"), driven.ask("KEYS *"), driven.ask("DBSIZE")])
    asyncio.run(driven.store.checkpoint())
    assert seen == [None, [], 0]


def test_deleted_keys_use_no_memory(driven) -> None:
    """The table does not grow with deleted keys."""
    slow(driven)
    driven.do("DEL s h l m z n e")
    asyncio.run(driven.store.checkpoint())
    assert driven.store.spaces[0].table == {}


def test_a_failed_checkpoint_loses_nothing(driven) -> None:
    """The next one writes all changes, including those made in the meantime."""
    base = slow(driven)
    asyncio.run(driven.store.checkpoint())
    driven.do("FLUSHDB")
    for line in FILL[:4]:
        driven.do(line)
    base.fails = True
    base.meanwhile = lambda: [driven.do("SET s later"), driven.do("DEL h")]
    with pytest.raises(DiskFull):
        asyncio.run(driven.store.checkpoint())
    expected = looks(driven)
    assert driven.ask("MGET s n") == [b"later", None] and driven.ask("DBSIZE") == 3
    base.fails, base.meanwhile = False, lambda: None
    asyncio.run(driven.store.checkpoint())
    driven.restart()
    assert looks(driven) == expected


def test_clean_values_are_evicted_above_the_cache_limit_and_read_again(drive) -> None:
    """The table stays small, and values that are not stored yet are never evicted."""
    driven = drive(Limits(cache_bytes_max=2000))
    for number in range(100):
        driven.do(f"SET k{number} v{number}")
    assert len(driven.store.spaces[0].table) == 100
    asyncio.run(driven.store.checkpoint())
    assert len(driven.store.spaces[0].table) < 10
    assert all(driven.ask(f"GET k{number}") == f"v{number}".encode() for number in range(100))
    assert len(driven.store.spaces[0].table) < 10
    assert driven.ask("DBSIZE") == 100
    driven.do("APPEND k5 x")
    driven.do("DEL k6")
    assert driven.ask("MGET k5 k6 k7") == [b"v5x", None, b"v7"]
    assert len(driven.ask("KEYS *")) == 99


def test_a_value_that_a_checkpoint_is_writing_is_not_evicted(drive) -> None:
    """Whatever the cache limit: until the commit, the base has the old value."""
    driven = drive(Limits(cache_bytes_max=600))
    base = Slow()
    driven.base = base
    driven.restart()
    for number in range(20):
        driven.do(f"SET k{number} old")
    asyncio.run(driven.store.checkpoint())
    driven.do("APPEND k5 er")
    seen: list[object] = []
    base.meanwhile = lambda: seen.extend(driven.ask(f"GET k{number % 20}") for number in range(6, 26))
    asyncio.run(driven.store.checkpoint())
    assert seen == [b"old"] * 19 + [b"older"]


def test_a_scan_returns_every_key_that_stays(drive) -> None:
    """While other keys change, across table and base, and on a node that did not issue the cursor."""
    driven = drive(Limits(cache_bytes_max=2000))
    for number in range(200):
        driven.do(f"SET stay:{number:03d} v")
        driven.do(f"SET go:{number:03d} v")
        if number == 100:
            asyncio.run(driven.store.checkpoint())
    seen: set[bytes] = set()
    cursor, step = b"0", 0
    while True:
        cursor, names = driven.ask(f"SCAN {cursor.decode()} COUNT 7")
        seen.update(names)
        if cursor == b"0":
            break
        driven.do(f"DEL go:{(step * 37) % 200:03d}")
        driven.do(f"SET new:{step} v")
        step += 1
        if step == 20:
            asyncio.run(driven.store.checkpoint())
            driven.restart()
    assert {name for name in seen if name.startswith(b"stay")} == {b"stay:%03d" % number for number in range(200)}


def test_a_scan_of_a_large_collection_returns_every_element() -> None:
    """In steps of about the requested size."""
    from quorate.node.store import Command

    store = KeyValueStore(MemoryBase())
    members = [b"m%d" % number for number in range(1000)]
    store.apply(LogIndex(1), 1, [Command(0, [b"SADD", b"s", *members])])
    cursor, seen, steps = b"0", [], 0
    while True:
        cursor, found = store.query(Command(0, [b"SSCAN", b"s", cursor, b"COUNT", b"50"]), 1)
        seen += found
        steps += 1
        if cursor == b"0":
            break
    assert sorted(seen) == sorted(members) and 15 <= steps <= 25


def test_fewer_databases_than_in_the_checkpoint_are_refused() -> None:
    """Otherwise, keys would silently disappear."""
    base = MemoryBase()
    asyncio.run(KeyValueStore(base).checkpoint())
    with pytest.raises(ForeignData):
        KeyValueStore(base, Limits(database_count=4))


def test_a_store_can_load_a_snapshot(driven, drive) -> None:
    """Its previous state is discarded."""
    other = drive()
    other.do("SET k other")
    asyncio.run(other.store.checkpoint())
    driven.do("SET mine v")
    driven.store.reload(other.base)
    assert driven.ask("KEYS *") == [b"k"] and driven.store.applied_index == 1


def test_keys_that_leave_the_cache_during_a_checkpoint_are_listed(drive) -> None:
    """Regression: scans skipped them until the checkpoint had ended, on this replica only."""
    driven = drive(Limits(cache_bytes_max=1))
    driven.do("MSET a 1 b 2")

    async def listings() -> list:
        task, found = asyncio.create_task(driven.store.checkpoint()), []
        while not task.done():
            found.append(driven.ask("KEYS *"))
            await asyncio.sleep(0)
        return found

    assert all(keys == [b"a", b"b"] for keys in asyncio.run(listings()))
