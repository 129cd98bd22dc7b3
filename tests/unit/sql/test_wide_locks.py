"""On a connection that is not a strict session, a migration ends beside other writers, and loses none of their rows."""

import sqlite3

import pytest

from quorate.sql import LockTimeout, SerializationFailure
from tests.unit.sql.test_bystanders import ADD, typed  # noqa: F401  (a fixture)
from tests.unit.sql.test_row_locks import db, site  # noqa: F401  (fixtures)
from tests.unit.sql.test_temporary_tables import COPY, MAKE, NOTE, begin, pair, run  # noqa: F401  (a fixture)

# ruff: noqa: F811
pytestmark = pytest.mark.slow

NEW_SHOP = "INSERT INTO shops VALUES (3, 3)"
KEPT = "CREATE TEMP TABLE copied (id INT, n INT)"
LEVELS = ["READ COMMITTED", "REPEATABLE READ"]


@pytest.mark.parametrize("fill", ["UPDATE shops SET n = 0", "SELECT * FROM shops FOR UPDATE"])
def test_a_migration_that_defines_fills_and_alters_ends_beside_a_request(site, typed, fill):
    """With row locks the request would insert and then wait for the row, and the ALTER would wait for the request."""
    migration, request, _ = typed
    run(migration, "BEGIN", MAKE, fill)
    waiting = site.waiting(request, f"BEGIN; {NEW_SHOP}; UPDATE shops SET n = 7 WHERE id = 1; COMMIT")
    run(migration, "ALTER TABLE shops ALTER n SET NOT NULL", "COMMIT")
    waiting.result()
    assert run(request, "SELECT n FROM shops WHERE id <> 2 ORDER BY id") == [(7,), (3,)]


def test_after_a_definition_only_the_written_tables_are_locked(pair):
    one, other = pair
    run(one, "BEGIN", MAKE, ADD)
    other.execute(NOTE)
    with pytest.raises(LockTimeout):
        other.execute(NEW_SHOP)


def test_skip_locked_does_not_wait_after_a_definition(pair):
    one, other = pair
    run(one, "BEGIN", ADD)
    assert run(other, "BEGIN", MAKE, "SELECT id FROM shops FOR UPDATE SKIP LOCKED") == [(2,)]


def test_above_read_committed_a_definition_locks_the_database(pair):
    one, other = pair
    run(one, "BEGIN ISOLATION LEVEL REPEATABLE READ", MAKE)
    with pytest.raises(LockTimeout):
        other.execute(NOTE)


def test_a_copy_in_a_transaction_locks_the_source_that_it_may_replace(typed):
    one, _, impatient = typed
    one.execute("BEGIN; CREATE TABLE copied AS SELECT * FROM notes")
    with pytest.raises(LockTimeout):
        impatient.execute("INSERT INTO notes VALUES (1)")


@pytest.mark.parametrize("level", LEVELS)
@pytest.mark.parametrize("first", ["SELECT * FROM notes", NOTE, MAKE])
@pytest.mark.parametrize("copy", [[COPY], [KEPT, "WITH s AS (SELECT * FROM shops) INSERT INTO copied SELECT * FROM s"]])
def test_a_rebuild_through_a_temporary_copy_ends_beside_a_writer(site, pair, level, first, copy):
    one, _ = pair
    writer = site.open(isolation_level=None)
    run(one, f"BEGIN ISOLATION LEVEL {level}", first, *copy)
    waiting = site.waiting(writer, NEW_SHOP)
    run(one, "DROP TABLE shops", "CREATE TABLE shops AS SELECT * FROM copied", "COMMIT")
    waiting.result()
    assert run(one, "SELECT id FROM shops ORDER BY id") == [(1,), (2,), (3,)]


@pytest.mark.parametrize(
    "copy",
    [
        "CREATE TEMP TABLE own AS SELECT * FROM texts",
        "CREATE TEMP TABLE own AS SELECT * FROM shown",
        "UPDATE copied SET n = (SELECT max(n) FROM t)",
        "INSERT INTO copied SELECT id, n FROM (SELECT * FROM t FOR UPDATE)",
        "DELETE FROM copied",
    ],
)
def test_indirect_copies_count(site, copy):
    script = f"""CREATE VIRTUAL TABLE texts USING fts5(body); CREATE VIEW shown AS SELECT * FROM t; {KEPT};
        CREATE TEMP TRIGGER filling AFTER DELETE ON copied BEGIN INSERT INTO copied SELECT id, n FROM t; END"""
    run(begin(site, script), copy)
    with pytest.raises(LockTimeout):
        site.open(timeout=0).execute("INSERT INTO late VALUES (1, NULL)")


def test_a_copy_of_a_table_that_is_newer_than_the_transaction_counts(pair):
    one, other = pair
    run(one, KEPT, "BEGIN", "SELECT * FROM notes")
    other.execute(MAKE)
    one.execute("INSERT INTO copied SELECT n, n FROM made")
    with pytest.raises(LockTimeout):
        other.execute("INSERT INTO made VALUES (1)")


def test_a_copy_waits_for_the_open_writers_and_has_their_rows(site, pair):
    one, other = pair
    run(other, "BEGIN", NEW_SHOP)
    one.execute("BEGIN")
    waiting = site.waiting(one, COPY)
    other.execute("COMMIT")
    waiting.result()
    assert run(one, "SELECT count(*) FROM copied") == [(3,)]


@pytest.mark.parametrize("first", ["SELECT 1", MAKE])
def test_a_rollback_removes_the_copy_and_its_lock(pair, first):
    one, other = pair
    run(one, "BEGIN", first, COPY, "ROLLBACK")
    other.execute(ADD)
    with pytest.raises(sqlite3.Error, match="copied"):
        one.execute("SELECT * FROM copied")


def test_what_cannot_begin_a_rebuild_waits_for_no_writer(pair):
    one, other = pair
    run(one, "BEGIN", ADD)
    run(other, COPY, "INSERT INTO copied SELECT id + 2, n FROM shops")
    run(other, "BEGIN", "CREATE TEMP TABLE own (n INT)", "INSERT INTO own SELECT n FROM copied", NOTE, "COMMIT")
    assert run(other, "SELECT sum(n) FROM own") == [(6,)]


def test_a_report_on_an_outdated_snapshot_gets_its_copy_but_cannot_remove_the_source(pair):
    one, other = pair
    run(one, "BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT * FROM notes")
    other.execute(NOTE)
    one.execute(COPY)
    other.execute(NEW_SHOP)
    assert run(one, "SELECT count(*) FROM copied") == [(2,)]
    with pytest.raises(SerializationFailure):
        one.execute("DROP TABLE shops")


def test_a_strict_session_keeps_the_locks_of_postgresql(typed):
    one, _, impatient = typed
    one._become_strict()
    run(one, "BEGIN", MAKE, ADD, COPY)
    assert run(impatient, f"{NEW_SHOP} RETURNING id") == [(3,)]
