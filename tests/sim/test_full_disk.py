"""While the disks are short of space, whatever frees space works, and nothing else grows."""

import asyncio
import random
import sqlite3

import pytest
from msgspec.structs import replace

import quorate.sql
from quorate.base.common.keys import cleanup_marker
from quorate.client.ranges import transaction
from quorate.kernel import seconds
from quorate.kernel.errors import DiskFull, Refused
from quorate.sim import World
from quorate.sql.databases import keys
from tests.searches import search
from tests.sim.sql.campaign import LAYOUT, Bed, store_of
from tests.sim.test_ranges import simulated

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

ROWS = (
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {}) SELECT i, printf('%.*c', {}, 'x') FROM n"
)


async def make_short(cluster):
    for server in cluster.live().values():
        server.node.context.space.is_drilled = True
    await asyncio.sleep(0.5)


def run(test, **options):
    async def main():
        await asyncio.sleep(3)
        async with bed.client() as db:
            await test(bed, db)

    with World(1, patch=True) as world:
        bed = Bed(world, **{"node_count": 1} | options)
        world.run(main(), timeout=seconds(900))


async def script(bed, db, text):
    await bed.in_thread(db, lambda sql: sql.executescript(text) and None)


async def stored_page_count(bed, db):
    await bed.assert_sound()
    return len(await store_of(db, bed.keyspace, "app").pages.keys.scan(*keys.span_of(LAYOUT.pages), 10_000))


@pytest.mark.parametrize("options", [{"node_count": 3, "group_count": 2}, {"keyspace": "shop"}], ids=str)
def test_sql_deletes_free_their_pages_and_other_statements_are_refused(options):
    async def test(bed, db):
        await script(bed, db, "CREATE TABLE t (n, text); CREATE INDEX i ON t (n); CREATE VIEW v AS SELECT 1")
        await script(bed, db, f"INSERT INTO t {ROWS.format(400, 300)}; CREATE TABLE old AS {ROWS.format(9, 150_000)}")
        assert await stored_page_count(bed, db) > 350
        await make_short(bed.cluster)
        for text in ("DELETE FROM t WHERE n = 7", "DELETE FROM t WHERE n > 20", "DROP TABLE old", "DROP VIEW v"):
            await script(bed, db, text)
            for growth in (
                "INSERT INTO t VALUES (0, 0)",
                f"INSERT INTO t {ROWS.format(9, 900)}",
                "UPDATE t SET n = .5",
            ):
                with pytest.raises(sqlite3.OperationalError, match="disk space"):
                    await script(bed, db, growth)
        assert await stored_page_count(bed, db) < 12
        await script(bed, db, "DROP INDEX i; VACUUM")
        assert await bed.query(db, "SELECT count(*) FROM t") == [(19,)]
        await script(bed, db, "DELETE FROM t; DELETE FROM t")
        await store_of(db, bed.keyspace, "app").drop(5)
        assert await stored_page_count(bed, db) == 0

    run(test, **options)


@pytest.mark.parametrize("page_bytes", [512, 4096, 65536])
def test_statements_that_shorten_rows_work_although_they_free_no_page(page_bytes):
    async def test(bed, db):
        await script(bed, db, f"PRAGMA page_size = {page_bytes}; CREATE TABLE t (n, b, c DEFAULT 'old', d)")
        await script(bed, db, f"CREATE INDEX i ON t (b); INSERT INTO t (n, b) {ROWS.format(200, 9)}")
        await make_short(bed.cluster)
        for text in (
            *(f"UPDATE t SET b = NULL WHERE n = {number}" for number in (7, 200, 90)),
            "UPDATE t SET c = 'x' WHERE n % 9 = 0",
            "ALTER TABLE t DROP COLUMN d",
            "ALTER TABLE t DROP COLUMN c",
        ):
            await script(bed, db, text)
            for other in ("UPDATE t SET b = 'x' WHERE n = 7", "UPDATE t SET n = 6 WHERE n = 5", "ALTER TABLE t ADD e"):
                with pytest.raises(sqlite3.OperationalError, match="disk space"):
                    await script(bed, db, other)
        assert await bed.query(db, "SELECT * FROM t WHERE n = 7") == [(7, None)]

    run(test)


