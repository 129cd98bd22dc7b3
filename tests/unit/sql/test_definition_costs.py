"""A definition neither lists, reads nor parses those of the other tables, and leaves the same schema for that."""

import contextlib
import sqlite3
from collections import Counter
from itertools import groupby

import apsw
import pytest

import quorate.sql
import quorate.sync
from quorate.sql.databases.sessions import Session
from quorate.sql.typed.schema import recreation
from quorate.sqlbase.core import SchemaListing
from tests.searches import sized

pytestmark = pytest.mark.slow

DEFINITIONS = """CREATE TABLE u (id serial PRIMARY KEY, t int REFERENCES t1, s varchar(20), k int, tags text[])
CREATE INDEX i ON u (t)
CREATE TABLE later (u int REFERENCES u)
ALTER TABLE u ADD c int NOT NULL DEFAULT 1
ALTER TABLE u ALTER c DROP DEFAULT
ALTER TABLE u ALTER k SET NOT NULL
ALTER TABLE u ADD CONSTRAINT f FOREIGN KEY (k) REFERENCES t1 DEFERRABLE INITIALLY DEFERRED
ALTER TABLE u ADD UNIQUE (s)
ALTER TABLE u ADD CHECK (k > 0)
ALTER TABLE u ALTER s TYPE varchar(40)
ALTER TABLE u ALTER c TYPE text
ALTER TABLE u DROP c
ALTER TABLE u DROP CONSTRAINT f
COMMENT ON TABLE u IS 'x'
CREATE INDEX terms ON u USING gin (tags)
CREATE VIEW v AS SELECT id, k FROM u
CREATE OR REPLACE VIEW v AS SELECT id, k, s FROM u
ALTER TABLE u ADD FOREIGN KEY (k) REFERENCES t2 ON DELETE CASCADE
ALTER TABLE u RENAME k TO m
ALTER TABLE later RENAME TO latest
ALTER INDEX i RENAME TO j
DROP VIEW v
CREATE SEQUENCE s
DROP SEQUENCE s
CREATE TYPE e AS ENUM ('a')
DROP TYPE e
CREATE FUNCTION g() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'
CREATE TRIGGER g BEFORE INSERT ON u FOR EACH ROW EXECUTE FUNCTION g()
ALTER TABLE u ADD d int
ALTER TABLE u DROP d
DROP FUNCTION g CASCADE
TRUNCATE u CASCADE
DROP INDEX j
DROP TABLE u, latest""".splitlines()
WITH_ROWS = """
CREATE TABLE u (id serial PRIMARY KEY, t int REFERENCES t1 ON DELETE CASCADE, s varchar(20) UNIQUE, k int, tags text[]);
CREATE INDEX ON u (k); CREATE INDEX ON u (t, k); CREATE INDEX ON u USING gin (tags);
CREATE TABLE child (u int REFERENCES u ON DELETE SET NULL); CREATE VIEW v AS SELECT u.id, k, n FROM u, t2;
CREATE FUNCTION g() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
CREATE TRIGGER g BEFORE UPDATE OF k ON u FOR EACH ROW EXECUTE FUNCTION g();
INSERT INTO u (s, k) VALUES ('a', 1); INSERT INTO child VALUES (1)"""
PARSE_COUNTS = {
    "ADD c int NOT NULL DEFAULT 1": 1,
    "ALTER c TYPE text": 1,
    "ALTER c DROP DEFAULT": 1,
    "ALTER k SET NOT NULL": 1,
    "ALTER s TYPE varchar(40)": 1,
    "ADD CONSTRAINT positive CHECK (k > 0)": 1,
    "ADD FOREIGN KEY (t) REFERENCES t3": 1,
    "ADD UNIQUE (t)": 0,
    "RENAME k TO m": 1,
    "RENAME id TO number": 1,
    "RENAME CONSTRAINT u_s_key TO one_s": 1,
    "DROP CONSTRAINT positive": 1,
    "DROP COLUMN c": 2,  # the second is a listing
    "RENAME TO w": 1,
}
STORED = "SELECT type, name, sql FROM sqlite_schema"


@pytest.fixture
def connect():
    with quorate.sync.open(":memory:") as db, contextlib.ExitStack() as stack:
        yield lambda name="app": stack.enter_context(
            contextlib.closing(quorate.sql.open(db, name, dialect="postgresql", autocommit=True))
        )


def with_tables(sql, count):
    columns = "id serial PRIMARY KEY, n int, s varchar(9), a timestamptz, b numeric(8, 2)"
    sql.execute("CREATE SEQUENCE first;" + ";".join(f"CREATE TABLE t{n} ({columns})" for n in range(count)))
    return sql


@pytest.fixture
def sql(connect):
    return with_tables(connect(), 60)


def test_no_definition_lists_reads_or_parses_the_other_tables(connect, monkeypatch):
    sql = with_tables(connect(), sized(quick=100, soak=1000))
    sql.execute("DROP TABLE t0")
    counts = Counter()
    read = SchemaListing.read
    block = Session.block
    monkeypatch.setattr(SchemaListing, "read", lambda engine, *rest: counts.update([engine]) or read(engine, *rest))
    monkeypatch.setattr(Session, "block", lambda *given: counts.update(["pages"]) or block(*given))
    # SQLite gets a row for each definition that it parses.
    sql.engine.trace_v2(apsw.SQLITE_TRACE_ROW, lambda _: counts.update(["rows"]), id="test")
    for text in [*DEFINITIONS, "BEGIN", *DEFINITIONS, "COMMIT"]:
        counts.clear()
        sql.execute(text)
        assert counts[sql.engine] == 0, text
        assert counts["pages"] < 20, text
        assert counts["rows"] < 90, text


