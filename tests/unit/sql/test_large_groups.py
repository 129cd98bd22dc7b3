"""A group whose list exceeds SQLite's limit for a text gets the exact aggregate. These tests lower that limit."""

import contextlib
import sqlite3

import apsw
import pytest

import quorate.sql
import quorate.sync

AGGREGATES = ["sum(n)", "avg(n)", "min(n)", "max(n * 2)", "stddev(n)", "sum(wide)", "avg(n::float8)"]


@pytest.fixture
def sql():
    with (
        quorate.sync.open(":memory:") as db,
        contextlib.closing(quorate.sql.open(db, "app", dialect="postgresql", autocommit=True)) as sql,
    ):
        sql.execute("""CREATE TABLE t (k int, n numeric, wide numeric(30, 2)); CREATE TABLE results (n numeric);
            INSERT INTO t SELECT least(k, 150), k * 1.001, k * 1e20 FROM generate_series(1, 1500) AS s(k)""")
        yield sql


def lower_limit(sql):
    sql.engine.limit(apsw.SQLITE_LIMIT_LENGTH, 5000)


@pytest.mark.parametrize("level", ["READ COMMITTED", "SERIALIZABLE"])
def test_a_query_has_the_same_rows_also_if_only_its_last_group_is_large(sql, level):
    queries = [f"SELECT {one} FROM t {rest}" for one in AGGREGATES for rest in ("", "GROUP BY k")]
    expected = [sql.execute(one).fetchall() for one in queries]
    lower_limit(sql)
    sql.execute(f"BEGIN ISOLATION LEVEL {level}")
    assert [sql.execute(one).fetchall() for one in queries] == expected
    sql.execute("INSERT INTO results VALUES (1); COMMIT")


def test_writes_definitions_and_functions_take_effect_once(sql):
    [(total, wide)] = sql.execute("SELECT sum(n), sum(wide) FROM t")
    sql.execute("CREATE SEQUENCE s; CREATE FUNCTION f() RETURNS numeric LANGUAGE sql AS 'SELECT sum(n) FROM t'")
    lower_limit(sql)
    for begin in ("BEGIN", "BEGIN IMMEDIATE"):
        sql.execute(begin)
        sql.executemany("INSERT INTO results SELECT sum(n) FROM t WHERE k <= ? GROUP BY k", [[1], [150]])
        assert sql.execute("SELECT count(*) FROM results").fetchall() == [(151,)]
        sql.execute("ROLLBACK")
    sql.execute("CREATE TABLE copy AS SELECT sum(n) AS n, sum(wide) AS wide FROM t")
    assert sql.execute("SELECT *, f() FROM copy").fetchall() == [(total, wide, total)]
    assert sql.execute("SELECT nextval('s'), sum(n) FROM t GROUP BY k").fetchall()[-1][0] == 150


def test_a_text_that_is_too_long_in_itself_is_still_refused(sql):
    lower_limit(sql)
    with pytest.raises(sqlite3.DataError):
        sql.execute("SELECT sum(n), string_agg(n::text, ',') FROM t")