def test_a_delete_succeeds_among_refused_inserts_and_in_a_transaction_of_the_store():
    def delete_jointly(sql, *, puts):
        with sql.blocking.transaction() as tx:
            quorate.sql.open(tx, "app").execute("DELETE FROM t WHERE i = (SELECT max(i) FROM t)")
            tx.put("key", 1) if puts else tx.delete("key")

    async def test(bed, db):
        await script(bed, db, f"CREATE TABLE t AS {ROWS.format(20, 1)}")
        await make_short(bed.cluster)
        with pytest.raises(sqlite3.OperationalError):
            await script(bed, db, insert := "INSERT INTO t VALUES (0, 0)")
        texts = [text for number in range(1, 6) for text in (insert, f"DELETE FROM t WHERE i = {number}")]
        errors = await asyncio.gather(*(script(bed, db, text) for text in texts), return_exceptions=True)
        assert [error and error.sqlite_errorname for error in errors] == ["SQLITE_FULL", None] * 5
        await bed.in_thread(db, lambda sql: delete_jointly(sql, puts=False))
        with pytest.raises(DiskFull):
            await bed.in_thread(db, lambda sql: delete_jointly(sql, puts=True))
        assert await bed.query(db, "SELECT min(i), max(i) FROM t") == [(6, 19)]

    run(test)


@pytest.mark.parametrize("seed", search(range(48), quick_count=4))
def test_clearing_free_pages_never_changes_a_row(seed, request):
    """SQLite on a file of its own is the reference. Pages are freed and reused, also inside one transaction."""
    rng, reference = random.Random(seed), sqlite3.connect(":memory:", isolation_level=None)
    request.addfinalizer(reference.close)

    def statement():
        some = f"WHERE rowid % {rng.randint(1, 4)} = 0"
        insert = f"INSERT INTO t {ROWS.format(rng.randint(1, 25), rng.choice([50, 900, 9_000]))}"
        undone = f"SAVEPOINT s; DELETE FROM t {some}; {insert}; ROLLBACK TO s"
        shorten, vacuum = f"UPDATE t SET text = substr(text, 800) {some}", "PRAGMA incremental_vacuum(3)"
        return rng.choice([insert, insert, f"DELETE FROM t {some}", undone, shorten, vacuum])

    async def test(bed, db):
        layout = f"PRAGMA page_size = {(4096, 16384, 1024, 65536)[seed % 4]}; PRAGMA auto_vacuum = {seed // 4 % 3}"
        texts = [f"BEGIN; {statement()}; {statement()}; COMMIT" for _ in range(20)]
        for text in (f"{layout}; CREATE TABLE t (n, text); CREATE INDEX i ON t (text)", *texts):
            reference.executescript(text)
            await script(bed, db, text)
            assert await bed.query(db, "SELECT * FROM t") == reference.execute("SELECT * FROM t").fetchall()
        await bed.assert_sound()

    run(test)
    reference.close()


def test_tables_in_ranges_delete_and_drop_also_in_several_steps(monkeypatch):
    def execute(text):
        return lambda sql: quorate.sql.connect(sql.blocking.ranges("shop"), autocommit=True).execute(text).fetchall()

    async def test(bed, db):
        for name in ("t", "large"):
            await bed.in_thread(db, execute(f"CREATE TABLE {name} (n INT PRIMARY KEY, text TEXT)"))
            await bed.in_thread(db, execute(f"INSERT INTO {name} {ROWS.format(50, 9)}"))
        await make_short(bed.cluster)
        monkeypatch.setattr(transaction, "KEY_COUNT_MAX", 20)
        monkeypatch.setattr(quorate.sql.tables.commits, "_PART_KEY_COUNT", 10)
        for text in ("DELETE FROM t WHERE n = 1", "DELETE FROM t WHERE n > 3", "DROP TABLE large"):
            await bed.in_thread(db, execute(text))
        assert await bed.in_thread(db, execute("SELECT n FROM t")) == [(2,), (3,)]
        for text in ("INSERT INTO t VALUES (0, '')", "CREATE TABLE new (n INT PRIMARY KEY)"):
            with pytest.raises(quorate.sql.OperationalError, match="disk space"):
                await bed.in_thread(db, execute(text))
        await bed.in_thread(db, execute("DROP TABLE t"))
        assert len([key async for key, _ in db.ranges("shop").scan()]) <= 1

    run(test, keyspace="shop")


def test_objects_and_jobs_are_removed():
    async def test(bed, db):
        files, queue = db.objects("files"), db.queue("mail")
        for name in "abc":
            await files.put(name, b"one shared chunk")
        first, _ = await queue.put_many([1, 2])
        reader = await files.open("a")
        await make_short(bed.cluster)
        with pytest.raises(DiskFull):
            await files.put("a", b"a new version")
        assert [await files.delete("a"), await files.delete("b"), await files.collect(force=True)] == [True, True, 0]
        assert await files.get("c") == b"one shared chunk"
        with pytest.raises(Refused):
            await reader.read()
        assert [await files.delete("c"), await files.collect(), await files.collect(force=True)] == [True, 0, 1]
        assert await queue.cancel(first)
        await queue.delete()
        assert [item.key async for item in db.scan("quorate:objects")] == []

    run(test)