def test_a_change_of_a_table_with_rows_parses_the_schema_once(sql):
    sql.execute(WITH_ROWS)
    started = []
    rows = []
    sql.engine.trace_v2(apsw.SQLITE_TRACE_STMT, lambda event: started.append(event["sql"]), id="started")
    sql.engine.trace_v2(apsw.SQLITE_TRACE_ROW, lambda event: rows.append(event["id"]), id="rows")
    for action, count in PARSE_COUNTS.items():
        started.clear()
        rows.clear()
        sql.execute(f"ALTER TABLE u {action}")
        sql.execute("SELECT * FROM t9")
        assert sum(len(list(run)) // 60 for _, run in groupby(rows)) == count, action
        # SQLite's own ALTER TABLE goes over the schema three more times, which no trace shows.
        assert any(one.startswith("ALTER") for one in started) == action.startswith("DROP COLUMN"), action


def test_triggers_and_cascades_keep_the_order_that_other_connections_have(sql, connect):
    sql.execute("CREATE TABLE log (id serial PRIMARY KEY, n int)")
    for name in "ab":
        sql.execute(f"CREATE TABLE {name} (t int REFERENCES t1 ON DELETE CASCADE, x int)")
    for n, (name, value) in enumerate([("a", "old.x"), ("a", "2"), ("b", "3")]):
        sql.execute(f"CREATE TRIGGER g{n} AFTER DELETE ON {name} BEGIN INSERT INTO log (n) VALUES ({value}); END")
    sql.execute("ALTER TABLE a RENAME x TO y; ALTER TABLE a ADD z int")
    plans = [one.engine.execute("EXPLAIN DELETE FROM t1").fetchall() for one in (sql, connect())]
    own, other = ([row[5] for row in plan if str(row[5]).startswith("-- TRIGGER")] for plan in plans)
    assert len(own) == 3
    assert own == other


def test_the_schema_is_the_same_as_if_it_were_edited_and_read_again(sql, connect, monkeypatch):
    plain = with_tables(connect("plain"), 60)
    undone = ["BEGIN", "SAVEPOINT a", *DEFINITIONS[:5], "ROLLBACK TO a", *DEFINITIONS[:4], "ROLLBACK"]
    renames = ["CREATE INDEX i ON t1 (n)", "ALTER INDEX i RENAME TO j", "ALTER TABLE t1 RENAME TO w"]
    for text in [*undone, *DEFINITIONS, *renames]:
        sql.execute(text)
        with monkeypatch.context() as patch:
            patch.setattr(recreation, "_ENTRY_COUNT_MIN", 10_000)
            plain.execute(text)
        assert sql.execute(STORED).fetchall() == plain.execute(STORED).fetchall(), text
        known = sql._catalog().listing
        fresh = SchemaListing.read(sql.engine)
        assert vars(known) == vars(fresh), text
        assert list(known.rows) == list(fresh.rows), text
        assert known.mentioning("", "table") == fresh.mentioning("", "table"), text
    assert connect().execute("PRAGMA integrity_check").fetchall() == [("ok",)]


def test_an_emptied_table_keeps_its_last_id_its_indexes_and_its_children(sql, connect):
    sql.execute("CREATE UNIQUE INDEX ON t1 (n); CREATE TABLE child (t int REFERENCES t1 ON DELETE CASCADE)")
    sql.execute("INSERT INTO t1 (n) VALUES (1), (2)")
    sql.execute("DELETE FROM t1")
    sql.execute("ALTER TABLE t1 ADD more int DEFAULT 7")
    assert connect().execute("INSERT INTO t1 (n) VALUES (1) RETURNING id, more").fetchall() == [(3, 7)]
    with pytest.raises(sqlite3.IntegrityError):
        sql.execute("INSERT INTO t1 (n) VALUES (1)")
    sql.execute("INSERT INTO child VALUES (3); DELETE FROM t1")
    assert sql.execute("SELECT * FROM child").fetchall() == []


def test_rows_that_another_commits_meanwhile_arrive_in_a_table_that_was_created_again(sql, connect):
    sql.execute("BEGIN; COMMENT ON TABLE t1 IS 'x'")
    connect().execute("INSERT INTO t1 (n) VALUES (5)")
    sql.execute("COMMIT")
    for one in (sql, connect()):
        assert one.execute("SELECT id, n FROM t1").fetchall() == [(1, 5)]
        assert one.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


def test_a_table_is_altered_without_the_function_of_its_check(sql, connect):
    sql.create_function("own", 1, bool, deterministic=True)
    sql.execute("CREATE TABLE u (n int CHECK (own(n) = 1))")
    connect().execute("ALTER TABLE u ADD more int")
    assert sql.execute("INSERT INTO u VALUES (1, 2) RETURNING more").fetchall() == [(2,)]


def test_sqlite_does_not_parse_the_schema_that_it_has_committed(sql):
    sql.execute("CREATE TABLE u (n int)")
    steps = []
    sql.engine.set_progress_handler(lambda: steps.append(1) or False, 1, id="test")
    assert sql.engine.execute("SELECT * FROM u").fetchall() == []
    assert len(steps) < 60


def test_a_rename_that_a_view_cannot_follow_is_refused(sql):
    sql.execute("CREATE VIEW v AS SELECT t2.n FROM t1, t2 JOIN t3 USING (id); INSERT INTO t4 (n) VALUES (1)")
    with pytest.raises(sqlite3.NotSupportedError, match="drop the view"):
        sql.execute("ALTER TABLE t2 RENAME n TO m")
    assert sql.execute("ALTER TABLE t4 DROP n; SELECT * FROM v").fetchall() == []
