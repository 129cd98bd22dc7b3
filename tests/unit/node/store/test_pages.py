"""Large collections in pages: what a change costs, when pages are removed, and scans."""

import asyncio

import pytest

from quorate.base.common.limits import PageLimits
from quorate.base.common.reply import Pairs
from quorate.kernel.errors import DiskFull
from quorate.node.store import Command, KeyValueStore, Limits, MemoryBase, ReplyError, transaction
from quorate.node.store.state.open_leaves import CACHE_BYTES_PER_LEAF
from quorate.node.store.state.page_audit import audit_pages
from quorate.node.store.state.page_space import OWNER, PAGE

TINY = Limits(pages=PageLimits(whole_count_max=3, cell_count_max=4, sweep_count=5))
FILLS = {
    "list": ("RPUSH k", "{0}", "LLEN k"),
    "hash": ("HSET k", "{0} v", "HLEN k"),
    "set": ("SADD k", "{0}", "SCARD k"),
    "zset": ("ZADD k", "{0} {0}", "ZCARD k"),
}


def fill(driven, kind, count, key="k", db=0):
    if kind == "stream":
        for _ in range(count):
            driven.do(f"XADD {key} 1-* f v", db=db)
        return
    start, shape, _ = FILLS[kind]
    for first in range(0, count, 10_000):
        words = " ".join(map(shape.format, range(first, min(first + 10_000, count))))
        assert isinstance(driven.do(f"{start[:-1]}{key} {words}", db=db), int)


def stored(driven, prefix=PAGE):
    asyncio.run(driven.store.checkpoint())
    return [name for name, _ in driven.base.scan(b"\xfe" + prefix, b"\xff") if name[1:2] == prefix]


def sweep(driven):
    """Apply empty entries as long as the store asks for them; return their number."""
    count = 0
    while (due_ms := driven.store.next_expiry_ms()) is not None and due_ms <= driven.now_ms:
        assert not audit_pages(driven.store)
        driven.store.apply(driven.store.applied_index + 1, driven.now_ms, [])
        count += 1
    assert not audit_pages(driven.store, is_deep=True)
    return count


@pytest.mark.parametrize(
    ("kind", "change"),
    [("list", "LSET k 7777 x"), ("hash", "HSET k new v"), ("set", "SREM k 5"), ("zset", "ZINCRBY k 9000.5 7")],
)
def test_one_change_reads_and_writes_a_few_pages(driven, kind, change):
    fill(driven, kind, 20_000)
    asyncio.run(driven.store.checkpoint())
    before = dict(driven.base.scan(b"", None))
    driven.restart()
    assert not isinstance(driven.do(change), ReplyError)
    assert len(driven.store.pages.table) < 12
    asyncio.run(driven.store.checkpoint())
    assert 0 < sum(len(value) for key, value in driven.base.scan(b"", None) if before.get(key) != value) < 32 << 10


def test_a_leaf_that_is_opened_during_a_failing_checkpoint_keeps_its_later_changes(drive, monkeypatch):
    driven = drive(TINY)
    cache = driven.store.cache

    def pack_all():
        cache.bytes_max, old = CACHE_BYTES_PER_LEAF - 1, cache.bytes_max
        cache.trim()
        cache.bytes_max = old

    async def fail(*_args):
        assert driven.ask("LINDEX k 20") == b"20"
        raise DiskFull("no space")

    fill(driven, "list", 40)
    pack_all()
    monkeypatch.setattr(driven.base, "checkpoint", fail)
    with pytest.raises(DiskFull):
        asyncio.run(driven.store.checkpoint())
    driven.do("LSET k 20 new")
    pack_all()
    assert driven.ask("LINDEX k 20") == b"new"


def test_leaves_in_frequent_use_take_the_place_of_those_that_were_opened_before(drive):
    driven = drive(Limits(pages=TINY.pages, cache_bytes_max=8 * CACHE_BYTES_PER_LEAF))
    fill(driven, "list", 400)
    assert len(driven.store.pages.leaves.names) == 8

    def cost_of_round():
        before = driven.store.element_count
        assert [driven.ask(f"LINDEX k {at}") for at in (100, 200, 300)] == [b"100", b"200", b"300"]
        return driven.store.element_count - before

    first, *_, last = (cost_of_round() for _ in range(50))
    driven.store.cache.bytes_max *= 100
    assert first > last == min(cost_of_round(), cost_of_round())


@pytest.mark.parametrize("is_deleted", [False, True])
def test_leaves_that_have_left_the_memory_make_room_for_others(driven, is_deleted):
    fill(driven, "hash", 3_000)
    asyncio.run(driven.store.checkpoint())
    cache, pages = driven.store.cache, driven.store.pages
    assert len(pages.leaves.names) > 20
    if is_deleted:
        driven.do("DEL k")
        sweep(driven)
    else:
        cache.note_clean(0, b"other", cache.bytes_max)
        cache.trim()
    assert not pages.leaves.names


