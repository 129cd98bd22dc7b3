"""Much data of every kind: writes it, and reads it back without the tools that it is meant to test."""

import asyncio
import contextlib
import random
from typing import NamedTuple

import quorate
import quorate.sql
import quorate.sync
from quorate.services.workflows import workflow
from tests.contract.test_import_export import etcd

KEYSPACES = """
[keyspaces]
shop = { placement.by = "range", prefix = "shop:" }
tables = { placement.by = "range" }
carts = { replication = { by = "leaderless", replicas = 1 }, database = 5 }
"""
PREFIXES = ("plain:", "shop:")


class Size(NamedTuple):
    """How much there is."""

    # Keys, elements of each collection, jobs, events, rows.
    many: int
    # Objects, runs, wide rows, leaderless keys.
    some: int
    # Queues, workflows, schedules, locks, leases.
    few: int
    # Of the SQL database, and of each run of large strings.
    megabytes: int


def batches(count, step=250):
    return [range(first, min(count, first + step)) for first in range(0, count, step)]


def megabyte(number):
    return b"%08d" % number * (1 << 17)


async def each(count, call):
    return [one for numbers in batches(count, 100) for one in await asyncio.gather(*map(call, numbers))]


async def idle() -> None: ...


def pages_of(db):
    return db.wide_rows("pages", keyspace="tables", families={"html": 1})


async def write_keys(db, size):
    for prefix in PREFIXES:
        for numbers in batches(size.many):
            twice = [number for number in numbers for _ in range(2)]
            await db.execute("MSET", *(f"{prefix}key{number}" for number in twice))
            for command, args in {"RPUSH": numbers, "SADD": numbers, "HSET": twice, "ZADD": twice}.items():
                await db.execute(command, prefix + command, *args)
        for numbers in batches(size.some):
            async with db.transaction() as tx:
                for number in numbers:
                    tx.execute("XADD", prefix + "XADD", number + 1, "field", number)
        for number in range(size.megabytes):
            await db.put(f"{prefix}large{number}", megabyte(number))
    await each(size.some, lambda number: db.keyspace("carts").put(f"cart{number}", number))


async def write_services(db, size):
    async def schedule(number):
        worker = db.every("1000d", name=f"schedule{number}")(idle)
        while not (await db.queue(f"schedule.schedule{number}").counts()).delayed:
            await asyncio.sleep(0.05)
        await worker.stop()

    for numbers in batches(size.many, 100):
        await db.queue("mail").put_many(numbers, delay="1d")
        await db.stream("orders").append_many(numbers)
    files, flows = db.objects("files"), [workflow(name=f"flow{number}")(idle) for number in range(size.few)]
    await each(size.some, lambda number: files.put(f"folder/{number}", b"%d" % number))
    await each(size.some, lambda number: db.start(flows[number * (number < size.few)], id=f"run{number}"))
    await each(size.some, lambda number: pages_of(db).put(f"row{number}", {"html:body": number}))
    await each(size.few, lambda number: db.queue(f"queue{number}").put(number))
    await each(size.few, schedule)
    await each(size.some, lambda number: db.execute("QUORATE.TAKE", f"lock{number}", "holder", 3_600_000))


@contextlib.contextmanager
def sql_connections(url):
    with (
        quorate.sync.connect(url, timeout=120) as db,
        contextlib.closing(quorate.sql.open(db, "app")) as database,
        contextlib.closing(quorate.sql.connect(db.ranges("tables"))) as tables,
    ):
        yield database, tables


def write_all(url, etcd_url, size):
    async def write():
        async with quorate.connect(url, timeout=120) as db:
            await write_keys(db, size)
            await write_services(db, size)

    asyncio.run(write())
    with sql_connections(url) as (database, tables):
        for sql, count, length in ((database, 250 * size.megabytes, 4_000), (tables, size.many, 8)):
            with sql:
                sql.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, data BLOB)")
            for numbers in batches(count):
                with sql:
                    rows = [(number, random.Random(number).randbytes(length)) for number in numbers]
                    sql.executemany("INSERT INTO t VALUES (?, ?)", rows)
    for numbers in batches(size.many, 50):
        etcd(etcd_url, "kv/txn", success=[{"request_put": {"key": b"key%d" % number}} for number in numbers])
    for number in range(size.megabytes):
        etcd(etcd_url, "kv/put", key=b"large%d" % number, value=megabyte(number))
    for number in range(1, size.few + 1):
        etcd(etcd_url, "lease/grant", ID=number, TTL=86_400)
        etcd(etcd_url, "kv/put", key=b"leased%d" % number, lease=number)


def check_keys(url, etcd_url, size):
    """Assert that a cluster has all that an export holds."""
    with quorate.sync.connect(url, timeout=120) as db:
        for prefix in PREFIXES:
            assert sum(item.key == item.value for item in db.scan(prefix + "key")) == size.many
            large = (item.value == megabyte(int(item.key.split(b"large")[1])) for item in db.scan(prefix + "large"))
            assert sum(large) == size.megabytes
            for command, name in {"LLEN": "RPUSH", "SCARD": "SADD", "HLEN": "HSET", "ZCARD": "ZADD"}.items():
                assert db.execute(command, prefix + name) == size.many
            assert db.execute("XLEN", prefix + "XADD") == size.some
        for numbers in batches(size.some, 50):
            assert db.keyspace("carts").get_many([f"cart{number}" for number in numbers], int) == list(numbers)
        assert sum(1 for _ in pages_of(db).scan("html")) == size.some
    found = etcd(etcd_url, "kv/range", key=b"\0", range_end=b"\0", count_only=True)
    assert int(found["count"]) == size.many + size.megabytes + size.few


def check_all(url, etcd_url, size):
    """Assert that a cluster has all that `write_all` has written, except for the locks."""
    check_keys(url, etcd_url, size)
    with quorate.sync.connect(url, timeout=120) as db:
        assert db.queue("mail").counts().delayed == sum(1 for _ in db.stream("orders").read()) == size.many
        assert sum(1 for _ in db.objects("files").list()) == size.some
        assert db.objects("files").get("folder/7") == b"7"
        assert sum(counts["running"] for counts in db.workflow_counts().values()) == size.some
        assert sum(name.startswith(("queue", "schedule.")) for name in db.queue_names()) == 2 * size.few
    with sql_connections(url) as (database, tables):
        for sql, count in ((database, 250 * size.megabytes), (tables, size.many)):
            rows = sql.execute("SELECT id, data FROM t")
            assert sum(data == random.Random(number).randbytes(len(data)) for number, data in rows) == count
