"""Every call of `Database`, with the result that it has wherever it works. `p` is a key prefix that only this call uses.

The docstring of a call is its row in the table of docs/keys/what-works-where.md.
"""

import asyncio
import contextlib

import pytest

from quorate.kernel.errors import Conflict, Fenced, Refused, TooLarge, WrongType
from quorate.node.store import ARGUMENT_BYTES_MAX

CALLS = {}


def call(function):
    CALLS[function.__doc__] = function
    return function


async def replies(db, p, *lines):
    return [await db.execute(*line.replace("@", p).split()) for line in lines]


@call
async def values(db, p):
    """`get`, `get_many`, `put`, `delete`"""
    await db.put(p + "a", "x")
    assert [await db.get(p + "a"), await db.delete(p + "a"), await db.delete(p + "a")] == [b"x", True, False]
    await db.put(p + "z", "y")
    assert await db.get_many([p + "a", p + "z", "plain-" + p]) == [None, b"y", None]


@call
async def versions(db, p):
    """`get_versioned`, `if_version`"""
    first = await db.put(p + "a", 1, if_version=0)
    assert await db.get_versioned(p + "a") == (b"1", first)
    assert await db.put(p + "a", 2, if_version=first) > first
    for attempt in (db.put(p + "a", 3, if_version=first), db.delete(p + "a", if_version=first)):
        with pytest.raises(Conflict):
            await attempt


@call
async def expiry(db, p):
    """`ttl`"""
    await db.put(p + "a", 1, ttl=0.2)
    assert await db.get(p + "a") == b"1"
    await asyncio.sleep(0.3)
    assert (await db.get(p + "a"), [item async for item in db.scan(p)]) == (None, [])


@call
async def local_reads(db, p):
    """`consistency="local"`"""
    for number in range(3):
        version = await db.put(p + "a", number)
        assert await db.get_versioned(p + "a", consistency="local") == (b"%d" % number, version)


@call
async def counters(db, p):
    """`increment`"""
    await asyncio.gather(*(db.increment(p + "n", 2) for _ in range(20)))
    assert await db.increment(p + "n", -1) == 39
    with pytest.raises(TooLarge):
        await db.increment(p.encode().ljust(ARGUMENT_BYTES_MAX + 1))


@call
async def scans(db, p):
    """`scan`"""
    assert [item async for item in db.scan(p)] == []
    first, last = await db.put(p + "a", 1), await db.put(p + "z", 2)
    await db.execute("SADD", p + "m", "x")
    items = [item async for item in db.scan(p)]
    assert [(item.key[len(p) :], item.value) for item in items] == [(b"a", b"1"), (b"m", None), (b"z", b"2")]
    assert [items[0].version, items[2].version] == [first, last]
    assert [item async for item in db.scan(start=p + "b", end=p + "z")] == items[1:2]


@call
async def watches(db, p):
    """`watch`"""
    async with db.watch(p + "a") as changes:
        await db.put(p + "other", 1)
        version = await db.put(p + "a", 1)
        await replies(db, p, "DEL @a @absent", "PSETEX @a 50 1")
        seen = [await anext(changes) for _ in range(4)]
    assert [(one.key, one.kind) for one in seen] == [(p.encode() + b"a", k) for k in ("put", "delete", "put", "expire")]
    assert version == seen[0].revision < seen[1].revision < seen[2].revision < seen[3].revision


@call
async def follows(db, p):
    """`follow`"""
    items = db.follow(p)
    waiting = asyncio.ensure_future(anext(items))
    await asyncio.wait([waiting], timeout=0.05)
    if not waiting.done():
        version = await db.put(p + "a", 1)
    assert await waiting == (p.encode() + b"a", b"1", version)
    await db.delete(p + "a")
    assert await anext(items) == (p.encode() + b"a", None, 0)
    await items.aclose()


@call
async def transactions(db, p):
    """`transaction`, `run`"""

    async def add(tx):
        tx.execute("INCR", "plain-" + p)
        for key in (p + "a", p + "z"):
            tx.put(key, int(await tx.get(key) or 0) + 1)

    async with db.transaction() as tx:
        tx.put(p + "a", 10)
    await asyncio.gather(db.run(add), db.run(add))
    assert await replies(db, p, "GET @a", "GET @z", "GET plain-@") == [b"12", b"2", b"2"]


@call
async def atomic_scans(db, p):
    """`tx.scan`, also together with keys of the default keyspace"""
    await db.put(p + "a", 1)
    for added in (p + "b", "j" + p, None):
        tx = db.transaction()
        assert (p.encode() + b"a", b"1") in [pair async for pair in tx.scan(start="j", end=p + "z")]
        tx.put(p + "z", 1)
        if added:
            await db.put(added, 1)
        with pytest.raises(Conflict) if added else contextlib.nullcontext():
            await tx.commit()
    assert await db.get(p + "z") == b"1"


@call
async def fences(db, p):
    """`while_held`"""
    async with db.lock("lock-" + p) as held:
        await db.put(p + "a", 1, while_held=held)
    with pytest.raises(Fenced):
        await db.put(p + "a", 2, while_held=held)
    assert await db.get(p + "a") == b"1"


@call
async def locks(db, p):
    """`lock`, `semaphore` with such a name"""
    order = []

    async def hold(lock):
        async with lock as held:
            order.append("in")
            await db.put("fenced-" + p, 1, while_held=held)
            order.append("out")

    for make in (lambda: db.lock(p + "l"), lambda: db.semaphore(p + "s", 1)):
        await asyncio.gather(hold(make()), hold(make()))
    assert order == ["in", "out"] * 4


