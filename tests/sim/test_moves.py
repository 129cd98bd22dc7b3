"""Moves of a prefix into ranges, without failures: what clients and operators see."""

import asyncio
import json

import pytest

from quorate.kernel import LogIndex, marks
from quorate.kernel.errors import ConfigError, Refused, Unreachable
from quorate.node.server import Config, Index, check_keyspaces
from quorate.node.server.moves import copier, mover
from quorate.node.store import OK, Command, KeyValueStore, Limits, MemoryBase, moves
from quorate.races.cluster.cluster import ADMIN_PASSWORD
from quorate.sim import World
from tests.sim.moving import Moving, shop

pytestmark = pytest.mark.slow


def simulated(keyspaces, **options):
    def decorate(test):
        def run(monkeypatch):
            with World(1) as world:
                bed = Moving(world, keyspaces, **options)
                bed.patch = monkeypatch.setattr
                bed.run(test)

        return run

    return decorate


def words(line):
    return line.encode().split()


@simulated(shop(indexes={"city": Index("city", "global")}), group_count=2)
async def test_all_types_keep_their_content_and_expiry(bed):
    db, many = bed.db, [word for number in range(1_500) for word in (number, f"m{number}")]
    await db.put("s:json", json.dumps({"city": "Bath"}))
    await db.put("s:text", "x" * 700_000, ttl=1_000)
    await db.put("s:" + "n" * 478, "longest name")
    await db.put("s:", "shortest name")
    await db.put("t:outside", "stays")
    await db.execute("PFADD", "s:hll", *range(100))
    for size, items in (("small", many[:6]), ("large", many)):
        for command in ("HSET", "SADD", "ZADD", "RPUSH"):
            await db.execute(command, f"s:{command}-{size}", *items)
            await db.execute("EXPIRE", f"s:{command}-{size}", 500)
        await db.execute(
            "EVAL", f"for n = 1, {len(items) // 4} do redis.call('XADD', KEYS[1], n, 'f', n) end", 1, f"s:{size}"
        )
        await db.execute("XGROUP", "CREATE", f"s:{size}", "g", 0)
        await db.execute("XREADGROUP", "GROUP", "g", "c", "COUNT", 1, "STREAMS", f"s:{size}", ">")
    reads = ["GET s:text", "GET s:", "GET s:" + "n" * 478, "GET t:outside", "PFCOUNT s:hll", "PEXPIRETIME s:text"]
    for size in ("small", "large"):
        reads += [f"HGETALL s:HSET-{size}", f"SMEMBERS s:SADD-{size}", f"ZRANGE s:ZADD-{size} 0 -1 WITHSCORES"]
        reads += [
            f"LRANGE s:RPUSH-{size} 0 -1",
            f"PEXPIRETIME s:SADD-{size}",
            f"XRANGE s:{size} - +",
            f"XPENDING s:{size} g",
        ]
    reads += ["KEYS *", "DBSIZE"]
    before = [await db.execute(*words(line)) for line in reads]

    status = await bed.move(force=True)

    assert (status.state, status.copied_count, status.compared_count, status.deleted_count) == ("done", 15, 15, 15)
    after = [await db.execute(*words(line)) for line in reads]
    assert after[:-2] == before[:-2]
    assert (sorted(after[-2]), after[-1]) == (sorted(before[-2]), before[-1])
    assert not bed.stored_in_groups()
    assert not await db.ranges("shop").check_pages()
    await asyncio.sleep(3)
    assert [key for key, _value in await db.ranges("shop").find("city", "Bath")] == [b"json"]
    assert (await bed.move()).state == "done"
    with pytest.raises(Refused, match="already moved"):
        await bed.move(cancel=True)


@simulated({})
async def test_a_keyspace_is_declared_filled_and_removed_without_errors(bed):
    db, sums, is_over = bed.db, [], False

    async def count():
        while not is_over:
            sums.append(await db.increment("s:n"))
            await asyncio.sleep(0.3)

    counting = asyncio.ensure_future(count())
    with pytest.raises(Refused, match="move_in = true"):
        await bed.move()
    leader = bed.cluster.leader() - 1
    await bed.restart(shop(), [(leader + 1) % 3, leader])
    assert [await (await bed.connect(place)).request([b"EXISTS", b"s:n"]) for place in range(3)] == [1] * 3
    with pytest.raises(Refused, match=r"have not started|move_in = true"):
        await bed.move()
    await bed.restart(shop(), [(leader + 2) % 3])
    with pytest.raises(Unreachable, match="quorate cluster move keys shop"):
        await (await bed.client(timeout=10**9)).ranges("shop").get("n")
    assert (await bed.move()).state == "done"
    await asyncio.sleep(0.5)
    await bed.restart(shop(move_in=False), [0])
    await bed.restart(shop(), [1])
    is_over = True
    await counting
    assert sums == list(range(1, int(await db.ranges("shop").get("n")) + 1))

    await db.delete("s:n")
    await asyncio.sleep(1)
    await bed.restart({})
    assert await db.increment("s:n") == 1
    assert bed.stored_in_groups() == {b"s:n"}


