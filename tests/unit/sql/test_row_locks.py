"""Connections with an isolation level, on an embedded store. tests/contract compares them with PostgreSQL."""

import contextlib
import gc
import itertools
import sqlite3
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor

import pytest

import quorate.sql
import quorate.sync
from quorate.client import add_command
from quorate.sql import Deadlock, LockTimeout, SerializationFailure, StatementTimeout
from quorate.sql.concurrent import commits, lines, presence, spooled
from quorate.sqlbase.core import messages

SCHEMA = """
CREATE TABLE t (id INTEGER PRIMARY KEY, n INT, name TEXT UNIQUE COLLATE NOCASE);
CREATE TABLE child (id INTEGER PRIMARY KEY, t INT REFERENCES t);
CREATE TABLE late (id INTEGER PRIMARY KEY, t INT REFERENCES t (id) DEFERRABLE INITIALLY DEFERRED);
INSERT INTO t VALUES (1, 10, 'a'), (2, 20, 'b'), (3, 30, 'c')
"""
NAMES = (f"app{number}" for number in itertools.count())


@pytest.fixture(scope="module")
def db():
    with quorate.sync.open(":memory:") as opened:
        yield opened


class Site:
    def __init__(self, db, pool):
        self.db, self.pool, self.name, self.opened = db, pool, next(NAMES), []
        self.plain = self.open(isolation_level=None)
        self.plain.executescript(SCHEMA)

    def open(self, isolation="read committed", **options):
        options = {"timeout": 20, "check_same_thread": False} | options
        self.opened.append(quorate.sql.open(self.db, self.name, isolation=isolation, **options))
        return self.opened[-1]

    def begin(self, *args, **options):
        (sql := self.open(*args, **options)).execute("BEGIN")
        return sql

    def column(self, query):
        return [row[0] for row in self.plain.execute(query)]

    @property
    def coordinator(self):
        return self.db._inner.executor.node.sql.coordinators[b"quorate:sql:{%b}:turn:" % self.name.encode()]

    def waiting(self, sql, text):
        """Start a statement, and return its future once it waits."""
        future = self.pool.submit(sql.execute, text)
        while not (self.coordinator.locks.queues or self.coordinator.turn.is_wanted):
            assert not future.done(), f"it has not waited: {future.exception()}"
            time.sleep(0.002)
        return future


@pytest.fixture
def site(db):
    with ThreadPoolExecutor(2) as pool:
        yield (own := Site(db, pool))
        for sql in own.opened:
            sql.rollback()
        assert own.column("PRAGMA integrity_check") == ["ok"]
        assert not own.column("PRAGMA foreign_key_check")
        for sql in own.opened:
            sql.close()


@pytest.fixture
def requests(monkeypatch):
    made, call = [], lines.Line.call
    monkeypatch.setattr(lines.Line, "call", lambda *args: made.append(1) or call(*args))
    return made


def test_writers_of_different_rows_see_only_what_is_committed(site):
    one, two = site.begin(), site.begin()
    one.execute("UPDATE t SET n = n + 1 WHERE id = 1")
    two.execute("UPDATE t SET n = n + 2 WHERE n = 20")
    assert one.execute("SELECT sum(n) FROM t").fetchone() == (61,)
    two.commit()
    assert one.execute("SELECT sum(n) FROM t").fetchone() == (63,)
    one.commit()
    assert (site.column("SELECT n FROM t"), one.total_changes) == ([11, 22, 30], 1)


@pytest.mark.parametrize("level", ["read committed", "repeatable read", "serializable"])
def test_a_writer_of_the_same_row_waits(site, level):
    one, two = site.begin(), site.begin(level)
    one.execute("UPDATE t SET n = n + 1 WHERE id = 1")
    second = site.waiting(two, "UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n")
    one.commit()
    if level == "read committed":
        assert second.result().fetchall() == [(12,)]
    else:
        assert isinstance(second.exception(), SerializationFailure)
        with pytest.raises(SerializationFailure, match="failed earlier"):
            two.commit()


