"""What stays with PostgreSQL is refused by name; EXPLAIN ANALYZE has true figures; later forms need SQL format 3."""

import contextlib
import sqlite3

import pytest

import quorate.sql
import quorate.sync
from quorate.sqlbase.core import formats


@pytest.fixture(scope="module")
def opened():
    with (
        quorate.sync.open(":memory:") as db,
        contextlib.closing(quorate.sql.open(db, "app", dialect="postgresql", autocommit=True)) as sql,
    ):
        sql.execute("CREATE EXTENSION citext; CREATE EXTENSION hstore; CREATE TABLE t (n int, object text)")
        yield sql


@pytest.fixture
def sql(opened):
    opened.execute("BEGIN; INSERT INTO t VALUES (1), (2), (3)")
    yield opened
    opened.execute("ROLLBACK")


@pytest.mark.parametrize(
    ("text", "name"),
    {
        "CREATE SCHEMA IF NOT EXISTS tenant": "CREATE SCHEMA",
        "CREATE TABLE tenant.t (n int)": 'schema "tenant"',
        "ALTER TABLE t SET SCHEMA tenant": "SET SCHEMA",
        "ALTER TABLE t ADD during tstzrange": "tstzrange",
        "SELECT int4range(1, 2)": "int4range",
        "SELECT '{}'::datemultirange": "datemultirange",
        "CREATE TYPE span AS RANGE (subtype = float8)": "range",
        "CREATE EXTENSION vector": "vector",
        "ALTER TABLE t ADD embedding halfvec(3)": "halfvec",
        "SELECT * FROM t LEFT JOIN LATERAL (SELECT n) AS q ON true": "LATERAL",
        "WITH gone AS (DELETE FROM t RETURNING n) SELECT * FROM gone": "DELETE inside WITH",
        "SELECT 'NaN'::float8": "NaN",
        "SELECT 'NaN'::numeric": "NaN",
        "LISTEN news": "LISTEN",
        "SELECT pg_notify('news', '')": "pg_notify",
        "CREATE EXTENSION IF NOT EXISTS postgis": "postgis",
        "ALTER TABLE t ADD place geometry(Point, 4326)": "geometry",
        "SELECT ST_Distance(object, object) FROM t": "st_distance",
    }.items(),
)
def test_what_needs_postgresql_is_refused_by_name(sql, text, name):
    with pytest.raises(
        sqlite3.NotSupportedError, match=f"{name}.*keep your PostgreSQL: see docs/services/beside-postgresql.md"
    ):
        sql.execute(text)


@pytest.mark.parametrize(
    "text",
    [
        "SELECT 'a'::citext IN ('A', object) FROM t",
        "CREATE TABLE u (a citext UNIQUE, b citext REFERENCES u (a) ON UPDATE CASCADE)",
        "SELECT to_json(u) FROM t LEFT JOIN t AS u ON true",
        "CREATE INDEX ON t ((t::text))",
        "SELECT greatest('a'::tsquery, 'b')",
        "EXPLAIN (ANALYZE, BUFFERS) SELECT 1",
        "EXPLAIN (FORMAT JSON) SELECT 1",
    ],
)
def test_what_would_be_nearly_right_is_refused(sql, text):
    with pytest.raises(sqlite3.NotSupportedError):
        sql.execute(text)


@pytest.mark.parametrize(
    ("text", "expected"),
    {
        "ALTER TABLE t ADD a hstore[]": 3,
        "ALTER TABLE t ALTER object TYPE citext": 3,
        "ALTER TABLE t ADD a jsonpath": 3,
        "ALTER TABLE t ADD CHECK (object IS JSON)": 3,
        "ALTER TABLE t ADD CHECK (object::hstore IS NOT NULL) NOT VALID": 3,
        "CREATE INDEX ON t ((object::citext))": 3,
        "CREATE VIEW v AS SELECT to_json(t) FROM t": 3,
        "CREATE MATERIALIZED VIEW v AS SELECT 1": 3,
        "CREATE VIEW record (hstore) AS SELECT '{}'::jsonb @? '$.citext'::jsonpath": 2,
    }.items(),
)
def test_only_what_earlier_clients_would_misread_raises_the_format(sql, text, expected):
    assert formats.MARKED_FORMATS[sql.execute(f"{text}; PRAGMA application_id").fetchone()[0]] == expected


def test_a_check_of_json_follows_a_column_that_is_named_like_its_keyword(sql):
    sql.execute("ALTER TABLE t ADD CHECK (object IS JSON OBJECT WITH UNIQUE KEYS)")
    sql.execute("ALTER TABLE t RENAME object TO body; ALTER TABLE t ALTER body TYPE varchar(99)")
    sql.execute("UPDATE t SET body = ?", ['{"a": [{"a": 1}]}'])
    for text in ("", "[]", '{"a": NaN}', '{"a": [{"b": 1, "b": 1}]}'):
        with pytest.raises(sqlite3.IntegrityError):
            sql.execute("UPDATE t SET body = ?", [text])


def test_an_analysis_runs_the_statement_once_and_counts_its_rows(sql):
    plan, rows, _ = sql.execute("EXPLAIN ANALYZE UPDATE t SET n = n + 10 WHERE n > ?", [1])
    assert (plan, rows, sql.execute("SELECT sum(n) FROM t").fetchone()) == (("SCAN t",), ("Rows: 2",), (26,))
    *_, rows, (took,) = sql.execute("EXPLAIN (ANALYZE true, FORMAT TEXT) SELECT pg_sleep(0.01) FROM t")
    assert rows == ("Rows: 3",)
    assert float(took.removeprefix("Execution Time: ").removesuffix(" ms")) >= 30


def test_an_application_keeps_its_own_function_with_a_name_of_hstore(sql):
    sql.create_function("slice", 2, lambda text, length: text[:length])
    assert sql.execute("SELECT slice('abc', 2), slice('a=>1'::hstore, '{b}')").fetchone() == ("ab", "")


@pytest.mark.parametrize(("table", "column"), [("quorate_sequences", "name"), ("Quorate_terms_0_words", "term")])
@pytest.mark.parametrize(
    "write", ["INSERT INTO {} ({}) VALUES ('a')", "UPDATE {} SET {} = 'a'", "DELETE FROM public.{}", "TRUNCATE {}"]
)
def test_an_internal_table_cannot_be_written(sql, table, column, write):
    sql.execute("CREATE SEQUENCE s; CREATE INDEX words ON t USING gin (to_tsvector('simple', object))")
    with pytest.raises(sqlite3.Error, match="is an internal table") as caught:
        sql.execute(write.format(table, column))
    assert caught.value.sqlstate == "42501"


@pytest.mark.parametrize("table", ["quorate_tickets", "quorate_terms_of_use", "quorate_sequences_2"])
def test_a_table_of_the_application_may_have_a_similar_name(sql, table):
    assert sql.execute(f"CREATE TABLE {table} (n int); INSERT INTO {table} VALUES (1) RETURNING n").fetchall() == [(1,)]
