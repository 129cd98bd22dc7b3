"""Plans follow the content of the tables without ANALYZE, and nothing else shows that statistics were gathered."""

import contextlib

import apsw
import pytest

import quorate.sql
import quorate.sync
from quorate.kernel.errors import QuorateError
from quorate.sql.concurrent import estimates
from quorate.sql.concurrent.tree_samples import sample_trees
from quorate.sqlbase.core import BLOCK_BYTES

TABLE = """CREATE TABLE t (id serial PRIMARY KEY, status int NOT NULL, placed int NOT NULL, note text);
    CREATE INDEX by_status ON t (status); CREATE INDEX by_placed ON t (placed)"""
ROWS = """INSERT INTO t (status, placed, note)
    SELECT CASE WHEN n % 1000 = 0 THEN 2 ELSE 1 END, n, repeat('x', 100) FROM generate_series(1, 4000) AS s(n)"""
NEWEST = "SELECT placed, note FROM t WHERE status = ? ORDER BY placed DESC LIMIT 5"


@pytest.fixture
def connect():
    with quorate.sync.open(":memory:") as db, contextlib.ExitStack() as stack:
        yield lambda: stack.enter_context(
            contextlib.closing(quorate.sql.open(db, "app", dialect="postgresql", autocommit=True))
        )


@pytest.fixture
def sql(connect):
    sql = connect()
    sql.execute(TABLE)
    sql.execute(ROWS)
    return sql


@pytest.fixture
def samplings(monkeypatch):
    calls = []
    monkeypatch.setattr(estimates, "sample_trees", lambda *given: calls.append(1) or sample_trees(*given))
    return calls


def is_cheap(sql, status=1):
    """Return whether the query takes far fewer steps than the table has rows."""
    sql.execute(NEWEST, [status]).fetchall()
    steps = []
    sql.engine.set_progress_handler(lambda: steps.append(1) or False, 100, id="test")
    sql.execute(NEWEST, [status]).fetchall()
    sql.engine.set_progress_handler(None, id="test")
    return len(steps) < 10


def test_all_connections_plan_common_and_rare_values_from_one_sample(sql, connect, samplings):
    reader = connect()
    reader.execute("PRAGMA query_only = 1")
    for one in (reader, sql):
        assert "by_placed" in str(one.execute(f"EXPLAIN {NEWEST}", [1]).fetchall())
        assert [is_cheap(one, status) for status in (1, 2, 3)] == [True] * 3
    assert len(samplings) == 1
    assert reader.execute("PRAGMA query_only").fetchall() == [(1,)]


def test_nothing_is_stored_and_no_lock_is_needed(sql, connect):
    before = sql.serialize()[100:], sql.total_changes
    other = connect()
    other.execute("BEGIN IMMEDIATE")
    assert is_cheap(sql)
    other.execute("ROLLBACK")
    assert (sql.serialize()[100:], sql.total_changes) == before


@pytest.mark.parametrize("first", ["SELECT 1", "ANALYZE"])
def test_growth_renews_them(sql, connect, first):
    sql.execute(first)
    assert is_cheap(sql, 7)
    connect().execute(ROWS.replace("ELSE 1", "ELSE 7").replace("4000", "12000"))
    assert is_cheap(sql, 7)


def test_age_renews_them(sql, monkeypatch):
    assert is_cheap(sql)
    sql.execute("UPDATE t SET status = 3 - status")
    monkeypatch.setattr(estimates, "_AGE_MAX", 0)
    assert is_cheap(sql, 1)
    assert is_cheap(sql, 2)


def test_they_outlast_writes_and_definitions(sql, connect):
    for number, one in enumerate([sql, connect()]):
        for text in (
            "UPDATE t SET note = '' WHERE status = 2 AND placed > 5",
            f"CREATE INDEX again{number} ON t (status, id)",
            "BEGIN; ALTER TABLE t ADD more int; ROLLBACK",
            f"ALTER TABLE t ADD more{number} int",
        ):
            one.execute(text)
            assert is_cheap(sql), text
    assert sql.execute("SELECT count(more0), count(more1) FROM t").fetchall() == [(0, 0)]
    assert connect().execute("PRAGMA integrity_check").fetchall() == [("ok",)]


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_a_transaction_keeps_its_savepoints_and_rows(sql, level):
    sql.execute("CREATE TEMP TABLE own (n int); INSERT INTO own VALUES (1)")
    sql.execute(f"BEGIN ISOLATION LEVEL {level}; SAVEPOINT first")
    assert is_cheap(sql)
    sql.execute("DELETE FROM t WHERE id = 1; ROLLBACK TO first; DELETE FROM t WHERE id = 2; COMMIT")
    assert sql.execute("SELECT id FROM t, own WHERE id < 3").fetchall() == [(1,)]


