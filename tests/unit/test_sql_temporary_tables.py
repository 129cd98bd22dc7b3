"""Temporary tables keep their constraints, and their rows follow the statement that also writes stored ones."""

import sqlite3

import pytest

import quorate.sql
from quorate.kernel import marks
from quorate.kernel.errors import Refused
from quorate.server.sql import recent_commits
from quorate.sql import LockTimeout
from tests.sim.sql.small_limits import lower_limits
from tests.unit.test_sql_bystanders import ADD, typed  # noqa: F401  (a fixture)
from tests.unit.test_sql_row_locks import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811
pytestmark = pytest.mark.slow

TABLES = [
    "CREATE TEMP TABLE carts (id INTEGER PRIMARY KEY)",
    "CREATE TEMP TABLE picks (cart INT REFERENCES carts DEFERRABLE INITIALLY DEFERRED)",
    "INSERT INTO carts VALUES (1)",
]
NAMES = """CREATE TEMP TABLE names (id INT, name TEXT);
    CREATE TEMP TRIGGER naming AFTER INSERT ON names
    BEGIN UPDATE t SET name = NEW.name, n = n + 1 WHERE id = NEW.id; END"""
RESET = "UPDATE t SET n = 0 WHERE id = 1"


def begin(site, script, level="read committed"):
    sql = site.open(level, isolation_level=None)
    sql.executescript(script)
    sql.execute("BEGIN")
    return sql


@pytest.mark.parametrize("write", ["SELECT 1", RESET, "CREATE TABLE made (n)", "PRAGMA user_version = 1"])
@pytest.mark.parametrize("violation", ["DELETE FROM carts", "DROP TABLE carts"])
def test_a_deferred_orphan_fails_the_commit_after_a_replay(site, violation, write):
    one = begin(site, ";".join(TABLES))
    one.execute("INSERT INTO picks VALUES (1)")
    one.execute(violation)
    site.plain.execute("UPDATE t SET n = n + 1")
    one.execute(write)
    with pytest.raises(sqlite3.IntegrityError):
        one.commit()
    assert one.execute("SELECT * FROM carts LEFT JOIN picks").fetchall() == [(1, None)]
    assert site.column("SELECT n FROM t") == [11, 21, 31]


@pytest.mark.parametrize("write", ["SELECT 1", RESET])
def test_an_orphan_fails_a_transaction_of_the_store(site, write):
    def commit(cart):
        with site.db.transaction() as tx:
            sql = quorate.sql.open(tx, site.name, isolation="read committed")
            for text in (*TABLES, f"INSERT INTO picks VALUES ({cart})", write):
                sql.execute(text)

    with pytest.raises(Refused, match="FOREIGN KEY"):
        commit(2)
    assert site.column("SELECT n FROM t") == [10, 20, 30]
    commit(1)


def test_a_statement_outside_of_a_transaction_leaves_no_orphan(typed):
    one, *_ = typed
    one.execute(f"{';'.join(TABLES)}; CREATE TEMP TABLE holds (cart int REFERENCES carts ON DELETE RESTRICT)")
    one.execute("INSERT INTO holds VALUES (1)")
    for text in (
        "INSERT INTO picks VALUES (2)",
        "INSERT INTO picks SELECT n FROM shops FOR SHARE",
        "DELETE FROM carts",
    ):
        with pytest.raises(sqlite3.IntegrityError):
            one.execute(text)
    assert one.execute("SELECT * FROM carts LEFT JOIN picks ON true").fetchall() == [(1, None)]


def test_a_duplicate_in_an_unseen_commit_undoes_both_kinds_of_rows(site):
    one = begin(site, NAMES, "repeatable read")
    one.execute("INSERT INTO names VALUES (1, 'x')")
    site.plain.execute("UPDATE t SET name = 'y' WHERE id = 3")
    with marks.expect("sql: a mixed run was checked on another version"), pytest.raises(sqlite3.IntegrityError):
        one.execute("INSERT INTO names VALUES (2, 'y')")
    one.commit()
    assert one.execute("SELECT * FROM names").fetchall() == [(1, "x")]
    assert site.column("SELECT name FROM t ORDER BY id") == ["x", "b", "y"]


@pytest.mark.parametrize("first", ["SELECT 1", "CREATE TABLE made (n)"])
@pytest.mark.parametrize("conflict", ["", RESET])
def test_a_large_statement_may_take_longer_than_the_coordinator_remembers(site, monkeypatch, first, conflict):
    def during():
        site.plain.executescript("INSERT INTO child (t) VALUES (NULL);" * 4 + next(conflicts, ""))

    lower_limits(monkeypatch)
    monkeypatch.setattr(recent_commits, "KEY_COUNT_MAX", 1)
    conflicts = iter([conflict])
    one = begin(site, NAMES)
    one.create_function("during", 0, during)
    one.execute(first)
    one.execute("INSERT INTO names VALUES (1, during()), (2, 'x'), (3, 'y')")
    one.commit()
    assert one.execute("SELECT id FROM names").fetchall() == [(1,), (2,), (3,)]
    assert site.column("SELECT n FROM t") == [1 if conflict else 11, 21, 31]


def test_a_copy_locks_only_its_rows_and_counts_them(typed):
    one, _, impatient = typed
    one.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; INSERT INTO notes VALUES (1), (2)")
    impatient.execute("INSERT INTO shops (n) VALUES (3)")
    one.execute("CREATE TEMP TABLE copied AS SELECT * FROM shops FOR UPDATE")
    assert one._typed.selected_count == 2
    impatient.execute("DELETE FROM shops WHERE n = 3")
    with pytest.raises(LockTimeout):
        impatient.execute(ADD)


def test_a_locking_clause_reaches_through_a_temporary_view(typed):
    one, _, impatient = typed
    one.execute("CREATE TEMP VIEW shown AS SELECT * FROM shops")
    one.execute("BEGIN; SELECT * FROM shown, notes FOR UPDATE OF notes")
    impatient.execute(ADD)
    one.execute("SELECT * FROM shown FOR UPDATE")
    with pytest.raises(LockTimeout):
        impatient.execute(ADD)


def test_set_constraints_takes_no_snapshot(typed):
    one, other, _ = typed
    one.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SET CONSTRAINTS ALL DEFERRED")
    other.execute(ADD)
    assert one.execute(f"{ADD} RETURNING n").fetchall() == [(3,)]
