"""Databases on an embedded store: they behave as SQLite's files do, and commit with services."""

import itertools
import lzma
import random
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
import pytest

import quorate.sql
import quorate.sync
from quorate.kernel.errors import Conflict, Denied, QueueFull, UsageError
from quorate.services import workflows
from quorate.services.workflows import workflow
from quorate.sql.databases.errors import to_sqlite
from quorate.sqlbase.core import changes, layout

pytestmark = pytest.mark.real
_numbers = itertools.count()


@pytest.fixture(scope="module")
def db():
    with quorate.sync.open(":memory:", keyspaces={"shop": {"placement": {"by": "range"}}}) as opened:
        yield opened


@pytest.fixture
def name():
    return f"app{next(_numbers)}"


@pytest.fixture
def two(db, name):
    """Two connections without implicit transactions, to a table with two rows in one page."""
    first, second = (quorate.sql.open(db, name, isolation_level=None) for _ in range(2))
    first.executescript("CREATE TABLE t (id INTEGER PRIMARY KEY, n); INSERT INTO t VALUES (1, 0), (2, 0)")
    yield first, second
    first.close()
    second.close()


def rows(sql, text="SELECT * FROM t"):
    return sql.execute(text).fetchall()


def collect(sql):
    session = sql._file.session
    assert not session.runner.run(session.store.collector.collect(0))


def page_count(source, name):
    return sum(1 for _ in source.scan(layout.Layout(name).pages))


@pytest.mark.parametrize(("seed", "is_in_ranges"), [(1, False), pytest.param(2, True, marks=pytest.mark.long)])
def test_random_statements_leave_the_same_rows_as_in_sqlite3_and_no_garbage(
    db, name, seed, is_in_ranges, monkeypatch, tmp_path, request
):
    monkeypatch.setattr(changes, "MEMORY_BLOCK_COUNT_MAX", 20)
    rng, source = random.Random(seed), db.ranges("shop") if is_in_ranges else db
    ours = quorate.sql.open(source, name, isolation_level=None)
    theirs = sqlite3.connect(tmp_path / "theirs.db", isolation_level=None)
    request.addfinalizer(theirs.close)
    script = [
        "PRAGMA synchronous = OFF",
        "PRAGMA cache_size = 5",
        "PRAGMA auto_vacuum = 1",
        "CREATE TABLE t (id INTEGER PRIMARY KEY, n)",
    ]
    for page_bytes in (512, 65536, 4096):
        for _ in range(6):
            script += ["BEGIN"]
            for _ in range(3):
                low = rng.randrange(30)
                write = rng.choice(
                    [
                        f"REPLACE INTO t VALUES ({low}, printf('%.*c', {rng.choice([9, 5000, 300_000])}, '{low % 10}'))",
                        f"REPLACE INTO t VALUES ({low}, zeroblob(20000))",
                        f"DELETE FROM t WHERE id BETWEEN {low} AND {low + 5}",
                    ]
                )
                script += ["SAVEPOINT s", write, *["ROLLBACK TO s"] * (rng.random() < 0.2)]
            script += [rng.choice(["COMMIT", "COMMIT", "ROLLBACK"])]
        script += [f"PRAGMA page_size = {page_bytes}", "VACUUM", "PRAGMA page_size", "SELECT * FROM t"]
    assert [text for text in script if rows(ours, text) != rows(theirs, text)] == []
    collect(ours)
    ours._file.session.store.pages.cache.shared.__init__()
    other = quorate.sql.open(source, name)
    assert rows(other) == rows(theirs)
    assert rows(other, "PRAGMA integrity_check") == [("ok",)]
    assert page_count(source, name) <= rows(other, "PRAGMA page_count")[0][0] + 5
    assert name in quorate.sql.names(source)
    quorate.sql.drop(source, name)
    assert name not in quorate.sql.names(source)
    assert len(list(source.scan(layout.Layout(name).prefix))) == 1
    with pytest.raises(sqlite3.OperationalError, match="no such table"):
        rows(other)