def test_a_deadlock_fails_one_side_and_frees_the_other(site):
    one, two = site.begin(), site.begin()
    one.execute("UPDATE t SET n = 1 WHERE id = 1")
    two.execute("UPDATE t SET n = 2 WHERE id = 2")
    first = site.waiting(one, "UPDATE t SET n = 1 WHERE id = 2")
    with pytest.raises(Deadlock):
        two.execute("UPDATE t SET n = 2 WHERE id = 1")
    assert first.result().rowcount == 1
    one.commit()
    assert site.column("SELECT n FROM t") == [1, 1, 30]


@pytest.mark.parametrize("level", ["read committed", "repeatable read"])
@pytest.mark.parametrize("key", ["id INTEGER PRIMARY KEY AUTOINCREMENT", "id INTEGER PRIMARY KEY", "id"])
@pytest.mark.parametrize(
    "rows", ["(x) VALUES (1)", "VALUES (NULL, 1)", "DEFAULT VALUES", "(x) SELECT n FROM t LIMIT 1"]
)
def test_open_inserts_get_different_ids(site, level, key, rows):
    site.plain.executescript(f"""CREATE TABLE u ({key}, x); CREATE TABLE audit ({key}, u);
        CREATE TRIGGER noted AFTER INSERT ON u BEGIN INSERT INTO audit (u) VALUES (new.rowid); END""")
    writers = [site.begin(level, timeout=0) for _ in range(3)]
    cursors = [sql.execute(f"INSERT INTO u {rows} RETURNING rowid") for sql in writers]
    assert [(one.fetchone()[0], one.lastrowid) for one in cursors] == [(1, 1), (2, 2), (3, 3)]
    for sql in reversed(writers):
        sql.commit()
    assert site.column("SELECT u FROM audit") == site.column("SELECT rowid FROM u") == [1, 2, 3]


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("INSERT INTO t (name) VALUES ('x')", "INSERT INTO t (name) VALUES ('X')"),
        ("DELETE FROM t WHERE id = 1", "INSERT INTO child (t) VALUES ('1')"),
        ("INSERT INTO child (t) VALUES (1)", "DELETE FROM t WHERE id = 1"),
        ("UPDATE t SET n = 5 WHERE id = 1", "INSERT INTO t (name) VALUES ('a')"),
    ],
)
def test_a_constraint_waits_for_the_open_transaction(site, first, second):
    one, two = site.begin(), site.begin()
    one.execute(first)
    later = site.waiting(two, second)
    one.commit()
    assert isinstance(later.exception(), sqlite3.IntegrityError)


def test_a_deferred_foreign_key_is_locked_and_checked_at_the_commit(site):
    one = site.begin()
    one.execute("INSERT INTO late (t) VALUES (1)")
    site.plain.execute("DELETE FROM t WHERE id = 1")
    with pytest.raises(sqlite3.IntegrityError):
        one.commit()
    assert not one.in_transaction


@pytest.mark.parametrize(
    "query",
    [
        "SELECT id FROM t ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED",
        'SELECT "a".id FROM t AS "a" JOIN t b ON b.id = 3 WHERE a.n < 0 OR 1 ORDER BY 1 LIMIT 1 FOR UPDATE OF a SKIP LOCKED;',
        "SELECT x.id FROM (SELECT * FROM t LIMIT 1 FOR NO KEY UPDATE SKIP LOCKED) x",
        "UPDATE t SET n = 0 WHERE id = (SELECT id FROM t ORDER BY id FOR UPDATE SKIP LOCKED LIMIT 1) RETURNING id",
        "WITH x AS (SELECT id FROM t ORDER BY n LIMIT 1 FOR UPDATE SKIP LOCKED) DELETE FROM t WHERE id IN x RETURNING id",
    ],
)
def test_skip_locked_gives_each_transaction_another_row(site, query):
    assert [site.begin(timeout=0).execute(query).fetchall() for _ in range(4)] == [[(1,)], [(2,)], [(3,)], []]