def test_only_the_disk_limits_a_list_and_ordinary_commands_work_at_any_size(driven):
    for _ in range(40):
        length = driven.send(Command(0, [b"RPUSH", b"k", *[b"x"] * 30_000]))
    assert length == 1_200_000
    assert driven.do("LSET k 600000 middle") == driven.do("LSET k 3 early")
    assert driven.do("LRANGE k 600000 600001") == [b"middle", b"x"]
    assert driven.do("LREM k 1 early") == 1
    assert driven.do("LRANGE k 0 -1").code == "TOOLARGE"
    driven.do("LTRIM k 599999 600008")
    assert driven.do("LRANGE k 0 -1") == [b"middle", *[b"x"] * 9]


@pytest.mark.parametrize(
    ("kind", "line", "reply"),
    [
        ("zset", "ZINTERSTORE out 2 k few", 2),
        ("zset", "ZINTER 2 k few WEIGHTS 10 1 WITHSCORES", Pairs([(b"3", 31.0), (b"5", 51.0)])),
        ("zset", "ZINTERCARD 2 few k", 2),
        ("zset", "ZDIFF 2 few k", [b"other"]),
        ("set", "ZINTER 2 k few", [b"3", b"5"]),
        ("set", "SINTERCARD 2 k k LIMIT 7", 7),
        ("zset", "SORT k BY nosort LIMIT 1 2 DESC", [b"598", b"597"]),
        ("list", "SORT k BY nosort LIMIT 300 2", [b"300", b"301"]),
    ],
)
def test_a_command_that_needs_a_few_elements_does_not_pay_for_all(drive, kind, line, reply):
    driven = drive(Limits(command_element_count_max=500))
    start, shape, _ = FILLS[kind]
    for first in range(0, 600, 100):
        driven.do(f"{start} {' '.join(map(shape.format, range(first, first + 100)))}")
    driven.do("SADD few 3 5 other")
    assert driven.do("ZUNION 2 k k" if kind != "list" else "SORT k").code == "TOOLARGE"
    assert driven.do(line) == reply


@pytest.mark.parametrize(
    ("kind", "start", "shape"),
    [
        ("set", "SADD", "new{0}"),
        ("set", "SREM", "{0}"),
        ("hash", "HDEL", "{0}"),
        ("zset", "ZADD", "{0} new{0}"),
        ("zset", "ZREM", "{0}"),
    ],
)
def test_a_wide_command_changes_pages_not_members_one_by_one(driven, monkeypatch, kind, start, shape):
    fill(driven, kind, 1_000)
    names, change = [], driven.store.pages.change
    monkeypatch.setattr(driven.store.pages, "change", lambda name: names.append(name) or change(name))
    assert driven.do(f"{start} k {' '.join(map(shape.format, [*range(500), 7]))}") == 500
    assert len(names) < 100
    assert not audit_pages(driven.store, is_deep=True)


def test_a_member_that_returns_to_its_score_within_one_command_is_kept(drive):
    driven = drive(TINY)
    fill(driven, "zset", 10)
    assert driven.do("ZADD k CH 99 3 3 3 -0 new") == 3
    assert driven.do("ZRANGE k 0 3 BYSCORE") == [b"0", b"new", b"1", b"2", b"3"]


def test_small_collections_keep_their_bytes_and_older_formats_get_no_pages(drive):
    old, new = drive(), drive()
    old.store.set_initial_format(2)
    for driven in (old, new):
        fill(driven, "hash", 512, "small")
        fill(driven, "hash", 513)
    assert not stored(old)
    assert stored(new)
    assert old.base.get(b"\0small") == new.base.get(b"\0small")
    old.store.format = 3
    assert old.do("HGET k 7") == b"v"
    assert not stored(old), "reading converts nothing"
    old.do("HSET k 7 w")
    assert stored(old)
    assert old.do("HGETALL k") == {b"%d" % number: b"w" if number == 7 else b"v" for number in range(513)}


@pytest.mark.parametrize("kind", [*FILLS, "stream"])
@pytest.mark.parametrize("removal", ["DEL k", "SET k v", "PEXPIRE k 5", "FLUSHDB", "FLUSHALL", "RENAME other k"])
def test_pages_of_a_removed_collection_are_erased_in_steps(drive, kind, removal):
    driven = drive(TINY)
    fill(driven, kind, 60)
    driven.do("SET other v")
    assert len(stored(driven)) > 15
    driven.do(removal)
    driven.now_ms += 10
    assert stored(driven), "the command itself removes no page"
    driven.restart()
    assert sweep(driven) > 2
    assert not stored(driven)
    assert not stored(driven, OWNER)


