"""Databases on simulated nodes and clients: failures, collection, costs, and handlers of all services."""

import asyncio
import functools
import inspect
import sqlite3
import time

import pytest

import quorate.sql
import quorate.sync
from quorate.api.blocking.database import BorrowedDatabase
from quorate.client import Connection
from quorate.kernel import marks, seconds
from quorate.kernel.errors import DiskFull, TimedOut
from quorate.races.cluster.cluster import ADMIN_PASSWORD
from quorate.services.workflows import step, workflow
from quorate.sim import World
from quorate.sql.databases import keys
from quorate.sql.databases.store import cache_of, store_of
from tests.searches import search
from tests.sim.sql.campaign import LAYOUT, REFUSING_SEED, Bed, run_campaign

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

LARGE = "INSERT INTO t SELECT printf('%.*c', 1500000, 'x')"


def simulated(test):
    """Run a test with a client, and a table t with the row 0."""

    @functools.wraps(test)
    def run(**arguments):
        async def main():
            await asyncio.sleep(2)
            async with bed.client() as db:
                await bed.in_thread(db, lambda sql: sql.executescript("CREATE TABLE t AS SELECT 0 AS n") and None)
                await test(bed, db, **arguments)

        with World(1, patch=True) as world:
            bed = Bed(world, node_count=3 if "leader" in test.__name__ else 1)
            world.run(main(), timeout=seconds(900))

    run.__signature__ = inspect.signature(functools.partial(test, None, None))
    del run.__wrapped__
    return run


def around_writes(db, function):
    """Pass the writes of a client to `function(write, send)`."""
    own = store_of(db, "", "app").pages.keys
    send = own.write
    own.write = lambda write, steps=(): function(write, functools.partial(send, write, steps))


@pytest.mark.parametrize("seed", search(range(1, 25), quick_count=1))
def test_clients_and_nodes_fail_without_an_anomaly_or_damage(seed, monkeypatch):
    assert run_campaign(seed, monkeypatch, span_s=10 if seed == 1 else 15) > 10


@pytest.mark.parametrize("seed", search(range(REFUSING_SEED, REFUSING_SEED + 12), quick_count=1))
def test_nothing_is_shown_of_commits_that_are_refused(seed, monkeypatch):
    assert run_campaign(seed, monkeypatch, span_s=5 if seed == REFUSING_SEED else 10) > 3


@simulated
async def test_a_leader_change_is_invisible_to_a_writer_and_to_one_that_waits(bed, db):
    def write(sql):
        sql.executescript("PRAGMA busy_timeout = 30000; BEGIN; UPDATE t SET n = n + 1")
        time.sleep(0.5)
        sql.commit()

    async with bed.client() as other:
        both = asyncio.gather(bed.in_thread(db, write), bed.in_thread(other, write))
        await asyncio.sleep(0.5)
        bed.cluster.host_of(bed.cluster.leader()).crash()
        await both
    assert await bed.query(db, "SELECT n FROM t") == [(2,)]