@simulated(shop())
async def test_watches_scans_and_locks_go_on_across_the_switch(bed):
    db, keys = bed.db, {b"%b%03d" % (prefix, number) for prefix in (b"a", b"s:", b"z") for number in range(40)}
    await db.execute("MSET", *(word for key in sorted(keys) for word in (key, 1)))
    async with db.watch("s:") as changes, db.lock("s:lock") as held:
        scans = [[b"0", set(), steps] for steps in range(1, 11)]
        for scan in scans:
            for _ in range(scan[2]):
                scan[0], page = await db.execute("SCAN", scan[0])
                scan[1].update(page)
        moving, count = asyncio.ensure_future(bed.move()), 0
        while not moving.done():
            await db.put(f"s:w{count}", 1, while_held=held)
            count += 1
            assert len([item async for item in db.scan("s:0")]) == 40
        await db.delete("s:w0")
        seen = [await anext(changes) for _ in range(count + 1)]
    assert [(one.kind, one.key) for one in seen] == [
        *(("put", b"s:w%d" % n) for n in range(count)),
        ("delete", b"s:w0"),
    ]
    for cursor, found, _steps in scans:
        while cursor != b"0":
            cursor, page = await db.execute("SCAN", cursor, "COUNT", 100)
            found.update(page)
        assert found >= keys


@simulated(shop())
async def test_all_keys_that_cannot_move_are_named_and_none_moves(bed):
    db, reserved = bed.db, [b"s:" + b"\xff" * 17 + b"p%04d" % number for number in range(1_200)]
    await db.execute("MSET", "s:fine", 1, "s:gone", 1, *(word for key in reserved for word in (key, 1)))
    status = await bed.move()
    assert (status.state, [key for key, _reason in status.problems]) == ("failed", reserved)
    assert len(bed.stored_in_groups()) == 1_202
    assert (await bed.move(cancel=True)).state == "cancelled"
    await db.execute("DEL", *reserved)

    await db.execute("MOVE", "s:absent", 1)
    await db.execute("RENAME", "s:gone", "outside")
    await db.execute("MGET", "s:fine", "outside")
    blocked = (await bed.connect(2)).send(words("BLPOP s:list 0"))
    await asyncio.sleep(0.1)
    status = await bed.move()
    assert [(key, reason.split()[4]) for key, reason in status.problems] == [
        (b"s:absent", "MOVE"),
        (b"s:gone", "RENAME"),
    ]
    assert not blocked.done()
    assert (await bed.move(force=True)).state == "done"
    assert [key async for key, _value in db.ranges("shop").scan()] == [b"fine"]
    await db.execute("RPUSH", "s:list", "after the move")
    assert await blocked == [b"s:list", b"after the move"]


@simulated(shop())
async def test_expiry_notifications_continue_after_the_move(bed):
    listener, expired = await bed.connect(2), []
    listener.on_push = lambda items: expired.extend(items[2:] if items[0] == b"message" else ())
    await listener.request(words(f"AUTH admin {ADMIN_PASSWORD}"))
    await listener.request(words("CONFIG SET notify-keyspace-events Ex"))
    listener.send(words("SUBSCRIBE __keyevent@0__:expired")).cancel()
    for key, lifetime_ms in {"s:before": 1, "s:after": 30_000, "s:never": 10**9}.items():
        await bed.db.execute("SET", key, 1, "PX", lifetime_ms)
    await asyncio.sleep(1)
    assert (await bed.move()).state == "done"
    assert expired == [b"s:before"]
    await bed.db.execute("DEL", "s:never")
    await asyncio.sleep(31)
    assert expired == [b"s:before", b"s:after"]