def test_cleanups_leave_a_reserve_for_the_log():
    async def clean(db, number, size_bytes):
        async with db.transaction() as tx:
            tx.put(f"quorate:x:{number}", bytes(size_bytes))
            tx.delete(cleanup_marker(b"quorate:x:"))

    async def test(bed, db):
        node, disk = bed.cluster.live()[1].node, bed.cluster.hosts[0].disk
        node.reconfigure(replace(node.config, storage=replace(node.config.storage, free_bytes_min=8 << 20)))
        disk.policy = replace(disk.policy, capacity_bytes=disk.used_bytes + (4 << 20))
        await make_short(bed.cluster)
        errors = await asyncio.gather(*(clean(db, number, 300_000) for number in range(20)), return_exceptions=True)
        assert list(map(type, errors)) == [type(None)] * 3 + [DiskFull] * 17
        await clean(db, 99, 1_000)
        assert not node.wal.is_full

    run(test)


@pytest.mark.parametrize("size", [6, 600], ids=["whole", "paged"])
@simulated()
async def test_ranges_accept_the_commands_that_the_default_keyspace_accepts(bed, size):
    redis, words = await bed.redis(), " ".join(f"{number} {number:040}" for number in range(size))
    for prefix in ("", "s:"):
        for line in ("HSET {}h", "RPUSH {}l", "SADD {}s", "ZADD {}z", "RPUSH {}u", "XADD {}x 1", "XADD {}x 2"):
            await redis(f"{line.format(prefix)} {words}")
    await make_short(bed.cluster)
    lines = [
        *("HDEL {}h 1", "HSET {}h new 1", "LTRIM {}l 0 5", "LPOP {}l", "RPUSH {}l 1", "LREM {}l 0 1", "SREM {}s 1"),
        *("ZREMRANGEBYRANK {}z 2 -1", "ZPOPMIN {}z", "XTRIM {}x MAXLEN 1", "XDEL {}x 2", "UNLINK {}u", "EXPIRE {}s 9"),
    ]
    default, ranges = [
        await asyncio.gather(*(redis(line.format(prefix)) for line in lines), return_exceptions=True)
        for prefix in ("", "s:")
    ]
    assert list(map(repr, ranges)) == list(map(repr, default))
    assert [at for at, reply in enumerate(ranges) if isinstance(reply, Exception)] == [1, 4]
    assert await bed.db.execute("HDEL", "s:h", 2) == 1
    async with bed.db.transaction() as tx:
        tx.execute("HDEL", "s:h", 3)
        tx.execute("HDEL", "h", 3)
    assert tx.replies == [1, 1]
    with pytest.raises(DiskFull):
        await bed.db.execute("HSET", "s:h", 2, 2)


@simulated(history_s=4)
async def test_further_deletes_do_not_postpone_the_space_of_earlier_ones(bed):
    names = [f"a{number}" for number in range(200)]
    await bed.fill(names, "x" * 1_000)
    await asyncio.sleep(8)
    await make_short(bed.cluster)
    await bed.fill(names[20:], None)
    for name in names[:10]:
        await asyncio.sleep(1)
        await bed.shop.delete(name)
    assert max(one.size_bytes for part in bed.parts() for one in part.replicas.values()) < 30_000


@pytest.mark.parametrize("key", ["h", "s:h"])
@simulated()
async def test_a_script_runs_unless_its_first_write_adds_data(bed, key):
    """Libraries release their locks and empty their queues with scripts."""
    execute, add = bed.db.execute, "redis.call('HLEN', KEYS[1]); return redis.call('HSET', KEYS[1], 'new', 1)"
    await execute("HSET", key, "a", 1, "b", 2)
    await make_short(bed.cluster)
    name = await execute("SCRIPT", "LOAD", "return redis.call('HDEL', KEYS[1], 'a')")
    assert await execute("EVALSHA", name, 1, key) == 1
    with pytest.raises(DiskFull):
        await execute("EVAL", add, 1, key)
    assert await execute("HKEYS", key) == [b"b"]
    for server in bed.cluster.live().values():
        server.node.context.space.is_drilled = False
    await asyncio.sleep(1)
    assert await execute("EVAL", add, 1, key) == 1