def test_a_timeout_names_the_holder_without_its_values(site):
    site.begin().execute("UPDATE t SET name = 'secret' WHERE id = 1")
    for text in ("SELECT * FROM t FOR SHARE NOWAIT", "DELETE FROM t"):
        with pytest.raises(LockTimeout, match=r"a row of t, .* process \d+ .*UPDATE t SET name = \? WHERE id = \?"):
            site.begin(timeout=0.02).execute(text)
    assert site.plain.execute("DELETE FROM t WHERE id = 2").rowcount == 1


def test_a_rollback_to_a_savepoint_frees_its_rows(site):
    one = site.begin()
    for text in ("UPDATE t SET n = 1 WHERE id = 1", "SAVEPOINT s", "UPDATE t SET n = 2 WHERE id = 2"):
        one.execute(text)
    site.plain.execute("UPDATE t SET n = 3 WHERE id = 3")
    assert one.execute("SELECT sum(n) FROM t").fetchone() == (6,)
    one.execute("ROLLBACK TO s")
    site.plain.execute("UPDATE t SET n = n + 1 WHERE id = 2")
    one.commit()
    assert site.column("SELECT n FROM t") == [1, 21, 3]


@pytest.mark.parametrize(("other", "commits"), [(2, False), (3, True)])
def test_a_serializable_transaction_fails_only_if_a_result_has_changed(site, other, commits):
    one = site.begin("serializable")
    one.execute("UPDATE t SET n = 0 WHERE n = 10")
    assert one.execute("SELECT sum(n) FROM t WHERE id < 3").fetchone() == (20,)
    site.plain.execute("UPDATE t SET n = 0 WHERE id = ?", [other])
    with contextlib.nullcontext() if commits else pytest.raises(SerializationFailure):
        one.commit()
    assert site.column("SELECT n FROM t WHERE id = 1") == [0 if commits else 10]


def test_a_change_of_the_schema_waits_for_writers_and_keeps_its_own_rows(site):
    one, two = site.begin(), site.begin()
    one.execute("UPDATE t SET n = 1 WHERE id = 1")
    two.execute("UPDATE t SET n = 2 WHERE id = 2")
    change = site.waiting(two, "ALTER TABLE t ADD extra DEFAULT 7")
    one.commit()
    change.result()
    later = site.waiting(one, "UPDATE t SET n = 3 WHERE id = 3")
    assert site.column("SELECT n FROM t") == [1, 20, 30]
    two.commit()
    later.result()
    one.commit()
    assert site.column("SELECT n + extra FROM t") == [8, 9, 10]


def test_a_connection_without_a_level_waits_for_row_locks_but_does_not_stop_others(site):
    one, old = site.begin(), site.open(None)
    one.execute("UPDATE t SET n = n + 1 WHERE id = 1")
    turn = site.waiting(old, "UPDATE t SET n = n * 2")
    site.plain.execute("UPDATE t SET n = n + 1 WHERE id = 2")
    one.commit()
    turn.result()
    old.commit()
    assert site.column("SELECT n FROM t") == [22, 42, 60]


def test_an_open_cursor_keeps_its_rows_and_makes_no_query_stale(site):
    site.plain.executemany("INSERT INTO t (n) VALUES (?)", [(1,)] * 500)
    rows = (sql := site.open()).execute("SELECT n FROM t")
    site.plain.execute("DELETE FROM t")
    assert (sql.execute("SELECT count(*) FROM t").fetchone(), len(rows.fetchall())) == ((0,), 503)


def test_the_usual_transaction_needs_three_requests(site, requests):
    sql = site.open()
    sql.execute("SELECT * FROM t").fetchall()
    site.plain.execute("UPDATE t SET n = 0 WHERE id = 3")
    requests.clear()
    with sql:
        sql.execute("SELECT n FROM t WHERE id = ? FOR UPDATE", [1])
        sql.execute("UPDATE t SET n = ? WHERE id = ?", [5, 1])
        sql.execute("INSERT INTO child (t) VALUES (?)", [1])
    assert len(requests) == 3