def test_a_reader_keeps_its_version_and_does_not_wait_for_a_writer(two):
    reader, writer = two
    writer.executescript("BEGIN IMMEDIATE; UPDATE t SET n = 1")
    reader.execute("BEGIN")
    assert rows(reader, "SELECT sum(n) FROM t") == [(0,)]
    writer.commit()
    assert rows(reader, "SELECT sum(n) FROM t") == [(0,)]
    reader.commit()
    assert rows(reader, "SELECT sum(n) FROM t") == [(2,)]


def test_a_writer_fails_after_its_busy_timeout_and_can_continue(two):
    first, second = two
    first.execute("BEGIN IMMEDIATE")
    second.execute("PRAGMA busy_timeout = 10")
    for text in ("UPDATE t SET n = 1", "CREATE TABLE u (a)", "BEGIN EXCLUSIVE"):
        with pytest.raises(
            sqlite3.OperationalError, match=r"^database is locked by transaction .* BEGIN IMMEDIATE$"
        ) as raised:
            second.execute(text)
        assert raised.value.sqlite_errorname == "SQLITE_BUSY"
    first.close()
    second.execute("PRAGMA busy_timeout = 60000")
    assert second.execute("UPDATE t SET n = 1").rowcount == 2


def test_a_transaction_writes_after_other_commits_if_what_it_read_is_unchanged(two):
    first, second = two
    key = [1]
    for text in ("BEGIN", "SAVEPOINT a", "SELECT count(*) FROM t WHERE id < 3"):
        first.execute(text).fetchall()
    assert first.execute("SELECT n FROM t WHERE id = ?", key).fetchall() == [(0,)]
    key[0] = 2
    second.executescript("UPDATE t SET n = 7 WHERE id = 2; INSERT INTO t VALUES (3, zeroblob(9000))")
    for text in ("UPDATE t SET n = 9", "ROLLBACK TO a", "UPDATE t SET n = 1 WHERE id = 1", "COMMIT"):
        first.execute(text)
    assert rows(second, "SELECT n FROM t WHERE id < 3") == [(1,), (7,)]


@pytest.mark.parametrize("how", ["query", "blob", "script"])
def test_no_update_is_lost_and_the_next_reader_blocks_no_writer(two, how):
    first, second = two
    second.execute("UPDATE t SET n = x'00'")
    first.executescript("BEGIN; SELECT n FROM t") if how == "script" else first.execute("BEGIN")
    if how == "blob":
        first.blobopen("t", "n", 1, readonly=True).close()
    elif how == "query":
        rows(first)
    second.execute("UPDATE t SET n = 5")
    with pytest.raises(quorate.sql.SerializationFailure, match="database is locked") as raised:
        first.execute("UPDATE t SET n = 1")
    assert isinstance(raised.value, sqlite3.OperationalError)
    assert rows(first) == [(1, b"\0"), (2, b"\0")]
    first.rollback()
    first.execute("BEGIN")
    assert rows(first) == [(1, 5), (2, 5)]
    second.execute("UPDATE t SET n = 6")
    assert rows(first) == [(1, 5), (2, 5)]


def test_a_loop_over_a_cursor_writes_while_others_do(two):
    first, second = two
    first.execute("INSERT INTO t VALUES (3, 0), (4, 0)")
    for (key,) in first.execute("SELECT id FROM t"):
        second.execute("UPDATE t SET n = n + 10")
        first.execute("UPDATE t SET n = n + 1 WHERE id = ?", [key])
    assert rows(second, "SELECT n FROM t") == [(41,)] * 4


def test_threads_take_turns_and_see_the_rows_that_were_in_their_way(db, name, two):
    def work(_number):
        sql = quorate.sql.open(db, name, timeout=60, isolation_level=None)
        for key in range(10, 30):
            sql.execute("BEGIN IMMEDIATE")
            sql.execute("UPDATE t SET n = ? WHERE id = 1", [rows(sql, "SELECT n FROM t WHERE id = 1")[0][0] + 1])
            sql.commit()
            try:
                sql.execute("INSERT INTO t VALUES (?, 0)", [key])
            except sqlite3.IntegrityError:
                assert rows(sql, f"SELECT n FROM t WHERE id = {key}") == [(0,)]

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(work, range(6)))
    assert rows(two[0], "SELECT sum(n), count(*) FROM t") == [(120, 22)]


