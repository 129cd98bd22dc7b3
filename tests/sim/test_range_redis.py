"""Expiry and listing of keys on the Redis port of a keyspace in ranges."""

import asyncio

import pytest

from quorate.kernel.errors import Refused, TooLarge
from quorate.node.server.ranges import key_listing
from quorate.node.store import range_calls
from quorate.node.store.access import Area
from quorate.protocols.transactions import Rows
from tests.sim.test_ranges import Bed, simulated


@simulated()
async def test_keys_expire_for_commands_at_once_and_are_deleted_without_any(bed: Bed) -> None:
    ask = await bed.redis()
    script = {
        "SET s:a 1 EX 5": b"OK", "INCR s:a": 2, "TTL s:a": 5, "SADD s:b x": 1, "EXPIRE s:b 5": 1, "SADD s:b y": 1,
        "SETEX s:c 5 1": b"OK", "PERSIST s:c": 1, "SETEX s:d 1 1": b"OK", "GETEX s:d EX 99": b"1",
        "PSETEX s:e 30 1": b"OK", "WATCH s:e": b"OK",
    }  # fmt: skip
    assert [await ask(line) for line in script] == list(script.values())
    await asyncio.sleep(0.04)
    assert await asyncio.gather(ask("MULTI"), ask("DEL s:c"), ask("EXEC")) == [b"OK", b"QUEUED", None]
    assert await bed.shop.get_many(["a", "e"]) == [b"2", None]
    since = await bed.shop.now()
    await bed.restart()
    await asyncio.sleep(4)
    assert {one.key: one.value async for one in bed.shop.changes(since, await bed.shop.now())} == {
        b"a": None,
        b"b": None,
    }
    assert [[key for _, key in part.copies.table.scan(b"x", b"y")] for part in bed.parts()] == [[b"d"]] * 3


@simulated(prefix="")
async def test_keys_are_listed_across_ranges(bed: Bed, monkeypatch) -> None:
    ask = await bed.redis()
    lines = [
        "MSET a 1 b 1 b1 1 b2 1",
        "DBSIZE",
        "RPUSH c x",
        "KEYS b?",
        "SCAN 0 MATCH c* TYPE list",
        "SCAN 0 MATCH c* TYPE set",
    ]
    assert await asyncio.gather(*map(ask, lines)) == [b"OK", 4, 1, [b"b1", b"b2"], [b"0", [b"c"]], [b"0", []]]
    await ask("SET d 1 PX 1")
    cursor, found = await ask("SCAN 12345")
    while cursor != b"0":
        cursor, keys = await ask(f"SCAN {int(cursor)} COUNT 2")
        found += keys
    assert found == [b"a", b"b", b"b1", b"b2", b"c"]
    monkeypatch.setattr(key_listing, "SCANNED_COUNT_MAX", 4)
    for line, text in {"KEYS *": "use SCAN", "SCAN x": "invalid cursor", "RANDOMKEY": "in ranges"}.items():
        with pytest.raises((Refused, TooLarge), match=text):
            await ask(line)


@simulated()
async def test_a_subscription_to_notifications_that_would_never_come_is_refused(bed: Bed) -> None:
    ask = await bed.redis()
    for line in ("SUBSCRIBE news __keyspace@0__:s:a", "PSUBSCRIBE __keyspace@0__:s:*"):
        with pytest.raises(Refused, match=r"send only `expired`.* QUORATE\.WATCH"):
            await ask(line)
    assert await ask("PUBSUB CHANNELS") == []
    silent_channel_error = bed.cluster.live()[1]._resp.notifications.silent_channel_error
    shop, cache = Area("shop", 0, b"s:", is_raft=False), Area("cache", 1, b"", is_raft=False)
    served = [b"__keyspace@0__:s*", b"__keyevent@0__:s:", b"__keyspace@*__:s:a", b"__keyspace@2__:s:a"]
    assert silent_channel_error(served, [shop, cache]) is None
    assert "leaderless keyspace" in silent_channel_error([b"__keyevent@1__:expired"], [shop, cache]).text


@simulated()
async def test_geospatial_commands_read_and_store_across_keys(bed: Bed) -> None:
    ask = await bed.redis()
    script = {
        "GEOADD s:a 13.361389 38.115556 x 15.087269 37.502669 y": 2, "GEODIST s:a x y km": b"166.2742",
        "GEORADIUS s:a 15 37 100 km STORE s:z": 1, "GEOHASH s:z y": [b"sqdtr74hyu0"],
        "GEOSEARCHSTORE s:b s:a FROMMEMBER x BYBOX 400 400 km": 2, "ZRANGE s:b 0 -1": [b"x", b"y"],
    }  # fmt: skip
    assert [await ask(line) for line in script] == list(script.values())


def test_a_failing_command_undoes_its_atomic_transaction_but_not_its_neighbours() -> None:
    failing = range_calls.Call([[b"RPUSH", b"a", b"y"], [b"SET", b"b", b"1"], [b"INCR", b"a"]], [], [], is_atomic=True)
    calls = [range_calls.Call([[b"RPUSH", b"a", b"x"]], [], [], is_atomic=True), failing]
    replies, writes = range_calls.run_calls(calls, Rows(1, [(b"a", 0, None), (b"b", 0, None)]), b"", seed=1, now_ms=1)
    assert (replies[0], replies[1].code) == ([1], "WRONGTYPE")
    assert {key: range_calls.to_plain(value) for key, value in writes.items()} == {b"a": [b"x"]}