@simulated(shop())
async def test_changes_that_name_no_page_or_key_are_followed(bed):
    """A flush, a large collection that is renamed into the prefix, and one that changes while it is outside."""
    db, write = bed.db, copier.Target.write
    await db.execute("MSET", *(word for number in range(10_100) for word in (f"s:{number}", 1)))
    lines = [
        "FLUSHDB",
        "RPUSH s:a " + "x " * 900,
        "RPUSH b " + "y " * 900,
        "RENAME s:a a",
        "LSET a 450 z",
        "RENAME a s:a",
    ]
    steps = [lines[:3], [], lines[3:5], [lines[5], "RENAME b s:b", "LTRIM s:b 800 -1"]]
    turn = {"is_waiting": False}

    async def slow_write(target, writes):
        turn["is_waiting"] = bool(steps and writes)
        while turn["is_waiting"]:
            await asyncio.sleep(0.01)
        await write(target, writes)

    bed.patch(copier.Target, "write", slow_write)
    moving = asyncio.ensure_future(bed.move(force=True))
    while steps:
        while not turn["is_waiting"]:
            await asyncio.sleep(0.01)
        for line in steps.pop(0):
            await db.execute(*words(line))
        turn["is_waiting"] = False
    assert (await moving).state == "done"
    assert await db.execute("KEYS", "*") == [b"s:a", b"s:b"]
    assert await db.execute("LRANGE", "s:a", 0, -1) == [b"x"] * 450 + [b"z"] + [b"x"] * 449
    assert await db.execute("LRANGE", "s:b", 0, -1) == [b"y"] * 100
    assert not await db.ranges("shop").check_pages()


@simulated(shop("", database=3))
async def test_a_move_ends_although_clients_write_faster_than_it_copies(bed):
    bed.patch(mover, "ROW_COUNT", 4)
    bed.patch(mover, "FIRST_PAUSE_S", 0.02)
    released_count = marks.counts["moves: the writers were released without a switch"]
    connection, wanted = await bed.connect(1), {}
    await connection.request(words("SELECT 3"))
    moving, number = asyncio.ensure_future(bed.move()), 0
    while not moving.done():
        pairs = {b"%03d" % ((10 * number + place) % 60): b"%d" % number for place in range(10)}
        await connection.request([b"MSET", *(word for pair in pairs.items() for word in pair)])
        wanted, number = wanted | pairs, number + 1
    assert moving.result().state == "done"
    assert marks.counts["moves: the writers were released without a switch"] > released_count
    assert {key: value async for key, value in bed.db.ranges("shop").scan()} == wanted


def test_a_late_record_neither_opens_frozen_keys_nor_takes_back_a_move():
    store = KeyValueStore(MemoryBase(), Limits(database_count=2, system_database=1))

    def run(db, args):
        return store.apply(LogIndex(store.applied_index + 1), 1, [Command(db, args)])[0]

    def record(epoch, step, phase):
        return run(1, moves.record("shop", moves.Move(0, b"s:", epoch, step, phase))) == OK

    run(0, words("MSET s:a 1 t 1"))
    assert record(5, 2, moves.Phase.FROZEN)
    assert [record(4, 9, moves.Phase.OPEN), record(5, 2, moves.Phase.OPEN)] == [False, False]
    script = [b"EVAL", b"redis.call('del', 't') redis.pcall('del', 's:a')", b"0"]
    for args in (
        script,
        *map(words, ["DEL s:a", "GET s:a", "QUORATE.ONLY a t", "RENAME t s:b", "COPY t s:b", "FLUSHALL"]),
    ):
        assert moves.is_refusal(run(0, args)), args
    assert store.query(Command(0, words("MGET s:a t")), 0) == [b"1", b"1"]
    assert [record(5, 3, moves.Phase.MOVED), record(6, 1, moves.Phase.OPEN)] == [True, False]
    assert moves.is_refusal(store.query(Command(0, words("GET s:a")), 0))
    assert run(0, words("KEYS *")) == [b"t"]
    assert run(0, [moves.FORGET, b"shop"]).code == "ERR"


@pytest.mark.parametrize(
    ("prefix", "database"), [("q", None), ("quorate:queue:", None), ("quorate:sql:{a}:p", 0), ("", 0)]
)
def test_the_keys_of_services_cannot_move(prefix, database):
    with pytest.raises(ConfigError, match="stay in the default keyspace"):
        check_keyspaces(Config(1, "data", {1: "a:1"}, keyspaces=shop(prefix, database=database)), name="test")
