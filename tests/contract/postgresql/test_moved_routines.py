"""Functions and triggers survive each way to copy a database. Only new rows fire them."""

import sqlite3

import psycopg
import pytest

from quorate.sql.typed.wire.copying import start_copy
from tests.contract.postgresql.server import new_database
from tests.contract.postgresql.test_moving import check, db, ours, shell, source  # noqa: F401  (fixtures)
from tests.contract.test_undo import cluster, shop  # noqa: F401  (fixtures)

# ruff: noqa: F811

pytestmark = [pytest.mark.real, pytest.mark.slow]

SCHEMA = """CREATE TABLE t (id serial PRIMARY KEY, n int, word varchar(5));
CREATE FUNCTION times(n int, factor numeric DEFAULT 2) RETURNS int STRICT IMMUTABLE RETURN n * factor;
CREATE FUNCTION twice() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN -- it's a comment
  IF TG_OP = 'DELETE' THEN RAISE 'kept: %', TG_ARGV[0]; END IF; new.n := times(new.n); RETURN new; END $$;
CREATE TRIGGER "On" BEFORE INSERT OR UPDATE OF n ON t FOR EACH ROW WHEN (new.word IS DISTINCT FROM 'no') EXECUTE FUNCTION twice();
CREATE TRIGGER unused AFTER DELETE ON t REFERENCING OLD TABLE gone EXECUTE FUNCTION twice('wrong');
CREATE CONSTRAINT TRIGGER late AFTER DELETE ON t INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION twice('it''s late');
ALTER TABLE t DISABLE TRIGGER unused; COMMENT ON TRIGGER late ON t IS 'a hash'; COMMENT ON FUNCTION twice IS 'why';
INSERT INTO t (n) VALUES (1)"""
DESCRIBED = """SELECT pg_get_triggerdef(oid), tgenabled, obj_description(oid) FROM pg_trigger UNION ALL
SELECT pg_get_function_arguments(oid), provolatile, obj_description(oid) FROM pg_proc WHERE oid > 16383 ORDER BY 1"""


def check_triggers(run):
    assert run("INSERT INTO t (n) VALUES (5); SELECT id, n FROM t ORDER BY id") == [(1, 2), (2, 10)]
    with pytest.raises(sqlite3.ProgrammingError, match="kept: it's late"):
        run("DELETE FROM t")


def test_they_return_to_postgresql_through_us_and_a_file(postgresql, shell, source, ours, tmp_path):
    check(shell("--import", source(SCHEMA)))
    check(shell("--export", file := tmp_path / "app.db"))
    check(shell("--import", file, "--replace"))
    assert ours("PRAGMA application_id") == [(int.from_bytes(b"Quo3"),)]
    check_triggers(ours)
    with new_database() as url, psycopg.connect(url) as other:
        check(shell("--export", url))
        assert other.execute(DESCRIBED).fetchall() == postgresql.execute(DESCRIBED).fetchall()
        assert other.execute("UPDATE t SET n = n RETURNING n").fetchall() == [(4,), (20,)]


def test_an_import_lists_a_function_outside_the_subset_and_its_triggers(shell, source):
    report = shell("--import", source(SCHEMA.replace("RETURN new;", "NOTIFY all_; RETURN new;"))).stderr
    assert "cannot copy function twice: NOTIFY" in report
    assert "cannot copy trigger late of t" in report


def test_the_rows_of_a_csv_file_fire_triggers(shell, ours, tmp_path):
    ours(SCHEMA)
    (tmp_path / "t.csv").write_text("n,word\n3,yes\n3,no\n")
    check(shell("--import", tmp_path / "t.csv"))
    assert ours("SELECT id, n FROM t ORDER BY id") == [(1, 2), (2, 6), (3, 3)]


def test_copy_and_executemany_fire_triggers(shop):
    shop.begin(SCHEMA)
    copy = start_copy(shop.sql, "COPY t (n) FROM STDIN")
    copy.write(b"2\n3\n")
    assert copy.finish() == 2
    assert shop.sql.executemany("INSERT INTO t (n) VALUES (?)", [[4], [None]]).rowcount == 2
    assert shop.sql.execute("INSERT INTO t (n) VALUES (times(?))", [3]).lastrowid == 6
    assert shop("SELECT array_agg(n ORDER BY id) FROM t") == [([2, 4, 6, 8, None, 12],)]


@pytest.mark.parametrize("accident", ["TRUNCATE t", "DROP TABLE t; DROP FUNCTION twice, times"])
def test_an_undo_keeps_them_or_brings_them_back(shop, accident):
    shop.begin(SCHEMA)
    shop(accident)
    shop.undo("--table t")
    check_triggers(shop)


def test_the_search_path_of_a_function_follows_its_schema_into_public(shell, ours):
    with new_database() as url, psycopg.connect(url, autocommit=True) as theirs:
        theirs.execute("""CREATE SCHEMA shop; CREATE TABLE shop.t AS SELECT 7 AS n;
            CREATE FUNCTION shop.f() RETURNS int SET search_path = shop, pg_temp LANGUAGE sql AS 'SELECT n FROM t'""")
        check(shell("--import", f"{url}&options=-csearch_path%3Dshop"))
    assert ours("SELECT f()") == [(7,)]
