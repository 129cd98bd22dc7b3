"""Large and long transactions beside other writers of their tables."""

import contextlib
import random
import tracemalloc

import pytest

import quorate.sql
from quorate.kernel import marks
from quorate.node.server.sql import recent_commits
from quorate.sql import IntegrityError, LockTimeout, SerializationFailure, _undo
from quorate.sql.concurrent import large_runs, spooled, transaction
from quorate.sql.concurrent.long_inserts import without_middle_rows
from quorate.sql.csv_import import import_csv
from quorate.sqlbase.core import RowChange
from tests.unit.sql.test_branches import assert_no_page_is_missing_or_left
from tests.unit.sql.test_row_locks import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811
NUMBERS = "WITH RECURSIVE s (i) AS (SELECT {} UNION ALL SELECT i + 1 FROM s LIMIT {})".format
FILL = f"{NUMBERS(4, 600)} INSERT INTO t SELECT i, 0, 'old' || i FROM s"


@pytest.fixture(autouse=True)
def _smaller_limits(monkeypatch):
    monkeypatch.setattr(large_runs, "ROW_COUNT_MIN", 200)
    monkeypatch.setattr(large_runs, "PART_ROW_COUNT", 100)
    monkeypatch.setattr(transaction, "PACK_KEY_COUNT", 100)
    monkeypatch.setattr(spooled, "MEMORY_BYTES_MAX", 50_000)
    monkeypatch.setattr("quorate.sql.concurrent.commits.BRANCH_ROW_COUNT", 500)


@pytest.mark.parametrize("level", ["read committed", "repeatable read"])
@pytest.mark.parametrize(
    ("large", "blocked"),
    [
        ("UPDATE t SET n = 1 WHERE id % 2 = 0", "DELETE FROM t WHERE id = 500"),
        ("UPDATE t SET name = 'new' || id WHERE id % 2 = 0", "INSERT INTO t (name) VALUES ('NEW500')"),
        ("DELETE FROM t WHERE id % 2 = 0", "INSERT INTO child (t) VALUES (500)"),
        ("INSERT INTO t (name) SELECT 'new' || id FROM t", "INSERT INTO t (name) VALUES ('new500')"),
        ("INSERT INTO t (id) SELECT id + 603 FROM t", "INSERT INTO t (id) VALUES (900)"),
        ("INSERT INTO child (t) SELECT id FROM t WHERE id % 2 = 0", "DELETE FROM t WHERE id = 500"),
        ("SELECT 1 FROM t WHERE id % 2 = 0 FOR UPDATE", "UPDATE t SET n = 2 WHERE id = 500"),
        ("INSERT INTO t SELECT * FROM t WHERE id % 2 = 0 ON CONFLICT DO UPDATE SET n = 1 WHERE 0", "DELETE FROM t"),
    ],
)
def test_a_large_write_blocks_only_its_own_rows_and_values(site, level, large, blocked):
    site.plain.execute(FILL)
    (one := site.begin(level)).execute(large)
    other = site.open(timeout=0, isolation_level=None)
    other.execute("INSERT INTO t (n, name) VALUES (7, 'other')")
    other.execute("UPDATE t SET n = 7 WHERE id = 501")
    other.execute("INSERT INTO child (t) VALUES (501)")
    other.execute("DELETE FROM t WHERE id = 503")
    with pytest.raises(LockTimeout):
        other.execute(blocked)
    assert len(site.coordinator.locks.holders) < 40
    site.coordinator.check_invariants()
    one.commit()
    assert site.column("SELECT name FROM t WHERE n = 7 OR id = 503") == ["old501", "other"]
    assert site.column("PRAGMA integrity_check") == ["ok"]
    assert not site.coordinator.locks.packed
    assert_no_page_is_missing_or_left(site.plain)


