"""A definition neither lists, reads nor parses those of the other tables, and leaves the same schema for that."""

import contextlib
import sqlite3
from collections import Counter

import apsw
import pytest

import quorate.sql
import quorate.sync
from quorate.sql.databases.sessions import Session
from quorate.sql.typed.schema import empty_tables
from quorate.sqlcore import SchemaListing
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
CREATE VIEW v AS SELECT id FROM u
DROP VIEW v
CREATE SEQUENCE s
DROP SEQUENCE s
CREATE TYPE e AS ENUM ('a')
DROP TYPE e
CREATE FUNCTION g() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'
CREATE TRIGGER g BEFORE INSERT ON u FOR EACH ROW EXECUTE FUNCTION g()
DROP FUNCTION g CASCADE
TRUNCATE u CASCADE
DROP INDEX i
DROP TABLE u, later""".splitlines()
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
    monkeypatch.setattr(SchemaListing, "read", lambda *given: counts.update(["listings"]) or read(*given))
    monkeypatch.setattr(Session, "block", lambda *given: counts.update(["pages"]) or block(*given))
    # SQLite gets a row for each definition that it parses.
    sql.engine.trace_v2(apsw.SQLITE_TRACE_ROW, lambda _: counts.update(["rows"]), id="test")
    for text in [*DEFINITIONS, "BEGIN", *DEFINITIONS, "COMMIT"]:
        counts.clear()
        sql.execute(text)
        assert counts["listings"] == 0, text
        assert counts["pages"] < 20, text
        assert counts["rows"] < 90, text
    sql.execute("ALTER TABLE t1 RENAME TO w")
    assert counts["rows"] > 100


def test_the_schema_is_the_same_as_if_it_were_edited_and_read_again(sql, connect, monkeypatch):
    plain = with_tables(connect("plain"), 60)
    undone = ["BEGIN", "SAVEPOINT a", *DEFINITIONS[:5], "ROLLBACK TO a", *DEFINITIONS[:4], "ROLLBACK"]
    renames = ["CREATE INDEX i ON t1 (n)", "ALTER INDEX i RENAME TO j", "ALTER TABLE t1 RENAME TO w"]
    for text in [*undone, *DEFINITIONS, *renames]:
        sql.execute(text)
        with monkeypatch.context() as patch:
            patch.setattr(empty_tables, "_ENTRY_COUNT_MIN", 10_000)
            plain.execute(text)
        assert sql.execute(STORED).fetchall() == plain.execute(STORED).fetchall(), text
        known = sql._catalog().listing
        fresh = SchemaListing.read(sql.engine)
        assert vars(known) == vars(fresh), text
        assert list(known.rows) == list(fresh.rows), text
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