def test_a_reader_whose_pages_are_gone_gets_an_error(two):
    reader, writer = two
    reader.execute("BEGIN")
    rows(reader, "SELECT * FROM sqlite_master")
    reader.execute("PRAGMA shrink_memory")
    writer.execute("UPDATE t SET n = 1")
    collect(writer)
    reader._file.session.store.pages.cache.shared.__init__()
    with pytest.raises(sqlite3.OperationalError, match="no longer exists"):
        rows(reader)
    reader.rollback()
    assert rows(reader) == [(1, 1), (2, 1)]


def test_a_restore_with_the_same_counters_does_not_leave_old_pages_or_an_old_schema(db, name, two):
    old, other = two
    saved = list(db.scan(layout.Layout(name).prefix))
    old.executescript("CREATE TABLE a (x); INSERT INTO a VALUES ('lost')")
    for item in list(db.scan(layout.Layout(name).prefix)):
        db.delete(item.key)
    for item in saved:
        db.put(item.key, item.value)
    rows(other)
    other._file.session.runner.call_soon(other._file.session.store.writers._drop_turn)
    other.executescript("CREATE TABLE b (y); INSERT INTO b VALUES ('new')")
    with pytest.raises(sqlite3.OperationalError, match="no such table: a"):
        rows(old, "SELECT * FROM a")
    old.execute("CREATE TABLE c (z)")
    assert rows(old, "SELECT * FROM b") == [("new",)]
    assert rows(other, "SELECT count(*) FROM c") == [(0,)]


def test_local_files_work_and_what_cannot_work_is_refused(two, tmp_path):
    sql, other = two
    sql.executescript(
        f"""CREATE TEMP TABLE copy AS SELECT * FROM t; ATTACH ':memory:' AS m; CREATE TABLE m.x (a);
        VACUUM INTO '{tmp_path}/a.db'; ATTACH '{tmp_path}/a.db' AS a;
        BEGIN; INSERT INTO t SELECT id + 2, 1 FROM a.t; INSERT INTO m.x VALUES (1); DELETE FROM copy; COMMIT;
        CREATE VIRTUAL TABLE words USING fts5 (body); INSERT INTO words VALUES ('green tea')"""
    )
    assert rows(other, "SELECT count(*) FROM t, words WHERE words MATCH 'tea'") == [(4,)]
    assert rows(sql, "PRAGMA main.journal_mode = WAL") == [("delete",)]
    for text, cause in [
        ("ATTACH 'other' AS o", "only local files"),
        ("PRAGMA locking_mode = EXCLUSIVE", "other clients"),
        ("BEGIN; DELETE FROM t; DELETE FROM a.t; COMMIT", "atomically"),
    ]:
        with pytest.raises(sqlite3.NotSupportedError, match=cause):
            sql.executescript(text)
    sql.rollback()
    assert len(rows(other)) == 4


def test_a_copy_of_a_file_in_wal_mode_opens(db, name, tmp_path):
    source = quorate.sql.dbapi.Connection(quorate.sql.dbapi.connection.apsw.Connection(str(tmp_path / "a.db")))
    source.executescript("PRAGMA journal_mode = WAL; CREATE TABLE t (a); INSERT INTO t VALUES (1)")
    source.backup(target := quorate.sql.open(db, name))
    assert rows(target) == rows(quorate.sql.open(db, name)) == [(1,)]


@workflow
async def ship(order: int) -> int:
    return order