@pytest.mark.parametrize("level", ["read committed", "repeatable read"])
def test_a_long_transaction_does_not_replay_its_rows_for_each_other_commit(site, monkeypatch, level):
    monkeypatch.setattr(recent_commits, "KEY_COUNT_MAX", 5)
    site.plain.execute(FILL)
    (one := site.begin(level)).execute("UPDATE t SET n = 1 WHERE id > 100")
    for number in range(4, 34):
        site.plain.execute("UPDATE t SET n = n + 1 WHERE id = 1")
        one.execute("SAVEPOINT s")
        one.execute("UPDATE t SET n = 1 WHERE id IN (?, 0)", [number])
        one.execute("INSERT INTO child (t) VALUES (2)")
        one.execute("RELEASE s")
    assert one.execute("SELECT n FROM t WHERE id = 1").fetchone() == (40 if level == "read committed" else 10,)
    assert one._driver.space.replayed_count < 5 * 600
    one.commit()
    assert site.column("SELECT sum(n) FROM t") == [90 + 533]


def test_a_conflict_between_two_visits_fails_the_commit(site):
    site.plain.execute(FILL)
    (one := site.begin("repeatable read")).execute("UPDATE t SET n = 1 WHERE id > 100")
    site.plain.executescript("UPDATE t SET n = 5 WHERE id = 1; CREATE TABLE forgets (x)")
    one.execute("UPDATE t SET n = n + 1 WHERE id = 2")
    one.execute("UPDATE t SET n = n + 1 WHERE id = 1")
    with pytest.raises(SerializationFailure):
        one.commit()


def during_runs(site, write):
    """Return a connection whose `during(id)` calls a function once in each run, and the list of these runs."""
    runs = []

    def during(number):
        if number == 300:
            runs.append(number)
            assert len(runs) < 8, "the statement does not end"
            write(len(runs))
        return 1

    (one := site.begin()).create_function("during", 1, during)
    return one, runs


def try_write(sql, text):
    try:
        return sql.execute(text).rowcount
    except LockTimeout:
        return 0


def test_a_large_update_ends_although_each_new_row_changes_again(site):
    site.plain.execute(FILL)
    other = site.open(timeout=0, isolation_level=None)
    counts = []

    def write(_):
        counts.append(try_write(other, "UPDATE t SET n = n + 1000 WHERE id = (SELECT max(id) FROM t)"))
        other.execute("INSERT INTO t (n) VALUES (0)")

    one, runs = during_runs(site, write)
    with marks.expect("sql: a large statement locked new rows in advance"):
        changed_count = one.execute("UPDATE t SET n = n + during(id)").rowcount
    one.commit()
    assert len(runs) <= 4
    assert site.column("SELECT sum(n) FROM t") == [60 + changed_count + 1000 * sum(counts)]


@pytest.mark.parametrize("conflict", ["", "UPDATE t SET n = 1000 WHERE id = 500"])
def test_a_statement_may_take_longer_than_the_coordinator_remembers(site, monkeypatch, conflict):
    monkeypatch.setattr(recent_commits, "KEY_COUNT_MAX", 1)
    site.plain.execute(FILL)

    def write(run_count):
        if run_count == 2:
            site.plain.execute(conflict)
        site.plain.executescript("INSERT INTO child (t) VALUES (1);" * 4)

    one, _ = during_runs(site, write)
    with marks.expect("sql: a large statement was validated by its rows"):
        one.execute("UPDATE t SET n = n + during(id)")
    one.commit()
    assert site.column("SELECT sum(n) FROM t") == [1663 if conflict else 663]


def test_a_large_import_checks_its_deferred_keys_and_a_failed_one_keeps_no_lock(site):
    site.plain.execute(FILL)
    (one := site.begin()).execute("INSERT INTO late (t) SELECT id FROM t")
    with pytest.raises(IntegrityError):
        one.execute("UPDATE t SET name = min(id, 550)")
    site.open(timeout=0, isolation_level=None).execute("DELETE FROM t WHERE id = 500")
    with pytest.raises(IntegrityError):
        one.commit()


def test_small_statements_in_savepoints_pack_their_locks(site):
    site.plain.execute(FILL)
    one = site.begin()
    for start in range(0, 600, 20):
        one.execute("SAVEPOINT s")
        one.execute("UPDATE t SET n = 1 WHERE id >= ?1 AND id < ?1 + 20", [start])
        if start % 100 == 0:
            one.execute("ROLLBACK TO s")
        one.execute("RELEASE s")
    assert len(site.coordinator.locks.holders) < 150
    free = site.column("SELECT id FROM t ORDER BY id FOR UPDATE SKIP LOCKED")
    assert free == [number for number in range(1, 604) if number % 100 < 20]