@simulated
async def test_a_warm_read_and_a_commit_in_a_row_of_commits_are_one_request_each(bed, db):
    requests, attempt = [], db.executor._attempt
    db.executor._attempt = lambda args, **options: requests.append(args) or attempt(args, **options)

    def count(sql, text):
        counts = []
        for _ in range(9):
            requests.clear()
            sql.execute(text).fetchall()
            counts.append((len(requests), sum(len(arg) for args in requests for arg in args) // 1000))
        return sorted(counts)[4]

    assert await bed.in_thread(db, lambda sql: count(sql, "SELECT * FROM t")) == (1, 0)
    assert await bed.in_thread(db, lambda sql: count(sql, "INSERT INTO t VALUES (1)")) == (1, 4)
    with marks.expect("sql: a commit staged pages"):
        await bed.query(db, LARGE)
    cache_of(db).__init__()
    requests.clear()
    await bed.query(db, "SELECT max(n) = 1 FROM t")
    assert len(requests) < 20, "366 pages are read ahead"


@simulated
async def test_a_writer_fetches_the_pages_of_the_one_before_it_with_one_request(bed, db):
    for number in range(4):
        await bed.query(db, f"CREATE INDEX i{number} ON t (n + {number})")
    await bed.query(db, "INSERT INTO t VALUES (1)")
    async with bed.client() as other:
        await bed.query(other, "INSERT INTO t VALUES (2)")
    own, requests = store_of(db, "", "app").pages.keys, []
    own.get_many = lambda names, get=own.get_many: requests.append(len(names)) or get(names)
    await bed.query(db, "INSERT INTO t VALUES (3)")
    assert requests == [5]


@pytest.mark.parametrize("outcome", ["applied", "overtaken", "silent"])
@simulated
async def test_a_commit_whose_reply_is_lost_reports_what_has_happened(bed, db, outcome):
    is_first = True

    async def lose(write, send):
        nonlocal is_first
        if LAYOUT.head not in write.puts or not (is_first or outcome == "silent"):
            return await send()
        is_first = False
        if outcome == "applied":
            await send()
        if outcome != "silent":
            store_of(db, "", "app").writers._drop_turn()
            await db.execute("QUORATE.TICK")
            await bed.query(other, "UPDATE t SET n = n + 10")
            await bed.query(other, "UPDATE t SET n = n + 10")
        raise TimedOut("lost")

    def write(sql):
        sql.execute("BEGIN")
        sql.execute("UPDATE t SET n = n + 1")
        store_of(db, "", "app").writers._is_busy = True
        sql.commit()

    around_writes(db, lose)
    marks.reset()
    async with bed.client() as other:
        result = (await asyncio.gather(bed.in_thread(db, write), return_exceptions=True))[0]
        found = await bed.query(other, "SELECT n FROM t")
    assert (found, str(result)[:31]) == {
        "applied": ([(21,)], "None"),
        "overtaken": ([(20,)], "the transaction did not commit:"),
        "silent": ([(0,)], "the transaction may have commit"),
    }[outcome]
    assert isinstance(result, quorate.sql.CommitUnknown) == (outcome == "silent")
    assert outcome != "silent" or "lost" not in str(result), "the last attempt says nothing about earlier ones"
    assert marks.counts["sql: a commit in doubt had happened"] == (outcome == "applied")


@simulated
async def test_transactions_that_were_built_on_a_failed_commit_fail_too(bed, db):
    async def refuse_first(_write, send):
        if not refused:
            refused.append(await asyncio.sleep(0.01))
            raise keys.Unexpected("refused")
        await send()

    def write(sql, wait_s):
        sql.executescript("BEGIN IMMEDIATE; INSERT INTO t SELECT count(*) FROM t")
        time.sleep(wait_s)
        with pytest.raises(quorate.sql.SerializationFailure, match="did not commit"):
            sql.commit()

    refused = []
    await asyncio.sleep(1)
    around_writes(db, refuse_first)
    await asyncio.gather(*(bed.in_thread(db, functools.partial(write, wait_s=wait_s)) for wait_s in (0.002, 0.002)))
    refused.clear()
    first = asyncio.ensure_future(bed.in_thread(db, functools.partial(write, wait_s=0.002)))
    await asyncio.sleep(0.001)
    await asyncio.gather(first, bed.in_thread(db, functools.partial(write, wait_s=0.1)))
    assert await bed.query(db, "SELECT n FROM t") == [(0,)]


@simulated
async def test_a_writer_that_dies_while_it_stages_blocks_others_briefly_and_leaves_nothing(bed, db):
    async def die(write, send):
        if LAYOUT.head in write.puts:
            bed.world.at(bed.world.now + 1, host.crash)
            await asyncio.sleep(9)
        await send()

    async def write(env):
        around_writes(own := bed.client(env), die)
        await bed.query(own, LARGE)

    (host := bed.world.host("client")).start(write)
    while host.is_running:
        await asyncio.sleep(0.1)
    await bed.query(db, "UPDATE t SET n = 1")
    assert len([_ async for _ in db.scan(LAYOUT.pages)]) > 250
    await asyncio.sleep(70)
    assert len([_ async for _ in db.scan(LAYOUT.prefix)]) == 3
    assert not store_of(db, "", "app").collector.is_running


@simulated
async def test_a_writer_that_was_paused_does_not_overwrite_a_later_commit(bed, db):
    def write(sql):
        sql.executescript("BEGIN; UPDATE t SET n = n + 1")
        time.sleep(1)
        with pytest.raises(quorate.sql.SerializationFailure, match="did not commit"):
            sql.commit()

    (host := bed.world.host("client")).start(lambda env: bed.in_thread(bed.client(env), write))
    await asyncio.sleep(0.5)
    host.pause()
    await bed.query(db, "UPDATE t SET n = n + 10")
    host.resume()
    await asyncio.sleep(2)
    assert host.task.done()
    assert await bed.query(db, "SELECT n FROM t") == [(10,)]


@simulated
async def test_threads_of_one_client_share_commits(bed, db):
    with marks.expect("sql: transactions shared a commit"):
        await asyncio.gather(*(bed.query(db, "UPDATE t SET n = n + 1") for _ in range(16)))
    assert await bed.query(db, "SELECT n FROM t") == [(16,)]
    assert (await store_of(db, "", "app").pages.read_head()).sequence < 8


@simulated
async def test_many_busy_clients_get_fair_shares_without_an_error(bed, db):
    def write(sql):
        end, count = time.monotonic() + 2, 0
        while time.monotonic() < end:
            count += sql.execute("UPDATE t SET n = n + 1").rowcount
            time.sleep(0.002)
        return count

    clients = [bed.client() for _ in range(4)]
    counts = await asyncio.gather(*(bed.in_thread(one, write) for one in clients))
    await asyncio.gather(*(one.close() for one in clients))
    assert await bed.query(db, "SELECT n FROM t") == [(sum(counts),)]
    assert max(counts) < 2 * min(counts)


@simulated
async def test_a_writer_whose_staged_pages_were_removed_does_not_commit(bed, db):
    async def stall(write, send):
        if LAYOUT.head in write.puts:
            store_of(db, "", "app").writers._drop_turn()
            await asyncio.sleep(0.1)
            with marks.expect("sql: staged pages were removed"):
                await store_of(other, "", "app").collector.collect(0)
        await send()

    around_writes(db, stall)
    async with bed.client() as other:
        with pytest.raises(sqlite3.OperationalError, match="did not commit"):
            await bed.in_thread(db, lambda sql: sql.executescript(f"BEGIN; {LARGE}; SELECT 1; COMMIT"))
    await bed.assert_sound()


@simulated
async def test_a_collector_removes_nothing_after_a_restore_to_an_earlier_time(bed, db):
    async def restore(_write, send):
        await db.execute("DEL", *[item[0] async for item in db.scan(LAYOUT.prefix)])
        await db.execute("MSET", *saved)
        await send()

    saved = [word async for item in db.scan(LAYOUT.prefix) for word in item[:2]]
    await bed.query(db, "UPDATE t SET n = 1")
    async with bed.client() as other:
        around_writes(other, restore)
        with marks.expect("sql: a removal was refused"):
            await store_of(other, "", "app").collector.collect(0)
    await bed.assert_sound()


@simulated
async def test_a_slow_reader_keeps_its_pages_until_it_ends(bed, db):
    def read(sql):
        sql.executescript("BEGIN; SELECT * FROM sqlite_master; PRAGMA shrink_memory")
        time.sleep(150)
        cache_of(other).__init__()
        return sql.execute("SELECT n FROM t").fetchall()

    async with bed.client() as other:
        reading = asyncio.ensure_future(bed.in_thread(other, read))
        await asyncio.sleep(1)
        await bed.query(db, "UPDATE t SET n = 1")
        with marks.expect("sql: a slow reader left a note"):
            assert await reading == [(0,)]
        with marks.expect("sql: replaced pages were removed"):
            await asyncio.sleep(15)
    assert len([_ async for _ in db.scan(LAYOUT.prefix)]) == 3


@simulated
async def test_eviction_and_flushdb_of_a_redis_client_leave_databases_alone(bed, db):
    redis = await Connection.open(db.executor.env.streams, bed.cluster.address_of(0))
    await redis.request([b"AUTH", b"admin", ADMIN_PASSWORD.encode()])
    await redis.request(b"CONFIG SET maxmemory 2000 maxmemory-policy allkeys-lru".split())
    await bed.query(db, "INSERT INTO t VALUES (printf('%.*c', 50000, 'x'))")
    for number in range(9):
        await db.put(f"cached:{number}", "x" * 900)
    assert await db.get("cached:0") is None
    await redis.request([b"FLUSHDB"])
    redis.close()
    await bed.assert_sound()


def add_one(tx, seen):
    """Read, do something slow, and write."""
    sql = quorate.sql.open(tx, "app")
    [(count,)] = sql.execute("SELECT count(*) FROM t")
    time.sleep(0.05)
    sql.execute("INSERT INTO t VALUES (?)", [count])
    seen.append(count)
    if len(seen) == 1:
        raise KeyError("the first call fails while it has the turn")


_seen = []


@step(attempts=2)
def add_in_step() -> None:
    add_one(quorate.sync.current_step().tx, _seen)


@workflow
async def adding() -> None:
    await add_in_step()


@pytest.mark.parametrize("service", ["queue", "stream", "workflow", "once"])
@simulated
async def test_rows_commit_once_with_a_handler_and_conflicts_use_no_attempt(bed, db, service):
    blocking = BorrowedDatabase(db, asyncio.get_running_loop())

    def once(number):
        call = blocking.once("{key}", resolve="repeat")(lambda key: add_one(blocking.once_transaction(), _seen))
        try:
            call(number)
        except KeyError:
            call(number)

    def start():
        if service == "queue":
            queue = blocking.queue("mail", attempts=2, backoff=(0.1, 0.1))
            queue.put_many(range(5))
            queue.worker()(lambda job: add_one(job.tx, _seen))
        elif service == "stream":
            blocking.stream("s").append_many(range(5))
            blocking.stream("s").consumer("g")(lambda event: add_one(event.tx, _seen))
        elif service == "workflow":
            blocking.workflow_worker(adding)
            for _ in range(5):
                blocking.start(adding)

    _seen.clear()
    marks.reset()
    await asyncio.to_thread(start)
    await asyncio.gather(*(asyncio.to_thread(once, number) for number in range(5 * (service == "once"))))
    await asyncio.sleep(4)
    assert await bed.query(db, "SELECT n FROM t") == [(number,) for number in range(6)]
    assert marks.counts["sql: a handler had a conflict"] or service == "stream"


@simulated
async def test_a_handler_is_not_repeated_because_other_rows_have_changed(bed, db):
    def send(job):
        sql = quorate.sql.open(job.tx, "app")
        sent.append(sql.execute("SELECT n FROM t WHERE rowid = ?", [job.payload]).fetchall())
        time.sleep(1)
        sql.execute("UPDATE t SET n = 1 WHERE rowid = ?", [job.payload])
        later.put_in(sql, job.payload)

    sent, (queue, later) = [], map(BorrowedDatabase(db, asyncio.get_running_loop()).queue, ("mail", "later"))
    await bed.query(db, "INSERT INTO t VALUES (0), (0), (0)")
    await asyncio.to_thread(lambda: (queue.put_many([1, 2, 3, 4]), queue.worker()(send)))
    with marks.expect("sql: a transaction moved to a newer version"):
        await asyncio.sleep(1.5)
    assert (await bed.query(db, "SELECT sum(n) FROM t"), len(sent)) == ([(4,)], 4)
    assert (await db.queue("later").counts()).ready == 4


@simulated
async def test_a_repetition_that_only_reads_sees_no_commit_in_progress(bed, db):
    async def lose(_write, _send):
        await asyncio.sleep(1)
        raise DiskFull("no space")

    def repeat(sql):
        sql.execute("BEGIN")
        sql.execute("SELECT n FROM t").fetchall()
        time.sleep(0.5)
        with pytest.raises(quorate.sql.SerializationFailure):
            sql.execute("UPDATE t SET n = 9")
        sql.rollback()
        time.sleep(1.005 - (time.monotonic() - began))
        sql.execute("BEGIN")
        seen = sql.execute("SELECT n FROM t").fetchall()
        sql.commit()
        return seen

    def write(sql):
        time.sleep(0.2)
        sql.execute("UPDATE t SET n = 1")
        around_writes(db, lose)
        time.sleep(0.99 - (time.monotonic() - began))
        sql.executescript("BEGIN; UPDATE t SET n = 2")
        time.sleep(0.02)
        with pytest.raises(sqlite3.OperationalError):
            sql.commit()

    began = time.monotonic()
    assert await asyncio.gather(bed.in_thread(db, repeat), bed.in_thread(db, write)) == [[(1,)], None]