@call
async def services(db, p):
    """queues, leaders and rate limits with such a name"""
    name, done = p.strip(":"), asyncio.Event()

    @db.queue(name).worker()
    async def work(job):
        done.set()

    await db.queue(name).put("job")
    await done.wait()
    await db.stop_workers()
    async with db.leadership(name, "me"):
        assert await db.leader(name) == "me"
    await db.rate_limit(name, 1).acquire()


@call
async def simple_commands(db, p):
    """`execute`: strings, sets and hashes without conditions"""
    lines = "SET @a 1", "SET @a 2", "GET @a", "SADD @s x", "SMEMBERS @s", "HSET @h f v", "HGETALL @h", "TYPE @h"
    assert await replies(db, p, *lines) == [b"OK", b"OK", b"2", 1, [b"x"], 1, {b"f": b"v"}, b"hash"]
    for line, error in (("GET @s", WrongType), ("GET", Refused), ("GET @a @b", Refused), ("PING", Refused)):
        with pytest.raises(error):
            await replies(db, p, line)


@call
async def ordered_commands(db, p):
    """`execute`: conditions, lists, sorted sets, streams, HyperLogLogs, `COPY`, `RENAME`, `SORT`"""
    script = {
        "SETNX @a 1": 1, "RPUSH @l 2 1": 2, "COPY @l @m": 1, "RENAME @m @z": b"OK", "SORT @z": [b"1", b"2"],
        "ZADD @s 1.5 x": 1, "ZRANGE @s 0 -1 WITHSCORES": [[b"x", 1.5]], "XADD @x 1-1 f v": b"1-1",
        "PFADD @p x y": 1, "PFMERGE @q @p": b"OK", "PFCOUNT @q": 2, "OBJECT ENCODING @a": b"int",
    }  # fmt: skip
    assert await replies(db, p, *script) == list(script.values())


@call
async def several_keyspaces(db, p):
    """`execute`: `MGET`, `MSET`, `DEL`, `EXISTS` together with keys of the default keyspace"""
    lines = "MSET @a 1 x@ 2 @z 3", "MGET x@ @z @b y@ @a", "EXISTS @a x@ @a y@", "DEL @a x@ y@", "MGET @a x@ @z"
    assert await replies(db, p, *lines) == [b"OK", [b"2", b"3", None, None, b"1"], 3, 2, [None, None, b"3"]]


@call
async def moves_between_keyspaces(db, p):
    """`execute`: `RENAME`, `SUNION` … together with keys of the default keyspace"""
    assert await replies(db, p, "SADD from-@ x", "RENAME from-@ @a", "SMEMBERS @a") == [1, b"OK", [b"x"]]


@call
async def listings(db, p):
    """`execute`: `KEYS`, `SCAN`, `DBSIZE`"""
    before = await db.execute("DBSIZE")
    await replies(db, p, "SET @a 1", "SET @z 1", "SET x@ 1")
    expected = sorted(key.encode() for key in (p + "a", p + "z", "x" + p))
    cursor, found = await db.execute("SCAN", 0, "MATCH", f"*{p}*", "COUNT", 40)
    while cursor != b"0":
        cursor, keys = await db.execute("SCAN", cursor, "MATCH", f"*{p}*", "COUNT", 40)
        found += keys
    assert sorted(found) == await db.execute("KEYS", f"*{p}*") == expected
    assert await db.execute("KEYS", p + "[a-m]") == [p.encode() + b"a"]
    assert await db.execute("DBSIZE") == before + 3


@call
async def scripts(db, p):
    """`execute`: scripts with their keys in `KEYS`"""
    assert await db.execute("EVAL", "return redis.call('incrby', KEYS[1], ARGV[1])", 1, p + "a", 2) == 2
    name = await db.execute("SCRIPT", "LOAD", "return redis.call('get', KEYS[1])")
    assert await db.execute("EVALSHA", name, 1, p + "a") == b"2"


@call
async def hidden_keys(db, p):
    """`execute`: scripts that use other keys"""
    await db.execute("EVAL", "redis.call('set', ARGV[1], 1)", 0, p + "a")
    assert await db.get(p + "a") == b"1"


@call
async def listing_scripts(db, p):
    """`execute`: scripts that list keys"""
    await db.execute("SET", p + "a", 1)
    assert await db.execute("EVAL", "return redis.call('keys', ARGV[1])", 0, f"*{p}a") == [p.encode() + b"a"]


@call
async def patterns(db, p):
    """`execute`: `SORT` with `BY` or `GET`"""
    assert await replies(db, p, "SET @a 1", "RPUSH l@ a", "SORT l@ ALPHA GET @*") == [b"OK", 1, [b"1"]]


@call
async def random_keys(db, p):
    """`execute`: `RANDOMKEY`"""
    await db.execute("SET", p + "a", 1)
    assert await db.execute("EXISTS", await db.execute("RANDOMKEY")) == 1


@call
async def flushes(db, p):
    """`execute`: `FLUSHDB`"""
    lines = "SET @a 1", "SET @z 1", "SET x@ 1", "FLUSHDB", "GET @z"
    assert await replies(db, p, *lines) == [b"OK"] * 4 + [None]
    kept = await db.execute("KEYS", "*")
    assert [key for key in kept if not key.startswith(b"quorate:")] == [], "only the services stay"
    assert await db.execute("DBSIZE") == len(kept)