@pytest.mark.parametrize("level", ["read committed", "serializable"])
def test_a_large_transaction_needs_few_requests_and_commits_beside_others(site, requests, level):
    one = site.begin(level)
    requests.clear()
    one.executemany("INSERT INTO child (t) VALUES (?)", [(1,)] * 12_000)
    one.execute("UPDATE child SET t = 2")
    assert len(requests) < 20
    site.plain.execute("INSERT INTO late (t) VALUES (3)")
    one.commit()
    assert site.plain.execute("INSERT INTO child (t) VALUES (2)").lastrowid == 12_001
    assert site.column("SELECT sum(t) FROM child") == [24_002]


@pytest.mark.parametrize(
    ("schema", "write"),
    [
        ("CREATE TABLE u (x, y AS (x))", "INSERT INTO u VALUES ('word')"),
        ("CREATE TABLE u (x, y)", "INSERT INTO u VALUES ('word', CAST(x'ff' AS TEXT))"),
        ("CREATE TABLE u (x, y)", "INSERT INTO u VALUES ('word', zeroblob(200000))"),
        ("CREATE TABLE u (x); CREATE INDEX i ON u (own(x))", "INSERT INTO u VALUES ('word')"),
        ("CREATE VIRTUAL TABLE u USING fts5 (x)", "INSERT INTO u VALUES ('word')"),
        ("CREATE TABLE u (x PRIMARY KEY, y) WITHOUT ROWID", "INSERT INTO u VALUES ('word', 1)"),
    ],
)
def test_unusual_tables_and_values_commit(site, monkeypatch, schema, write):
    monkeypatch.setattr(spooled, "MEMORY_BYTES_MAX", 100_000)
    one = site.open()
    for sql in (one, site.plain):
        sql.create_function("own", 1, len, deterministic=True)
    one.executescript(schema)
    one.execute("UPDATE t SET n = 1 WHERE id = 1")
    site.plain.execute("UPDATE t SET n = 2 WHERE id = 2")
    one.execute(write)
    one.commit()
    assert (site.column("SELECT x FROM u"), site.column("SELECT n FROM t")) == (["word"], [1, 2, 30])


def test_rows_and_jobs_commit_together_beside_other_writers(site):
    queue, one = site.db.queue(site.name), site.begin()
    one.execute("UPDATE t SET n = 1 WHERE id = 1")
    queue.put_in(one, "kept")
    one.execute("SAVEPOINT s")
    queue.put_in(one, "undone")
    one.execute("ROLLBACK TO s")
    with site.db.transaction() as tx:
        quorate.sql.open(tx, site.name, isolation="read committed").execute("UPDATE t SET n = 2 WHERE id = 2")
        queue.put_in(tx, "joined")
        one.commit()
    assert site.column("SELECT n FROM t") == [1, 2, 30]
    assert [job.payload for job in queue.jobs("ready").jobs] == ["kept", "joined"]


def test_a_statement_that_times_out_leaves_its_transaction_usable(site):
    one = site.begin()
    one.execute("UPDATE t SET n = 1 WHERE id = 1")
    one._driver.clock.timeout_s = 0.05
    endless = "WITH RECURSIVE r(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM r)"
    for text in ("SELECT max(i) FROM r", "SELECT i FROM r", "UPDATE t SET n = (SELECT max(i) FROM r)"):
        with pytest.raises(StatementTimeout):
            one.execute(f"{endless} {text}").fetchall()
    one.commit()
    assert site.column("SELECT n FROM t") == [1, 20, 30]


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN IMMEDIATE"])
@pytest.mark.parametrize("idle_timeout", [None, 0.3])
def test_an_idle_transaction_loses_its_locks(site, monkeypatch, begin, idle_timeout):
    monkeypatch.setattr(presence, "BLOCKING_IDLE_S", 0.3)
    (one := site.open(idle_timeout=idle_timeout)).execute(begin)
    one.execute("UPDATE t SET n = 1")
    site.plain.execute("UPDATE t SET n = 2 WHERE id = 2")
    with pytest.raises(sqlite3.OperationalError, match="idle_timeout"):
        one.commit()
    assert site.column("SELECT n FROM t") == [10, 2, 30]