def test_jobs_and_runs_follow_savepoints_and_rollbacks(db, name, two):
    sql, queue = two[0], db.queue(name, capacity=4)
    queue.put_in(sql, "at once")
    for step in ["BEGIN", "SAVEPOINT a", 1, "SAVEPOINT b", 2, "ROLLBACK TO a", 3, "SAVEPOINT c", 4, "ROLLBACK TO c"]:
        sql.execute(step) if isinstance(step, str) else queue.put_in(sql, step)
    for step in [5, "RELEASE a", "COMMIT", "BEGIN", 6, "ROLLBACK", "UPDATE t SET n = 1"]:
        sql.execute(step) if isinstance(step, str) else queue.put_in(sql, step)
    assert [job.payload for job in queue.jobs("ready").jobs] == ["at once", 3, 5]
    sql.executescript("BEGIN; DELETE FROM t")
    queue.put_in(sql, 7)
    queue.put_in(sql, 8)
    with pytest.raises(sqlite3.OperationalError, match="did not commit") as raised:
        sql.commit()
    assert isinstance(raised.value.__cause__, QueueFull)
    assert rows(sql) == [(1, 1), (2, 1)]
    sql.execute("BEGIN")
    run = db.start_in(sql, ship, 1, id=name)
    db.start(ship, 1, id=name)
    sql.execute("DELETE FROM t")
    sql.commit()
    assert (run.arguments(), rows(sql)) == (db.workflow_run(ship, name).arguments(), [])


def test_a_transaction_of_the_store_commits_rows_and_keys_together(db, name, two):
    with pytest.raises(KeyError), db.transaction() as tx:
        quorate.sql.open(tx, name).executescript("DELETE FROM t")
        raise KeyError
    with db.transaction() as tx:
        sql = quorate.sql.open(tx, name)
        assert rows(sql, "SELECT n FROM t WHERE id = 1") == [(0,)]
        two[0].execute("UPDATE t SET n = 7 WHERE id = 2")
        with sql:
            sql.execute("CREATE TABLE u AS SELECT randomblob(400000) AS a")
        quorate.sql.open(tx, name).execute("UPDATE t SET n = n + 1")
        db.queue(name).put_in(sql, 1)
        tx.put(name, "done")
        assert rows(two[0]) == [(1, 0), (2, 7)]
    assert (rows(two[0]), db.get(name), db.queue(name).counts().ready) == ([(1, 1), (2, 8)], b"done", 1)
    assert rows(two[0], "SELECT length(a) FROM u") == [(400000,)]
    with pytest.raises(sqlite3.ProgrammingError, match="has ended"):
        sql.execute("DELETE FROM t")


@pytest.mark.parametrize("does_write", [False, True])
def test_a_transaction_of_the_store_conflicts_if_a_row_that_it_read_has_changed(db, name, two, does_write):
    with pytest.raises(Conflict), db.transaction() as tx:
        sql = quorate.sql.open(tx, name)
        tx.put(name, rows(sql)[0][1])
        two[0].execute("UPDATE t SET n = 7")
        if does_write:
            sql.execute("UPDATE t SET n = n + 1")
            assert rows(sql) == [(1, 1), (2, 1)]
    two[0].execute("UPDATE t SET n = n + 1")
    assert (rows(two[0]), db.get(name)) == ([(1, 8), (2, 8)], None)


def test_bad_sources_names_and_urls_are_refused(db):
    for source, name, cause in [
        (db, "a}b", "name of a database"),
        (db, None, "name of a database"),
        (db.keyspace("shop"), "app", "got SyncKeyspace"),
        ("app.db", None, "must be like"),
        ("quorate:///app", None, "either addresses"),
        ("quorate:///app?directory=x&colour=1", None, "unknown option 'colour'"),
    ]:
        with pytest.raises(UsageError, match=cause):
            quorate.sql.open(source, name)
    db.put(layout.Layout("newer").head, b"\4")
    with pytest.raises(sqlite3.OperationalError, match="has format 4"):
        quorate.sql.open(db, "newer")
    db.delete(layout.Layout("newer").head)
    found = quorate.sql.parse_url("quorate://ann:p%40w@a:1,b:2/app?keyspace=shop&request_timeout=3")
    assert found == ("quorate://a:1,b:2", {"user": "ann", "password": "p@w", "timeout": 3}, "", "shop", "app")
    assert "p@w" not in repr(found)


