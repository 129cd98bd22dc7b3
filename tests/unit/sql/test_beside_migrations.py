"""Foreign keys, ids, defaults and open writers, while a transaction changes the schema."""

import contextlib
import time

import pytest

import quorate.sql
from quorate.sql import IntegrityError, SerializationFailure
from tests.sim.sql.narrow_locks import narrow_locks  # noqa: F401  (a fixture)
from tests.unit.sql.test_row_locks import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811
NEW_ID = "INSERT INTO notes DEFAULT VALUES RETURNING id"


def typed(site, *args):
    return site.open(*args, dialect="postgresql", isolation_level=None)


@pytest.fixture
def sql(site):
    sql = typed(site)
    sql.execute("ALTER DATABASE UPGRADE")
    sql.execute("CREATE TABLE notes (id serial PRIMARY KEY, n int DEFAULT 1)")
    return sql


@pytest.mark.parametrize(
    ("definition", "next_id"),
    [
        ("CREATE TABLE other (id serial PRIMARY KEY, note int REFERENCES notes)", 2),
        ("ALTER TABLE t ADD extra int", 2),
        ("TRUNCATE notes RESTART IDENTITY", 1),
        ("ALTER SEQUENCE notes_id_seq RESTART", 1),
        ("SELECT setval('notes_id_seq', 1, false)", 1),
        ("BEGIN; DROP TABLE notes; CREATE TABLE notes (id serial PRIMARY KEY); COMMIT", 1),
    ],
)
def test_an_id_that_was_rolled_back_returns_only_after_a_restart(sql, definition, next_id):
    sql.execute(f"BEGIN; {NEW_ID}; ROLLBACK")
    sql.execute(definition)
    assert sql.execute(NEW_ID).fetchall() == [(next_id,)]


@pytest.mark.parametrize(("n", "sqlstate"), [(1, "23505"), (2, None)])
def test_a_concurrent_unique_index_waits_for_an_open_writer_and_admits_others(site, sql, n, sqlstate):
    sql.execute(NEW_ID)
    sql.execute(f"BEGIN; INSERT INTO notes (n) VALUES ({n})")
    build = site.waiting(typed(site), "CREATE UNIQUE INDEX CONCURRENTLY one_n ON notes (n)")
    typed(site).execute("INSERT INTO notes (n) VALUES (3)")
    assert not build.done()
    sql.execute("COMMIT")
    assert getattr(build.exception(), "sqlstate", build.exception()) == sqlstate
    assert site.column("SELECT n FROM notes ORDER BY id") == [1, n, 3]


@pytest.mark.parametrize("write", [NEW_ID, "UPDATE notes SET n = DEFAULT"])
@pytest.mark.parametrize("change", ["SET DEFAULT 2", "DROP DEFAULT"])
def test_an_old_snapshot_does_not_store_a_default_that_was_replaced(site, sql, change, write):
    old = typed(site, "repeatable read")
    old.execute("BEGIN; SELECT * FROM t")
    sql.execute(f"ALTER TABLE notes ALTER n {change}")
    assert old.execute("INSERT INTO notes (n) VALUES (5)").rowcount == 1
    with pytest.raises(SerializationFailure, match=r"default of notes\.n"):
        old.execute(write)


@pytest.mark.parametrize("end", ["COMMIT", "SET CONSTRAINTS ALL IMMEDIATE; COMMIT"])
def test_a_migration_sees_a_parent_that_was_committed_after_its_last_statement(site, sql, end):
    sql.execute("BEGIN; CREATE TABLE other (n int); INSERT INTO late VALUES (1, 9)")
    site.plain.execute("INSERT INTO t (id) VALUES (9)")
    sql.execute(end)
    assert site.column("SELECT t FROM late") == [9]


@pytest.mark.parametrize(
    "disguise",
    [
        "ALTER TABLE late RENAME TO later",
        "ALTER TABLE late RENAME t TO u",
        "ALTER TABLE t RENAME TO u",
        "UPDATE late SET id = 2",
        "SAVEPOINT s; DELETE FROM late; SET CONSTRAINTS ALL IMMEDIATE; ROLLBACK TO s",
    ],
)
def test_a_migration_does_not_lose_track_of_an_orphan(sql, disguise):
    sql.execute(f"BEGIN; CREATE TABLE other (n int); INSERT INTO late VALUES (1, 9); {disguise}")
    with pytest.raises(IntegrityError):
        sql.execute("COMMIT")


@pytest.mark.parametrize("before", ["CREATE TEMP TABLE scratch (n int)", "BEGIN IMMEDIATE", "BEGIN"])
def test_one_statement_cannot_trade_an_old_orphan_for_a_new_one(sql, before):
    sql.execute("INSERT INTO notes (n) VALUES (1), (404); ALTER TABLE notes ADD FOREIGN KEY (n) REFERENCES t NOT VALID")
    sql.execute(before)
    with pytest.raises(IntegrityError):
        sql.execute("UPDATE notes SET n = 405 - n")
    assert sql.execute("DELETE FROM notes WHERE n = 404 RETURNING id").fetchall() == [(2,)]
    sql.commit()


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN IMMEDIATE"])
def test_a_repaired_row_is_not_confused_with_an_old_orphan_of_the_same_value(sql, begin):
    sql.execute("INSERT INTO notes (n) VALUES (404)")
    sql.execute("ALTER TABLE notes ADD FOREIGN KEY (n) REFERENCES t INITIALLY DEFERRED NOT VALID")
    sql.execute(f"{begin}; INSERT INTO notes (n) VALUES (404); UPDATE notes SET n = 1 WHERE id = 2; COMMIT")
    assert sql.execute("DELETE FROM notes RETURNING n").fetchall() == [(404,), (1,)]


def test_a_cascade_within_one_table_repairs_an_orphan(sql):
    sql.execute("INSERT INTO notes (n) VALUES (404), (405)")
    sql.execute("ALTER TABLE notes ADD FOREIGN KEY (n) REFERENCES notes ON DELETE CASCADE INITIALLY DEFERRED NOT VALID")
    sql.execute("BEGIN; ALTER TABLE t ADD x int; UPDATE notes SET n = 0 WHERE id = 1; DELETE FROM notes WHERE id = 1")
    sql.execute("COMMIT")
    assert sql.execute("DELETE FROM notes RETURNING n").fetchall() == [(405,)]


@pytest.mark.parametrize("before", ["BEGIN", "BEGIN; CREATE TABLE other (n int)"])
def test_an_upgrade_keeps_out_a_writer_that_locks_the_database(site, before):
    sql = typed(site)
    sql.execute(f"{before}; ALTER DATABASE UPGRADE")
    options = {"isolation_level": None, "check_same_thread": False}
    with contextlib.closing(quorate.sql.open(site.db, site.name, **options)) as old:
        write = site.pool.submit(old.execute, "UPDATE t SET n = 0")
        time.sleep(0.6)  # the coordinator looks for waiting clients every 200 ms
        assert not write.done()
        sql.execute("COMMIT")
        assert write.result().rowcount == 3
