"""With the locks of a strict session, a temporary copy stops no writer, and may have the name of its source."""

import sqlite3

import pytest

from quorate.sql import LockTimeout
from tests.sim.sql.narrow_locks import narrow_locks  # noqa: F401  (a fixture)
from tests.unit.sql.test_bystanders import ADD, typed  # noqa: F401  (a fixture)
from tests.unit.sql.test_row_locks import db, site  # noqa: F401  (fixtures)
from tests.unit.sql.test_temporary_tables import COPY, MAKE, NOTE, begin, pair, run  # noqa: F401  (a fixture)

# ruff: noqa: F811
pytestmark = pytest.mark.slow

NAMESAKE = "CREATE TEMP TABLE t (mine TEXT); INSERT INTO t VALUES ('mine')"


@pytest.mark.parametrize("first", ["SELECT 1", MAKE])
def test_changes_of_other_rows_and_own_changes_do_not_stop_a_delete(pair, first):
    one, other = pair
    run(one, "BEGIN", first, COPY, "UPDATE shops SET n = 7 WHERE id = 2", "INSERT INTO shops VALUES (3, 3)")
    other.execute(ADD)
    assert run(one, "DELETE FROM shops WHERE id > 1", "COMMIT", "SELECT * FROM shops") == [(1, 2)]


RENAME = "ALTER TABLE shops RENAME TO stores"


@pytest.mark.parametrize(("rename", "table"), [(RENAME, "notes"), ("ALTER TABLE notes RENAME TO memos", "memos")])
def test_a_rename_does_not_stop_removals_from_other_tables(pair, rename, table):
    one, other = pair
    run(one, "BEGIN", COPY)
    run(other, NOTE, ADD, rename)
    assert run(one, f"DELETE FROM {table}", "COMMIT", f"SELECT * FROM {table}") == []


@pytest.mark.parametrize("first", ["SELECT 1", MAKE])
def test_a_creation_that_fails_or_does_nothing_stops_nobody(pair, first):
    one, other = pair
    run(one, "BEGIN", first, COPY, "CREATE TEMP TABLE IF NOT EXISTS copied (n INT)")
    for text in (COPY, "CREATE TEMP TABLE own AS SELECT * FROM absent"):
        with pytest.raises(sqlite3.Error, match=r"already exists|absent"):
            one.execute(text)
    assert run(other, f"{ADD} RETURNING n") == [(2,)]


@pytest.mark.parametrize("first", ["SELECT 1", MAKE])
def test_a_conditional_definition_in_the_temporary_database_stops_nobody(site, first):
    one = begin(site, "")
    create = "CREATE TABLE IF NOT EXISTS temp.own AS SELECT n FROM t WHERE id = 1"
    for text in (first, "DROP TABLE IF EXISTS temp.own", create, create):
        run(one, text)
        site.open(isolation_level=None, timeout=0).execute("UPDATE t SET n = n + 1")
    assert run(one, "COMMIT", "SELECT * FROM own") == [(12,)]


@pytest.mark.parametrize("removal", ["DROP TABLE shops", "DELETE FROM shops WHERE id = 1"])
def test_a_copy_keeps_its_rows_through_the_definitions_of_others(pair, removal):
    one, other = pair
    run(one, "BEGIN", COPY)
    run(other, MAKE, "CREATE INDEX by_n ON shops (n)", NOTE)
    run(one, "SELECT * FROM notes", removal)
    assert run(one, "COMMIT", "SELECT sum(n) FROM copied") == [(3,)]


@pytest.mark.parametrize("first", ["SELECT 1", MAKE])
def test_a_namesake_leaves_writes_their_row_locks(site, first):
    trigger = "CREATE TEMP TRIGGER adding AFTER INSERT ON t BEGIN INSERT INTO child (t) VALUES (1); END"
    one = begin(site, f"{NAMESAKE}; {trigger}")
    other = site.open(isolation_level=None, timeout=0)
    for text in (
        first,
        "UPDATE main.t SET n = 0 WHERE id = 1",
        "INSERT INTO main.t (n) VALUES (40)",
        "INSERT INTO t VALUES ('more')",
        "SELECT * FROM t FOR UPDATE",
        "SELECT * FROM main.t WHERE id = 2 FOR UPDATE",
    ):
        run(one, text)
        run(other, "UPDATE t SET n = n + 1 WHERE id = 3", "INSERT INTO child (t) VALUES (3)")
    assert run(other, "SELECT id FROM t FOR UPDATE SKIP LOCKED") == [(3,)]
    assert run(one, "COMMIT", "SELECT * FROM t") == [("mine",), ("more",)]
    assert site.column("SELECT n FROM t") == [0, 20, 36, 40]
    assert site.column("SELECT count(*) FROM child GROUP BY t") == [1, 6]


def test_a_copy_with_the_name_of_its_source_can_be_dropped(site):
    one = begin(site, "")
    one.execute("CREATE TEMP TABLE t AS SELECT * FROM main.t")
    site.plain.execute("UPDATE t SET n = 0")
    assert run(one, "DELETE FROM t", "DROP TABLE t", "COMMIT", "SELECT sum(n) FROM t") == [(0,)]


def test_a_lock_follows_a_temporary_view_that_hides_a_table(site):
    one = begin(site, "CREATE VIEW shown AS SELECT * FROM t; CREATE TEMP VIEW t AS SELECT n FROM main.t WHERE id = 2")
    assert run(one, "SELECT * FROM t FOR UPDATE") == [(20,)]
    assert site.column("SELECT id FROM t FOR UPDATE SKIP LOCKED") == [1, 3]
    with pytest.raises(sqlite3.NotSupportedError, match="temporary table t"):
        one.execute("SELECT * FROM shown FOR UPDATE")


@pytest.mark.parametrize("script", ["{namesake}; {trigger} main.t {body}", "{trigger} t {body}; {namesake}"])
def test_no_replay_fires_a_temporary_trigger_of_a_hidden_table(site, script):
    body = "BEGIN INSERT INTO child (t) VALUES (NEW.id); END"
    one = begin(site, script.format(namesake=NAMESAKE, trigger="CREATE TEMP TRIGGER adding AFTER UPDATE ON", body=body))
    one.execute("UPDATE main.t SET n = 0 WHERE id = 1")
    with pytest.raises(LockTimeout):
        site.open(timeout=0).execute("INSERT INTO late VALUES (1, NULL)")
    assert run(one, "COMMIT", "SELECT t FROM child") == [(1,)]


def test_a_namesake_does_not_hide_a_duplicate_from_a_deferrable_constraint(site, typed):
    typed[0].execute("CREATE TABLE seats (n int UNIQUE DEFERRABLE)")
    one = begin(site, "CREATE TEMP TABLE seats (n INT)")
    with pytest.raises(sqlite3.IntegrityError, match="seats_n_key"):
        one.execute("INSERT INTO main.seats VALUES (1), (1)")


def test_a_concurrent_index_of_a_temporary_table_waits_for_no_migration(typed):
    one, _, impatient = typed
    run(one, "BEGIN", MAKE)
    run(impatient, COPY, "CREATE UNIQUE INDEX CONCURRENTLY own ON copied (n)", "DROP INDEX CONCURRENTLY own")
    assert run(impatient, "UPDATE copied SET n = 0 RETURNING n") == [(0,), (0,)]