def test_a_database_of_format_1_opens_and_its_replaced_pages_are_removed(db):
    """The fixture has all keys of a database with staged parts, an index, recent writes and records."""
    stored = msgspec.msgpack.decode(
        lzma.decompress((Path(__file__).parents[2] / "releases/sql-database-1.xz").read_bytes())
    )
    db.execute("MSET", *itertools.chain(*stored.items()))
    sql = quorate.sql.open(db, "app")
    collect(sql)
    assert page_count(db, "app") == rows(sql, "PRAGMA page_count")[0][0] + 3 < sum(b":page:" in key for key in stored)
    assert rows(sql) == [(1, "x" * 1_100_000), (2, "new")]
    quorate.sql.drop(db, "app")


def test_an_export_of_ranges_restores_a_database_as_of_an_earlier_time(db, name, tmp_path):
    shop = db.ranges("shop")
    sql = quorate.sql.open(shop, name)
    sql.executescript("CREATE TABLE t AS SELECT 1")
    earlier = shop.now()
    sql.executescript("DROP TABLE t")
    quorate.sync.save_backup(shop, tmp_path / "backup", as_of=earlier)
    with quorate.sync.open(":memory:", keyspaces={"shop": {"placement": {"by": "range"}}}) as other:
        quorate.sync.restore_backup(other.ranges("shop"), [tmp_path / "backup"])
        assert rows(quorate.sql.open(other.ranges("shop"), name)) == [(1,)]


def test_a_transaction_that_was_left_or_dropped_does_not_keep_the_turn(db, name, two):
    left, dropped = db.transaction(), db.transaction()
    left._inner.leave()
    with pytest.raises(UsageError, match="has ended"):
        quorate.sql.open(left, name)
    quorate.sql.open(dropped, name).execute("DELETE FROM t")
    del dropped
    assert two[0].execute("UPDATE t SET n = 1").rowcount == 2


@pytest.mark.parametrize("how", ["job times out", "job is cancelled", "step times out"])
def test_a_thread_that_can_no_longer_commit_does_not_keep_the_turn(db, name, two, how):
    has_written, may_end = threading.Event(), threading.Event()

    def write_and_hang(tx):
        sql = quorate.sql.open(tx, name)
        sql.execute("DELETE FROM t")
        has_written.set()
        may_end.wait()
        sql.commit()

    @workflows.step(attempts=1, timeout=0.5)
    def hang() -> None:
        try:
            write_and_hang(quorate.sync.current_step().tx)
        finally:
            has_written.set()  # on a stalled machine, the time limit comes first

    @workflow
    async def hanging() -> None:
        await hang()

    if how == "step times out":
        worker = db.workflow_worker(hanging)
        db.start(hanging)
    else:
        jobs = db.queue(name, attempts=1)
        worker = jobs.worker(timeout=0.1 if how == "job times out" else None)(lambda job: write_and_hang(job.tx))
        job_id = jobs.put(None)
    try:
        has_written.wait(10)
        if how == "job is cancelled":
            jobs.cancel(job_id, running=True)
        two[0].execute("PRAGMA busy_timeout = 20000")
        two[0].execute("UPDATE t SET n = 1")
    finally:
        may_end.set()
        worker.stop()
    assert rows(two[1]) == [(1, 1), (2, 1)]


@pytest.mark.parametrize(
    ("cause", "has_hint"),
    [
        ("run the 'quorate.exec' command", True),
        ("access the 'quorate:sql:{app}:head' key", True),
        ("access the 'quorate:queues:{mail}' key", False),
    ],
)
def test_a_refusal_names_the_rules_for_a_database(cause, has_hint):
    assert ("database=NAME" in str(to_sqlite(Denied(f"this user has no permissions to {cause}")))) == has_hint