def test_skip_locked_passes_packed_rows_in_few_runs(site):
    site.plain.execute(FILL)
    site.begin().execute("UPDATE t SET n = 1 WHERE id < 600")
    one, runs = during_runs(site, bool)
    query = "SELECT id FROM t WHERE during(id) ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED"
    assert one.execute(query).fetchall() == [(600,)]
    assert len(runs) <= 2


def test_a_row_takes_little_memory_in_the_client_and_the_node(site):
    site.plain.execute(f"{NUMBERS(4, 10_000)} INSERT INTO t (id) SELECT i FROM s")
    one = site.begin()
    tracemalloc.start()
    try:
        one.execute("UPDATE t SET n = 1")
        assert tracemalloc.get_traced_memory()[1] < 300 * 10_000
    finally:
        tracemalloc.stop()


def test_a_spooled_log_is_a_list():
    rng = random.Random(1)
    log = spooled.RowLog()
    model = []
    for _ in range(60):
        more = [
            RowChange(rng.choice("ab"), 0, None, n, (rng.random(), b"", "", None)) for n in range(rng.randrange(200))
        ]
        log.extend(spooled.RowLog(more))
        model += more
        start, end = sorted(rng.randint(0, len(model)) for _ in range(2))
        assert list(log.between(start, end)) == model[start:end]
        log.cut(end)
        del model[end:]
        assert (len(log), list(log), set(log.tables)) == (len(model), model, {one.table for one in model})


def test_an_undo_waits_only_for_the_writers_of_its_rows(db):
    with contextlib.ExitStack() as stack:

        def opened(name, **options):
            sql = quorate.sql.open(db, name, isolation_level=None, timeout=1, **options)
            return stack.enter_context(contextlib.closing(sql))

        for name in ("past", "present"):
            (sql := opened(name, dialect="postgresql")).execute(
                """CREATE TABLE a (id serial PRIMARY KEY, n int UNIQUE); CREATE TABLE b (a int REFERENCES a ON DELETE CASCADE);
                INSERT INTO a (n) SELECT generate_series(1, 600); INSERT INTO b VALUES (1)"""
            )
        sql.execute("UPDATE a SET n = -n; DELETE FROM a WHERE id > 300")
        sql.execute("BEGIN; INSERT INTO a (n) VALUES (1000)")
        with _undo.planned(opened("past"), present := opened("present"), {"a": ""}, _undo.UndoOptions()) as plans:
            _undo.apply_plans(present, plans)
        sql.commit()
        assert sql.execute("SELECT count(*), min(n), (SELECT count(*) FROM b) FROM a").fetchone() == (601, 1, 1)


@pytest.mark.parametrize("odd", ["(1, '), (')", "((SELECT count(*) + 1 FROM child), 'z')", "(1 /* ), ( */, 'z')"])
def test_a_long_insert_is_planned_without_its_plain_rows(site, odd):
    rows = [f"(abs(?), 'name {number}')" for number in range(150)]
    text = f"INSERT INTO t (n, name) VALUES {', '.join([*rows[:100], odd, *rows[100:]])}, (1, ?) ON CONFLICT DO NOTHING"
    short, _ = without_middle_rows(text)
    assert len(short) < len(text) / 2
    assert ("child" in short) == ("child" in odd)
    assert site.plain.execute(f"{text} RETURNING n", [*[-1] * 150, "a"]).fetchall() == [(1,)] * 151


def test_a_csv_file_is_added_to_a_typed_table_beside_an_open_writer(db, tmp_path):
    (path := tmp_path / "rows.csv").write_text("\n".join(["n", *map(str, range(600))]))
    one, other = (quorate.sql.open(db, "csv", dialect="postgresql", isolation_level=None, timeout=1) for _ in range(2))
    with contextlib.closing(one), contextlib.closing(other):
        one.execute("CREATE TABLE a (id serial PRIMARY KEY, n int UNIQUE)")
        one.execute("BEGIN; INSERT INTO a (n) VALUES (-1)")
        assert import_csv(other, path, "a") == 600
        assert one.execute("SELECT count(*) FROM a").fetchone() == (601,)
