"""Names and aggregates belong to the same queries as in PostgreSQL, and volatile functions run for the same rows."""

import contextlib
import sqlite3
from pathlib import Path

import psycopg
import pytest

import quorate.sql
import quorate.sync
from quorate.sqlbase.syntax.parser import Parser

SCHEMA = """
CREATE SEQUENCE s;
CREATE TABLE a (id int PRIMARY KEY, g int, n numeric(6, 2), name text);
CREATE TABLE b (id int PRIMARY KEY, g int, w int);
CREATE VIEW numbered AS SELECT id, nextval('s') AS x FROM a;
CREATE VIEW over_numbered AS SELECT id FROM numbered;
CREATE VIEW united AS SELECT id FROM a UNION ALL SELECT id FROM b;
INSERT INTO a VALUES (1, 1, 10, 'elm'), (2, 2, 9.5, 'Birch'), (3, 1, -1, 'ash'),
  (4, 2, 100, 'Fir'), (5, NULL, NULL, 'cedar');
INSERT INTO b VALUES (1, 2, 5), (2, 2, 50), (7, 1, NULL)
"""


def statements_in(name):
    return Path(__file__).with_name(name).read_text().splitlines()[1:]


@pytest.fixture(scope="module")
def sql():
    with (
        quorate.sync.open(":memory:") as db,
        contextlib.closing(quorate.sql.open(db, "app", dialect="postgresql", autocommit=True)) as opened,
    ):
        opened._become_strict()
        yield opened.execute(SCHEMA).connection


@pytest.fixture(scope="module")
def peer(postgresql):
    return postgresql.execute(SCHEMA).connection


def answer(connection, text):
    connection.execute("BEGIN")
    try:
        cursor = connection.execute(text)
        rows = list(map(repr, cursor))
        is_ordered = getattr(Parser(text).statement(), "order", ())
        return [one[0] for one in cursor.description], rows if is_ordered else sorted(rows)
    finally:
        connection.execute("ROLLBACK")


def answer_and_calls(connection, text):
    connection.execute("SELECT setval('s', 1, false)")
    return answer(connection, text), connection.execute("SELECT nextval('s') - 1").fetchone()


def error_of(connection, text):
    with pytest.raises((sqlite3.Error, psycopg.Error)) as caught:
        answer(connection, text)
    return caught.value.sqlstate


@pytest.mark.parametrize("line", statements_in("scopes.sql"))
def test_names_and_aggregates_mean_what_they_do_in_postgresql(sql, peer, line):
    text, _, sqlstate = line.partition(" -- ")
    if sqlstate:
        assert error_of(sql, text) == error_of(peer, text) == sqlstate
    else:
        assert answer(sql, text) == answer(peer, text)


@pytest.mark.parametrize("text", statements_in("volatile.sql"))
def test_a_volatile_function_runs_as_in_postgresql(sql, peer, text):
    assert answer_and_calls(sql, text) == answer_and_calls(peer, text)


@pytest.mark.parametrize(
    "text",
    [
        "SELECT lag(nextval('s')) OVER (ORDER BY name) FROM a",
        "SELECT string_agg(DISTINCT nextval('s')::text, ',') FILTER (WHERE g = 1) FROM a",
        "SELECT 0 < ANY (SELECT nextval('s') FROM a)",
        "SELECT nextval('s'), random() FROM a ORDER BY 2 LIMIT 1 FOR UPDATE",
        "SELECT row_number() OVER () FROM numbered LIMIT 2",
        "SELECT * FROM (SELECT nextval('s'), row_number() OVER () r FROM a) q WHERE NOT r > (SELECT min(id) FROM b)",
        "SELECT * FROM (SELECT nextval('s'), row_number() OVER ()::bigint AS r FROM a) AS q WHERE r IN (1)",
        "WITH c AS (SELECT * FROM numbered) SELECT id FROM b WHERE id IN (SELECT id FROM c WHERE c.id <= b.id)",
        "SELECT * FROM (SELECT nextval('s'), row_number() OVER (ORDER BY id) AS r FROM a) AS q WHERE r <= 2",
        "SELECT * FROM (SELECT nextval('s'), rank() OVER (PARTITION BY g ORDER BY id) FROM a) AS q WHERE 1 = rank",
        "SELECT * FROM (SELECT * FROM (SELECT row_number() OVER () FROM numbered) p (r)) q WHERE r BETWEEN 1 AND 2",
        "WITH c AS (SELECT * FROM numbered), d AS (SELECT row_number() OVER () r FROM c) SELECT r FROM d WHERE r < 2",
        "WITH c AS (SELECT * FROM numbered) (SELECT x FROM c LIMIT 1) UNION (SELECT x FROM c LIMIT 2)",
        "WITH c AS (SELECT * FROM numbered) SELECT x FROM c UNION ALL SELECT count(*) FROM c LIMIT 1",
        "WITH c AS (SELECT * FROM numbered), d AS (SELECT * FROM c) SELECT * FROM d, d AS e LIMIT 1",
        "WITH c AS (SELECT * FROM numbered) SELECT id FROM b WHERE EXISTS (SELECT 1 FROM c WHERE c.id <= b.id)",
        "WITH c AS (SELECT * FROM numbered) SELECT id FROM b WHERE id >= ANY (SELECT id FROM c)",
        "SELECT * FROM (WITH c AS (SELECT * FROM numbered) SELECT x FROM c UNION ALL SELECT x FROM c) AS q LIMIT 1",
    ],
)
def test_effects_that_would_differ_are_refused_before_they_happen(sql, text):
    sql.execute("SELECT setval('s', 1, false)")
    assert error_of(sql, text) == "0A000"
    assert sql.execute("SELECT nextval('s')").fetchone() == (1,)


def test_two_parameters_are_the_same_key_only_with_the_same_value(sql):
    text = "SELECT id / ?, count(*) FROM a GROUP BY id / ? ORDER BY 1"
    assert sql.execute(text, (3, 3)).fetchall() == [(0, 2), (1, 3)]
    with pytest.raises(sqlite3.ProgrammingError, match="must appear in GROUP BY"):
        sql.execute(text, (2, 3))