def test_a_serializable_transaction_keeps_the_plans_that_it_has_used(sql, samplings):
    sql.execute("BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT * FROM t WHERE id = 1")
    assert not is_cheap(sql)
    assert not samplings
    sql.execute("COMMIT; BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT * FROM t WHERE id = 1")
    assert is_cheap(sql)


@pytest.mark.parametrize("value", ["NULL", "1"])
def test_an_index_with_a_single_value_still_serves_lookups(sql, value):
    sql.execute(f"ALTER TABLE t ADD parent int DEFAULT {value}; CREATE INDEX by_parent ON t (parent)")
    plan = sql.execute("EXPLAIN SELECT (SELECT sum(placed) FROM t AS child WHERE parent = t.id) FROM t").fetchall()
    assert "by_parent (parent=?)" in str(plan)


def test_an_open_cursor_keeps_its_rows(sql):
    cursor = sql.execute("SELECT id FROM t")
    assert sql.execute(NEWEST, [1]).fetchall()[0][0] == 3999
    assert len(cursor.fetchall()) == 4000


def test_a_view_gets_those_of_its_tables(sql):
    sql.execute("CREATE VIEW v AS SELECT * FROM t WHERE status = 1")
    assert "by_placed" in str(sql.execute("EXPLAIN SELECT * FROM v ORDER BY placed LIMIT 5").fetchall())


def test_small_databases_and_simple_statements_need_none(connect, samplings):
    sql = connect()
    sql.execute(TABLE)
    sql.execute(NEWEST, [1])
    sql.execute(ROWS)
    sql.execute("SELECT * FROM t WHERE id = 1; UPDATE t SET placed = 0 WHERE id = 1")
    assert not samplings


def test_a_statement_runs_if_they_cannot_be_fetched_or_loaded(sql, monkeypatch):
    def fail(*_):
        raise QuorateError("no pages")

    with monkeypatch.context() as patch:
        patch.setattr(estimates, "sample_trees", fail)
        assert sql.execute(NEWEST, [1]).fetchall()[0][0] == 3999
    sql.execute("PRAGMA max_page_count = 1")
    sql.execute("BEGIN")
    assert sql.execute(NEWEST, [1]).fetchall()[0][0] == 3999
    sql.execute("COMMIT")


@pytest.mark.parametrize(
    "key", ["n", "n % 3", "n / 4", "n / 100", "n / 2000", "n % 5, n % 700", "printf('%20d', n % 50)"]
)
def test_few_pages_give_about_the_figures_of_analyze(key):
    with contextlib.closing(apsw.Connection(":memory:")) as engine:
        engine.execute(
            "CREATE TABLE t AS WITH s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s LIMIT 100000) SELECT n FROM s;"
            f"CREATE INDEX i ON t ({key}); ANALYZE"
        )
        [(root, exact)] = engine.execute("SELECT rootpage, stat FROM sqlite_schema JOIN sqlite_stat1 ON idx = name")
        data = engine.serialize("main")
    fetched = []

    def fetch(numbers):
        fetched.extend(numbers)
        return {number: data[number * BLOCK_BYTES : (number + 1) * BLOCK_BYTES] for number in numbers}

    found, _ = sample_trees([root], fetch)[root].estimates()
    assert len(fetched) <= 17
    for ours, theirs in zip(found.split()[:-1], exact.split(), strict=True):
        assert 0.5 <= int(ours) / int(theirs) <= 2


def test_sqlite_keeps_loaded_statistics_if_the_file_returns_to_its_number(tmp_path):
    """SQLite documents no other way to load them than its tables, and `Estimates._load` must not store those.

    It relies on this: after `PRAGMA schema_version = N + 1`, SQLite takes its schema for that of a file with N.
    """
    path = str(tmp_path / "file")
    with contextlib.closing(apsw.Connection(path)) as engine, contextlib.closing(apsw.Connection(path)) as other:

        def plan():
            engine.execute("SELECT * FROM t").fetchall()
            return str(engine.execute("EXPLAIN QUERY PLAN SELECT * FROM t WHERE a = 1 AND b = 1").fetchall())

        engine.execute("CREATE TABLE t (a, b); CREATE INDEX by_a ON t (a); CREATE INDEX by_b ON t (b)")
        version = engine.pragma("schema_version")
        assert "by_b" in plan()
        engine.execute(f"""ANALYZE sqlite_schema;
            INSERT INTO sqlite_stat1 VALUES ('t', 'by_a', '1000 1'), ('t', 'by_b', '1000 500');
            ANALYZE sqlite_schema; DROP TABLE sqlite_stat1; PRAGMA schema_version = {version + 1}""")
        other.pragma("schema_version", version)
        assert "by_a" in plan()
