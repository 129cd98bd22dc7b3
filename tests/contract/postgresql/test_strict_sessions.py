"""A strict connection has PostgreSQL's states of a transaction, after any sequence of commands and errors."""

import contextlib
import random
import sqlite3

import psycopg
import pytest

import quorate.sql
import quorate.sync
from quorate.kernel.errors import Refused
from tests.searches import sized

STATEMENTS = [
    *["BEGIN", "BEGIN", "COMMIT", "ROLLBACK", "ABORT", "END WORK", "SAVEPOINT a", "ROLLBACK TO a", "RELEASE a"],
    *["SAVEPOINT b", "ROLLBACK TO SAVEPOINT b", "START TRANSACTION READ ONLY", "SET TRANSACTION READ ONLY"],
    *["SELECT 1 / 0", "SELEC 1", "SELECT * FROM absent", "SELECT sum(n) FROM t", "UPDATE t SET n = n + 1"],
    *["INSERT INTO t VALUES (1, 1)", "SELECT n FROM t FOR UPDATE", "SELECT nextval('s') > 0"],
    *["CREATE TABLE u (n int)", "DROP TABLE u", "UPDATE t SET n = n + 1; SELECT 1 / 0", "ROLLBACK; BEGIN READ ONLY"],
    *["BEGIN; UPDATE t SET n = n + 1; SAVEPOINT a", "SET TRANSACTION READ ONLY; DELETE FROM t"],
    "ROLLBACK; BEGIN ISOLATION LEVEL SERIALIZABLE, READ ONLY, DEFERRABLE; COMMIT AND CHAIN",
    *[f"SET SESSION CHARACTERISTICS AS TRANSACTION READ {mode}" for mode in ("ONLY", "WRITE", "WRITE")],
]
SCHEMA = "CREATE TABLE t (id int PRIMARY KEY, n int); CREATE SEQUENCE s; INSERT INTO t VALUES (1, 0)"


def strict(source):
    sql = quorate.sql.open(source, "app", dialect="postgresql", autocommit=True, timeout=1)
    sql._become_strict()
    return contextlib.closing(sql)


@pytest.fixture
def db():
    with quorate.sync.open(":memory:") as opened:
        with strict(opened) as sql:
            sql.execute(SCHEMA)
        yield opened


def outcome(connection, text):
    try:
        cursor = connection.execute(text)
        return cursor.fetchall() if cursor.description else None
    except (sqlite3.Error, psycopg.Error) as error:
        return error.sqlstate


def test_commands_and_errors_leave_the_state_that_they_leave_in_postgresql(db, postgresql):
    postgresql.execute(SCHEMA)
    history = []
    with strict(db) as sql:
        for text in random.Random(1).choices(STATEMENTS, k=sized(quick=1500, soak=30_000)):
            if text == "SELEC 1" and sql._is_aborted:  # either error is right
                continue
            history.append(text)
            assert outcome(sql, text) == outcome(postgresql, text), history[-12:]
            status = postgresql.info.transaction_status.name
            assert (sql.in_transaction, sql._is_aborted) == (status != "IDLE", status == "INERROR"), history[-12:]


def test_an_error_releases_the_locks_before_the_rollback(db):
    with strict(db) as one, strict(db) as other:
        one.execute("BEGIN; UPDATE t SET n = 5; SELECT pg_advisory_xact_lock(1)")
        assert outcome(one, "SELECT 1 / 0") == "22012"
        assert outcome(other, "UPDATE t SET n = n + 1 RETURNING n, pg_try_advisory_lock(1)") == [(1, True)]


@pytest.mark.parametrize("before", ["BEGIN", "BEGIN; UPDATE t SET n = 5"])
@pytest.mark.parametrize("after", ["", "COMMIT"])
def test_a_transaction_of_the_store_fails_with_an_aborted_one(db, before, after):
    def work():
        with db.transaction() as tx, strict(tx) as sql:
            tx.put("done", "yes")
            sql.execute(before)
            outcome(sql, "SELECT 1 / 0")
            sql.execute(after)

    with pytest.raises((Refused, sqlite3.InternalError), match="transaction is aborted"):
        work()
    with strict(db) as sql:
        assert (db.get("done"), outcome(sql, "SELECT n FROM t")) == (None, [(0,)])


def test_a_savepoint_recovers_a_transaction_of_the_store(db):
    with db.transaction() as tx, strict(tx) as sql:
        sql.execute("BEGIN READ ONLY; COMMIT; BEGIN; UPDATE t SET n = 5; SAVEPOINT a; UPDATE t SET n = 6")
        assert [outcome(sql, text) for text in ("SELECT 1 / 0", "SELECT 1")] == ["22012", "25P02"]
        sql.execute("ROLLBACK TO a; COMMIT")
    with strict(db) as sql:
        assert outcome(sql, "SELECT n FROM t") == [(5,)]
