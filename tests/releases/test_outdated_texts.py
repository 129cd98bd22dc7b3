"""Definitions for which an earlier release has stored a text that is wrong, or becomes wrong with DROP NOT NULL."""

import sqlite3
from contextlib import closing

import pytest

import quorate.sql
import quorate.sync
from tests.releases.trees import run_python, source_tree

pytestmark = [pytest.mark.real, pytest.mark.slow]

EXPORT = """
import sys, quorate.sql, quorate.sync
with quorate.sync.open(":memory:") as db:
    sql = quorate.sql.open(db, "app", dialect="postgresql", autocommit=True)
    for text in sys.argv[2].split(";"):
        sql.execute(text)
    quorate.sql.export_file(sql, sys.argv[1])
    sql.close()
"""
TABLE = """CREATE TABLE {0} (a int NOT NULL, b int NOT NULL, g int GENERATED ALWAYS AS (greatest(a, b)) STORED,
        CHECK (least(a, b) < 20));
    CREATE VIEW {0}_first AS SELECT * FROM {0} ORDER BY a LIMIT 1;
    CREATE VIEW {0}_above AS SELECT b FROM {0}_first;
    ALTER TABLE {0} ADD later int;
    INSERT INTO {0} (a, b) VALUES (1, 2)"""
SCHEMA = f"""{TABLE.format("tight")}; {TABLE.format("loose")};
    ALTER TABLE loose ALTER a DROP NOT NULL; INSERT INTO loose (a, b) VALUES (NULL, 3);
    CREATE TABLE keyed (a int NOT NULL, b int NOT NULL); CREATE UNIQUE INDEX ON keyed (least(a, b));
    ALTER TABLE keyed ALTER a DROP NOT NULL; INSERT INTO keyed VALUES (1, 2);
    CREATE TABLE scores (p numeric(4, 0), day date DEFAULT (timestamptz '2031-06-01 23:30+00')::date);
    INSERT INTO scores (p) VALUES (1), (2);
    CREATE VIEW rounds AS WITH RECURSIVE r (n) AS (VALUES (1), (1) UNION ALL SELECT DISTINCT n + 1 FROM r WHERE n < 2)
        SELECT count(*) FROM r;
    CREATE VIEW frames AS SELECT count(*) OVER (ORDER BY p RANGE BETWEEN 0.5 FOLLOWING AND 1 FOLLOWING) FROM scores;
    CREATE VIEW signed AS SELECT p FROM scores ORDER BY +1 DESC, p LIMIT 1"""


@pytest.fixture(scope="module", params=["f88801c", "e9de285"])
def export(request, tmp_path_factory):
    path = tmp_path_factory.mktemp("outdated") / "app.db"
    run_python(source_tree(request.param), "-c", EXPORT, str(path), SCHEMA)
    return path


@pytest.fixture
def sql(export):
    with quorate.sync.open(":memory:") as db:
        with closing(quorate.sql.open(db, "app")) as plain:
            quorate.sql.import_file(plain, export)
        with closing(quorate.sql.open(db, "app", dialect="postgresql", autocommit=True)) as typed:
            yield typed


def rows(sql, query):
    return sql.execute(query).fetchall()


def test_they_follow_a_column_that_becomes_nullable_now(sql):
    sql.execute("ALTER TABLE tight ALTER a DROP NOT NULL; INSERT INTO tight (a, b) VALUES (NULL, 3)")
    assert rows(sql, "SELECT g FROM tight ORDER BY b") == [(2,), (3,)]
    assert rows(sql, "SELECT * FROM tight_first, tight_above") == [(1, 2, 2, 2)]
    with pytest.raises(sqlite3.IntegrityError, match="check constraint"):
        sql.execute("INSERT INTO tight (a, b) VALUES (NULL, 30)")


def test_views_and_checks_follow_a_column_that_became_nullable_earlier(sql):
    assert rows(sql, "SELECT * FROM loose_first, loose_above") == [(1, 2, 2, 2)]
    with pytest.raises(sqlite3.IntegrityError, match="check constraint"):
        sql.execute("INSERT INTO loose (a, b) VALUES (NULL, 30)")


def test_a_wrong_value_or_key_is_refused_until_drop_not_null_is_repeated(sql):
    for table in ("loose", "keyed"):
        sql.execute(f"INSERT INTO {table} (a, b) VALUES (4, 5)")
        with pytest.raises(sqlite3.NotSupportedError, match="DROP NOT NULL"):
            sql.execute(f"INSERT INTO {table} (a, b) VALUES (NULL, 6)")
        sql.execute(f"ALTER TABLE {table} ALTER a DROP NOT NULL; INSERT INTO {table} (a, b) VALUES (NULL, 6)")
    assert rows(sql, "SELECT g FROM loose ORDER BY b") == [(2,), (3,), (5,), (6,)]
    with pytest.raises(sqlite3.IntegrityError, match="duplicate key"):
        sql.execute("INSERT INTO keyed VALUES (NULL, 1)")


def test_a_query_corrects_a_view_that_was_compiled_wrongly(sql):
    assert rows(sql, "SELECT * FROM rounds, signed") == [(3, 1)]
    assert sorted(rows(sql, "SELECT * FROM frames")) == [(0,), (1,)]


def test_a_default_that_was_stored_as_a_constant_follows_the_zone(sql):
    sql.execute("SET TIME ZONE 'Asia/Tokyo'")
    assert rows(sql, "INSERT INTO scores (p) VALUES (3) RETURNING day::text") == [("2031-06-02",)]