def test_a_dropped_connection_frees_its_rows_without_a_garbage_collection(site):
    gc.disable()
    try:
        site.begin().execute("DELETE FROM t")
        site.opened.pop()
        assert site.open(timeout=2).execute("DELETE FROM t").rowcount == 3
    finally:
        gc.enable()


def test_the_node_commits_rows_with_jobs_and_acknowledgements(site, monkeypatch):
    monkeypatch.setattr(commits, "_move_to_current", lambda *_: pytest.fail("a client has made other commits wait"))
    queue, together = site.db.queue(site.name, attempts=1), threading.Barrier(6, timeout=20)
    for number in range(6):
        with site.open() as sql:
            queue.put_in(sql, sql.execute("INSERT INTO child (t) VALUES (1)").lastrowid if number else 0)

    def handle(job):
        quorate.sql.open(job.tx, site.name, isolation="read committed").execute("INSERT INTO late (t) VALUES (2)")
        job.tx.execute("INCRBY", site.name, job.payload)
        together.wait()

    worker = queue.worker(concurrency=6)(handle)
    while (counts := queue.counts()).done + counts.failed < 6:
        time.sleep(0.01)
    worker.stop()
    assert (site.column("SELECT count(*) FROM late"), site.db.get(site.name)) == ([6], b"15")


def test_a_refused_job_fails_only_its_own_transaction_of_a_batch(site):
    site.db.put(site.name, "not a number")
    writers = [site.begin() for _ in range(2)]
    for number, (sql, key) in enumerate(zip(writers, [site.name, site.name + "!"], strict=True), 1):
        sql.execute("UPDATE t SET n = 0 WHERE id = ?", [number])
        add_command(sql, "INCR", key)
    (gate := site.begin())._driver.tx.locks.ask(messages.LockRequest(keys={messages.COMMIT: messages.WRITE}))
    futures = [site.pool.submit(sql.commit) for sql in writers]
    while len(site.coordinator.locks.queues.get(messages.COMMIT, ())) < 2:
        time.sleep(0.002)
    gate.rollback()
    assert ("not an integer" in str(futures[0].exception()), futures[1].exception()) == (True, None)
    assert (site.column("SELECT n FROM t"), site.db.get(site.name + "!")) == ([10, 0, 30], b"1")


def test_a_migration_that_has_lost_a_deadlock_succeeds_when_it_is_repeated(site):
    migration, writer = site.begin(), site.begin()
    migration.execute("ALTER TABLE child ADD x")
    writer.execute("INSERT INTO late (t) VALUES (NULL)")
    second = site.waiting(writer, "INSERT INTO child (t) VALUES (NULL)")
    with pytest.raises(Deadlock):
        migration.execute("ALTER TABLE late ADD x")
    migration.rollback()
    second.result().connection.commit()
    migration.executescript("BEGIN; ALTER TABLE child ADD x")
    first = site.waiting(writer, "INSERT INTO late (t) VALUES (NULL)")
    migration.execute("ALTER TABLE late ADD x").connection.commit()
    assert first.result().rowcount == 1


@pytest.mark.parametrize("step", [1, -1])
def test_a_request_never_gets_the_answer_to_a_heartbeat_that_takes_locks_again(site, step):
    own = messages.LockRequest(b"12345678", 2, registration=1, keys={"t": messages.SHARE})
    other = messages.LockRequest(b"12345678", 2, patience=messages.Patience.NOWAIT, held_at=0)
    answer = Future()

    def send():
        for request, reply in [(own, answer.set_result), (other, bool)][::step]:
            site.coordinator.handle(messages.encode(request), "default", b"write", reply)

    site.db._loop.call_soon(send)
    assert messages.LOCK_ANSWERS.decode(answer.result(20)).verdict is messages.Verdict.LOST


def counted_rows(sql):
    buffer = bytearray()
    for _ in range(3):
        buffer += b"x"
        yield sql.execute("SELECT count(*) FROM t").fetchone()[0], buffer


