"""Tables that Quorate fills are safe from the application."""

import sqlite3
from contextlib import closing

import pytest

import quorate.sql
import quorate.sync


@pytest.fixture
def db():
    with quorate.sync.open(":memory:") as opened:
        yield opened


@pytest.fixture
def sql(db):
    with closing(quorate.sql.open(db, "app", dialect="postgresql", autocommit=True)) as opened:
        yield opened.execute("CREATE TABLE t (n int); INSERT INTO t VALUES (1)").connection


@pytest.mark.parametrize("isolation", [None, "read committed"])
def test_a_connection_without_the_dialect_cannot_write_a_materialized_view(db, sql, isolation):
    create = "CREATE MATERIALIZED VIEW v AS SELECT n FROM t"
    sql.execute(f"{create}; ALTER MATERIALIZED VIEW v RENAME TO w; {create}")
    with closing(quorate.sql.open(db, "app", isolation=isolation, autocommit=True)) as plain:
        sql.execute("BEGIN; REFRESH MATERIALIZED VIEW w")
        if isolation:
            plain.execute("INSERT INTO t VALUES (2)")
        sql.execute("COMMIT")
        for text in ("INSERT INTO v VALUES (2)", "UPDATE w SET n = 2", "DELETE FROM w"):
            with pytest.raises(sqlite3.Error, match="cannot change a materialized view"):
                plain.execute(text)
        assert plain.execute("SELECT * FROM v, w").fetchall() == [(1, 1)]


@pytest.mark.parametrize("source", ["v", "over_v"])
def test_a_trigger_cannot_read_a_materialized_view_without_data(sql, source):
    sql.execute("CREATE MATERIALIZED VIEW v AS SELECT 7 AS n WITH NO DATA; CREATE VIEW over_v AS SELECT n FROM v")
    create = f"CREATE TRIGGER refill AFTER DELETE ON t BEGIN INSERT INTO t SELECT n FROM {source}; END"
    with pytest.raises(sqlite3.NotSupportedError, match="WITH NO DATA"):
        sql.execute(create)
    sql.execute("REFRESH MATERIALIZED VIEW v")
    sql.execute(create)
    with pytest.raises(sqlite3.NotSupportedError, match="WITH NO DATA"):
        sql.execute("REFRESH MATERIALIZED VIEW v WITH NO DATA")
    assert sql.execute("DELETE FROM t; SELECT n FROM t").fetchall() == [(7,)]