def test_renamed_moved_copied_and_spared_collections_keep_their_pages(drive):
    driven = drive(TINY)
    for key in ("renamed", "moved", "copied", "quorate:journal"):
        fill(driven, "list", 40, key)
    for line in ("RENAME renamed new", "MOVE new 3", "MOVE moved 1", "COPY copied copy DB 2", "FLUSHDB KEEPSERVICES"):
        assert not isinstance(driven.do(line), ReplyError)
    sweep(driven)
    assert len(stored(driven, OWNER)) == 4
    driven.restart()
    for db, key in enumerate(("quorate:journal", "moved", "copy", "new")):
        assert driven.do(f"LRANGE {key} 0 -1", db=db) == [b"%d" % number for number in range(40)]


def test_a_group_that_does_not_acknowledge_stops_no_other(drive):
    driven = drive()
    driven.do("XGROUP CREATE k lazy 0 MKSTREAM")
    driven.do("XGROUP CREATE k busy 0")
    fill(driven, "stream", 600)
    assert len(driven.do("XREADGROUP GROUP lazy one STREAMS k >")[0][1]) == 600
    stream = driven.store.spaces[0].find(b"k").value
    pending = stream.groups[b"lazy"].deliveries
    pending.write([(b"\1%015d" % number, bytes(16) + b"one") for number in range(100_000)])
    assert driven.do("XPENDING k lazy")[0] == 100_600
    assert len(driven.do("XREADGROUP GROUP busy one COUNT 5 STREAMS k >")[0][1]) == 5
    assert driven.do("XGROUP DESTROY k lazy") == 1
    sweep(driven)
    assert len(stored(driven)) < 15


@pytest.mark.parametrize(
    ("kind", "scan", "removal"), [("hash", "HSCAN", "HDEL"), ("set", "SSCAN", "SREM"), ("zset", "ZSCAN", "ZREM")]
)
def test_a_scan_costs_its_page_and_continues_on_another_replica_while_members_are_removed(driven, kind, scan, removal):
    fill(driven, kind, 3_000)
    cursor, seen = b"0", []
    while True:
        asyncio.run(driven.store.checkpoint())
        driven.restart()
        cursor, found = driven.do(f"{scan} k {cursor.decode()} COUNT 200")
        assert len(driven.store.pages.table) < 10
        names = found if kind == "set" else found[::2]
        seen += names
        driven.do(f"{removal} k {b' '.join(names[::2] + names[-1:]).decode()}")
        if cursor == b"0":
            break
    assert sorted(seen) == sorted(b"%d" % number for number in range(3_000))


def test_a_scan_misses_nothing_if_the_collection_is_converted_meanwhile(driven):
    fill(driven, "set", 500)
    cursor, seen = driven.do("SSCAN k 0 COUNT 250")
    fill(driven, "set", 600)
    while cursor != b"0":
        cursor, found = driven.do(f"SSCAN k {cursor.decode()} COUNT 250")
        seen += found
    assert set(seen) >= {b"%d" % number for number in range(500)}


def test_leaked_and_missing_pages_are_found(drive):
    driven = drive(TINY)
    fill(driven, "list", 40)
    names = stored(driven)
    rows, meta = dict(driven.base.scan(b"", None)), driven.base.meta

    def audit(changes):
        pairs = [(key, value) for key, value in sorted({**rows, **changes}.items()) if value is not None]
        return audit_pages(KeyValueStore(MemoryBase(meta, pairs), TINY))

    assert audit({}) == []
    assert audit({names[0][:-1] + b"\xff": rows[names[0]]}) == ["key 'k' of database 0: 1 pages have leaked"]
    assert audit({names[0]: None}) == ["key 'k' of database 0: 1 pages are missing"]
    assert audit({b"\0k": None}) == [f"{len(names)} pages have leaked; they belonged to key 'k' of database 0"]
    assert audit({stored(driven, OWNER)[0]: None}) == [f"{len(names)} pages have leaked; they have no owner"]


def test_an_undone_move_leaves_no_trace(drive):
    driven = drive(TINY)
    fill(driven, "list", 40)
    commands = [driven.command("MOVE k 1"), driven.command("INCRBY other text")]
    assert isinstance(driven.send(transaction(0, [], commands, is_atomic=True)), ReplyError)
    assert driven.do("DEL k") == 1
    sweep(driven)
    assert not stored(driven)


def test_a_claimed_entry_is_pending_only_for_its_new_consumer(drive):
    driven = drive(TINY)
    fill(driven, "stream", 10)
    for line in ("XGROUP CREATE k g 0", "XREADGROUP GROUP g old STREAMS k >", "XAUTOCLAIM k g new 0 0 COUNT 4"):
        driven.do(line)
    assert driven.do("XPENDING k g") == [10, b"1-0", b"1-9", [[b"new", b"4"], [b"old", b"6"]]]