USES = {
    "duplicate": lambda sql: sql.executemany("INSERT INTO t (id) VALUES (?)", [[4], [5], [6], [1], [7]]),
    "too few": lambda sql: sql.executemany("INSERT INTO t (id) VALUES (?)", [[4], [], [7]]),
    "generator fails": lambda sql: sql.executemany("INSERT INTO t (n) VALUES (?)", ([1 / n] for n in (2, 1, 0))),
    "generator reads": lambda sql: sql.executemany("INSERT INTO t (n, name) VALUES (?, ?)", counted_rows(sql)),
    "or fail": lambda sql: sql.execute("INSERT OR FAIL INTO t (id) VALUES (4), (1), (5)"),
    "or rollback": lambda sql: (
        sql.execute("DELETE FROM t WHERE id = 3"),
        sql.execute("UPDATE OR ROLLBACK t SET id = 1"),
    ),
    "query only": lambda sql: (sql.execute("DELETE FROM t WHERE id = 3"), sql.execute("PRAGMA query_only = 1")),
    "byte-order mark": lambda sql: sql.executescript(
        "\ufeffBEGIN; UPDATE t SET n = 0;\ufeffDELETE FROM t WHERE id = 1; \vDELETE FROM t WHERE id = 2;"
        "WITH x AS (SELECT 1) \ufeffUPDATE t SET n = 1; COMMIT;"
        "\ufeffCREATE TRIGGER g DELETE ON t BEGIN SELECT 1; END;"
    ),
    "ids as text": lambda sql: sql.execute("INSERT OR IGNORE INTO t (id) VALUES (NULL), ('5'), (NULL), (7.0), (NULL)"),
    "some ids beside a trigger": lambda sql: (
        sql.execute("CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO child (t) VALUES (new.id); END"),
        sql.execute("INSERT OR IGNORE INTO t (id) VALUES (NULL), (5), (6), (NULL)"),
    ),
    "trigger inserts too": lambda sql: (
        sql.execute("CREATE TRIGGER g AFTER INSERT ON t WHEN new.n > 0 BEGIN INSERT INTO t (n) VALUES (-new.n); END"),
        sql.execute("REPLACE INTO t (n) VALUES (1), (2), (3)"),
    ),
    "trigger moves rows": lambda sql: (
        sql.execute("CREATE TRIGGER g AFTER INSERT ON t BEGIN UPDATE t SET id = id + 1 WHERE id = new.id; END"),
        sql.execute("REPLACE INTO t (n) VALUES (1), (2), (3)"),
    ),
    "fts4": lambda sql: (
        sql.execute("CREATE VIRTUAL TABLE f USING fts4"),
        sql.execute("UPDATE t SET n = ?", [sql.execute("INSERT INTO f VALUES ('x')").lastrowid]),
    ),
}


@pytest.mark.parametrize("begins", ["", None])
@pytest.mark.parametrize("use", USES)
def test_one_connection_gets_the_rows_and_errors_of_sqlite3(site, use, begins):
    def outcome(sql):
        error = site.pool.submit(USES[use], sql).exception()
        return type(error).__name__, sql.in_transaction, sql.execute("SELECT * FROM t").fetchall()

    with contextlib.closing(sqlite3.connect(":memory:", isolation_level=begins, check_same_thread=False)) as real:
        real.executescript(SCHEMA)
        assert outcome(site.open(isolation_level=begins)) == outcome(real)


def test_inserts_through_a_view_do_not_wait_for_each_other(site):
    site.plain.executescript("""CREATE VIEW v AS SELECT n FROM t;
        CREATE TRIGGER added INSTEAD OF INSERT ON v BEGIN INSERT INTO t (n) VALUES (new.n); END""")
    for cursor in [site.begin(timeout=0).execute("INSERT INTO v VALUES (?)", [n]) for n in (4, 5)]:
        cursor.connection.commit()
    assert site.column("SELECT n FROM v") == [10, 20, 30, 4, 5]


def test_a_new_foreign_key_waits_for_transactions_that_remove_parents(site):
    (one := site.begin()).execute("UPDATE t SET name = 'x' WHERE id = 1")
    created = site.waiting(site.open(), "CREATE TABLE u (name REFERENCES t (name))")
    one.commit()
    assert created.exception() is None
