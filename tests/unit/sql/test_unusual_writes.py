"""Locks, foreign keys and scripts hold beside SQLite's optimizations and its own features."""

import contextlib
import sqlite3

import pytest

import quorate.sql
import quorate.sync

pytestmark = [pytest.mark.real, pytest.mark.slow]

TYPED = {"dialect": "postgresql"}
UNTYPED = {"isolation": "read committed"}
ORPHANED = """CREATE TABLE parents (id int PRIMARY KEY); INSERT INTO parents VALUES (1), (2);
    CREATE TABLE children (id int PRIMARY KEY, up int); INSERT INTO children VALUES (1, 1), (2, 404);
    ALTER TABLE children ADD FOREIGN KEY (up) REFERENCES parents DEFERRABLE INITIALLY DEFERRED NOT VALID"""
SWAP = "UPDATE children SET up = CASE id WHEN 1 THEN 405 ELSE 1 END"
LOCKED = "(SELECT id FROM parents WHERE id = 1 FOR UPDATE)"


@pytest.fixture
def connect():
    with quorate.sync.open(":memory:") as db, contextlib.ExitStack() as stack:

        def opened(**options):
            return stack.enter_context(contextlib.closing(quorate.sql.open(db, "app", autocommit=True, **options)))

        opened(**TYPED).execute(ORPHANED)
        yield opened


@pytest.mark.parametrize("options", [TYPED, UNTYPED])
def test_distinct_keeps_the_locks_of_an_unused_left_join(connect, options):
    sql = connect(**options)
    other = connect(**options)
    join = "SELECT DISTINCT c.id FROM children c LEFT JOIN {} p ON p.id = c.up"
    for query in [
        join.format(LOCKED),
        join.format(LOCKED) + " WHERE c.id = 1 OR c.id = 2 ORDER BY 1",
        join.format(f"(SELECT * FROM {LOCKED} inside)"),
        f"WITH w AS {LOCKED} {join.format('w')}",
        f"WITH v AS {LOCKED}, w (id) AS (SELECT * FROM v) {join.format('w')} UNION SELECT 1",
        f"SELECT id FROM children WHERE id IN ({join.format(LOCKED)})",
        f"SELECT DISTINCT c.id FROM {LOCKED} p RIGHT JOIN children c ON p.id = c.up",
        f"SELECT DISTINCT c.id FROM children c NATURAL LEFT JOIN {LOCKED} p",
    ]:
        sql.execute("BEGIN")
        assert sorted(sql.execute(query)) == [(1,), (2,)], query
        assert other.execute("SELECT id FROM parents FOR UPDATE SKIP LOCKED").fetchall() == [(2,)], query
        sql.execute("ROLLBACK")


@pytest.mark.parametrize(
    "script",
    [
        SWAP,
        "BEGIN; INSERT INTO children VALUES (3, 404); DELETE FROM children WHERE id = 2; COMMIT",
        "BEGIN; DELETE FROM parents WHERE id = 1; INSERT INTO parents VALUES (404); COMMIT",
        f"BEGIN; {SWAP}; ALTER TABLE children ADD extra; COMMIT",
    ],
)
def test_a_connection_without_a_level_commits_no_new_orphan(connect, script):
    sql = connect()
    sql.execute("PRAGMA foreign_keys = ON")
    with pytest.raises(sqlite3.IntegrityError, match="FOREIGN KEY"):
        sql.executescript(script)
    assert sql.execute("SELECT * FROM children").fetchall() == [(1, 1), (2, 404)]
    sql.executescript("""BEGIN; SAVEPOINT s; INSERT INTO children VALUES (3, 404); ROLLBACK TO s;
        INSERT INTO children VALUES (3, 2); COMMIT""")
    sql.execute("PRAGMA foreign_keys = OFF")
    sql.executescript("INSERT INTO children VALUES (4, 406)")
    assert connect().execute("SELECT count(*) FROM children").fetchone() == (4,)


def test_executemany_beside_a_temporary_table_commits_no_new_orphan(connect):
    sql = connect(**TYPED)
    sql.execute("CREATE TEMP TABLE scratch (id int)")
    with pytest.raises(sqlite3.IntegrityError):
        sql.executemany(f"{SWAP} WHERE id > ?", [(9,), (0,)])


@pytest.mark.parametrize("suffix", ["", "WITHOUT ROWID"])
def test_one_row_with_a_virtual_column_cannot_cancel_its_own_violation(connect, suffix):
    connect().executescript(f"""PRAGMA foreign_keys = OFF;
        CREATE TABLE tree (id int PRIMARY KEY, twice AS (id * 2), up int REFERENCES tree) {suffix};
        INSERT INTO tree VALUES (1, 404), (2, NULL)""")
    sql = connect(**TYPED)
    for text in ["INSERT INTO tree (id, up) VALUES (404, 405)", "UPDATE tree SET id = 404, up = 405 WHERE id = 2"]:
        with pytest.raises(sqlite3.IntegrityError):
            sql.execute(text)
    sql.execute("UPDATE tree SET up = 404 WHERE id = 1; DELETE FROM tree WHERE id = 2")
    assert sql.execute("SELECT * FROM tree").fetchall() == [(1, 2, 404)]


def test_vacuum_divides_a_script_into_transactions(connect):
    sql = connect(**TYPED)
    script = "INSERT INTO parents VALUES ({}); VACUUM; INSERT INTO parents VALUES ({}); INSERT INTO parents VALUES (9)"
    sql.executescript(script.format(3, 4))
    with pytest.raises(sqlite3.IntegrityError):
        sql.execute(script.format(5, 6))
    assert [one for (one,) in sql.execute("SELECT id FROM parents ORDER BY id")] == [1, 2, 3, 4, 5, 9]


@pytest.mark.parametrize(
    "script",
    [
        "{}; ALTER TABLE children RENAME TO kids",
        "ALTER TABLE parents RENAME TO folks; {}",
        "{}; ALTER TABLE children RENAME up TO parent",
        "{}; ALTER TABLE parents RENAME id TO number",
        "{}; ALTER TABLE children RENAME TO kids; CREATE TABLE children (x)",
        "{}; ALTER TABLE children RENAME TO x; ALTER TABLE parents RENAME TO children; ALTER TABLE x RENAME TO parents",
    ],
)
def test_without_a_level_a_rename_neither_hides_a_new_orphan_nor_fails_for_an_old_one(connect, script):
    sql = connect()
    sql.execute("PRAGMA foreign_keys = ON")
    with pytest.raises(sqlite3.IntegrityError):
        sql.executescript(f"BEGIN; {script.format(SWAP)}; COMMIT")
    assert sql.execute("SELECT up FROM children ORDER BY id").fetchall() == [(1,), (404,)]
    sql.executescript(f"BEGIN; {script.format('INSERT INTO children VALUES (3, 2)')}; COMMIT")
