"""A transaction moves to a newer version exactly if that gives the results that the application has seen."""

import itertools
import sqlite3

import pytest

import quorate.sql
from quorate.kernel.errors import Conflict
from tests.unit.sql.test_databases import db, name, rows, two  # noqa: F401  (fixtures)

# ruff: noqa: F811

pytestmark = pytest.mark.real
CHANGE = "UPDATE t SET n = 7 WHERE id = 2"


@pytest.fixture(params=["plain", "joined", "joined reader"])
def commits(request, db, name, two):
    """Return whether a transaction commits after it has read, and another one has then committed."""

    def run(read, change=CHANGE):
        try:
            with two[0] if request.param == "plain" else db.transaction() as source:
                sql = source if request.param == "plain" else quorate.sql.open(source, name)
                sql.execute("BEGIN")
                rows(sql, "SELECT n FROM t WHERE id = 1")
                _kept = read(sql)
                two[1].execute(change)
                if request.param != "joined reader":
                    sql.execute("INSERT INTO t VALUES (10, 0)")
        except quorate.sql.SerializationFailure, Conflict:
            return False
        return True

    return run


def with_a_clock(sql):
    sql.create_function("is_open", 0, lambda: is_open)
    is_open = True
    assert rows(sql, "SELECT id FROM t WHERE id = 2 AND n = 0 AND is_open()") == [(2,)]
    is_open = False


def for_user(text):
    def read(sql):
        users = [7]
        sql.create_function("user", 0, lambda: users[-1])
        rows(sql, text)
        users.append(8)

    return read


def failing(text):
    def read(sql):
        with pytest.raises(sqlite3.OperationalError):
            rows(sql, text)

    return read


def partly(sql):
    cursor = sql.execute("SELECT * FROM t")
    cursor.fetchone()
    return cursor


CHANGED = {
    "volatile function": with_a_clock,
    "state of the application": for_user("SELECT id FROM t WHERE n = user()"),
    "arguments of a function": lambda sql: (
        sql.create_function("show", 1, [].append) or rows(sql, "SELECT show(n) FROM t")
    ),
    "open cursor": partly,
    "cursor that was not fetched": lambda sql: sql.execute("SELECT * FROM t"),
    "fetchmany": lambda sql: sql.execute("SELECT * FROM t").fetchmany(2),
    "no rows": lambda sql: rows(sql, "SELECT * FROM t WHERE n = 7"),
    "end of the rows": lambda sql: list(sql.execute("SELECT id FROM t WHERE id = 1 OR n = 7")),
    "error": failing("SELECT json(iif(n, '1', 'x')) FROM t WHERE id = 2"),
    "serialize": lambda sql: sql.serialize(),
}
UNCHANGED = {
    "closed cursor": lambda sql: partly(sql).close(),
    "open cursor": lambda sql: sql.execute("SELECT id FROM t"),
    "state of the application": for_user("SELECT id, user() FROM t"),
    "no table": lambda sql: rows(sql, "SELECT random()"),
    "busy_timeout": lambda sql: rows(sql, "PRAGMA busy_timeout = 20000"),
    "journal_mode": lambda sql: rows(sql, "PRAGMA main.journal_mode"),
    "setting": lambda sql: rows(sql, "PRAGMA cache_size") + rows(sql, "PRAGMA main.cache_size(7)"),
    "missing table": failing("SELECT * FROM u"),
    "missing savepoint": failing("RELEASE s"),
}


@pytest.mark.parametrize("case", CHANGED)
def test_a_result_that_has_changed_is_a_conflict(commits, case):
    assert not commits(CHANGED[case])


@pytest.mark.parametrize("case", UNCHANGED)
def test_other_results_are_no_conflict(commits, case):
    assert commits(UNCHANGED[case])


@pytest.mark.parametrize(
    ("read", "change"),
    [
        (failing("SELECT * FROM u"), "CREATE TABLE u (a)"),
        (lambda sql: rows(sql, "PRAGMA main.table_info(u)"), "CREATE TABLE u (a)"),
        (lambda sql: rows(sql, "PRAGMA user_version"), "PRAGMA user_version = 2"),
    ],
)
def test_the_schema_and_its_version_are_results_too(commits, read, change):
    assert not commits(read, change)


def test_a_query_without_a_table_runs_once(commits):
    numbers = itertools.count()
    assert commits(lambda sql: sql.create_function("next", 0, numbers.__next__) or rows(sql, "SELECT next()"))
    assert next(numbers) == 1


def test_a_random_pick_is_not_taken_twice(two):
    ann, bob = two
    for _ in range(20):
        ann.executescript("BEGIN; REPLACE INTO t VALUES (1, 0), (2, 0); COMMIT")
        ann.execute("BEGIN")
        [seat] = rows(ann, "SELECT id FROM t WHERE n = 0 ORDER BY random() LIMIT 1")
        bob.execute("UPDATE t SET n = 'bob' WHERE id = ?", seat)
        with pytest.raises(quorate.sql.SerializationFailure), ann:
            ann.execute("UPDATE t SET n = 'ann' WHERE id = ?", seat)


def test_deferred_foreign_keys_stay_deferred_on_the_newer_version(two):
    sql, other = two
    sql.executescript("CREATE TABLE child (id REFERENCES t); PRAGMA foreign_keys = ON")
    for text in ("BEGIN", "PRAGMA defer_foreign_keys = ON", "SELECT * FROM child"):
        rows(sql, text)
    other.execute(CHANGE)
    for text in ("INSERT INTO child VALUES (3)", "INSERT INTO t VALUES (3, 0)", "COMMIT"):
        sql.execute(text)
    assert rows(other, "SELECT * FROM child") == [(3,)]
