"""Views and indexes that the release f88801c7 has compiled give today's answers."""

import contextlib
import sqlite3

import pytest

import quorate.sql
import quorate.sync
from tests.releases.trees import FOURTH, run_python, source_tree

pytestmark = [pytest.mark.real, pytest.mark.slow]

PROGRAM = """
import sys, quorate.sql, quorate.sync
with quorate.sync.open(sys.argv[1]) as db:
    typed = quorate.sql.open(db, "app", dialect="postgresql", autocommit=True)
    typed.execute("CREATE TABLE first (n numeric)")  # it decides the format of the database
    quorate.sql.open(db, "app", autocommit=True).executescript(sys.argv[2])
    typed.executescript(sys.argv[3])
"""
UNTYPED = """
CREATE TABLE u (id integer, j JSON, amount NUMERIC(10, 2));
INSERT INTO u VALUES (1, '{"k": "a", "n": 1}', 2.675), (2, '{"k": {"b": 1, "a": 1e-07}, "n": 2}', 1);
"""
TYPED = """
CREATE TABLE a (x int, id int); CREATE TABLE b (id int, y int); CREATE TABLE c (z int); CREATE TABLE d (id int, w int);
INSERT INTO a VALUES (10, 1); INSERT INTO b VALUES (1, 20); INSERT INTO c VALUES (30); INSERT INTO d VALUES (2, 40);
CREATE EXTENSION pg_trgm; CREATE TABLE seen (id int, at timestamptz); INSERT INTO seen VALUES (1, '2020-01-01 20:00Z');
CREATE VIEW stale AS SELECT extract(day FROM at) AS day, similarity('a', 'a') AS s FROM seen JOIN b USING (id);
CREATE VIEW mistaken AS SELECT extract(day FROM at) AS day, 1 AS s FROM seen JOIN a USING (id);
CREATE VIEW caught AS SELECT (SELECT extract(day FROM at) FROM seen WHERE id < x) AS day, 1 AS s FROM a;
ALTER TABLE seen RENAME id TO x;
CREATE VIEW plain AS SELECT * FROM a JOIN b USING (id);
CREATE VIEW moved AS SELECT * FROM c, a JOIN b USING (id);
CREATE VIEW around AS SELECT * FROM moved;
CREATE VIEW named (p, q, r, s) AS SELECT * FROM c, a NATURAL JOIN b;
CREATE VIEW lost AS SELECT * FROM a JOIN b USING (id), d;
CREATE TABLE grows (v int); INSERT INTO grows VALUES (50);
CREATE VIEW grown AS SELECT * FROM grows, a JOIN b USING (id);
ALTER TABLE grows ADD later int;
CREATE TABLE k (n int); INSERT INTO k VALUES (1), (2), (3); CREATE TABLE one (m int); INSERT INTO one VALUES (1);
CREATE VIEW crossed (m, n) AS SELECT n, one.m FROM k LEFT JOIN one CROSS JOIN one o ON n = one.m;
CREATE VIEW over_crossed AS SELECT * FROM crossed;
CREATE VIEW product AS SELECT n, one.m FROM k JOIN one CROSS JOIN one o ON n = one.m;
CREATE VIEW paged AS (SELECT *, 0 AS m FROM k ORDER BY n LIMIT 2) OFFSET 1;
ALTER TABLE k ADD later int; ALTER TABLE one ADD n int;
CREATE TABLE p (q_r serial PRIMARY KEY); CREATE TABLE p_q (r serial PRIMARY KEY);
CREATE TABLE code (c text COLLATE "C"); INSERT INTO code VALUES ('É'); CREATE UNIQUE INDEX ON code (lower(c));
CREATE TYPE mood AS ENUM ('sad', 'fine');
CREATE TABLE t (id int, f float8, word text, doc text, m mood);
INSERT INTO t VALUES (1, 0, 'sad', '{"k": 7}'), (2, 0.5, 'fine', '{"k": "b"}');
CREATE UNIQUE INDEX ON t (atanh(f)); CREATE INDEX ON t ((sinh(f) * 2)); CREATE INDEX ON t (cosh(f) DESC);
CREATE INDEX ON t (unistr(word)); CREATE INDEX ON t (CAST(word AS mood)); CREATE INDEX ON t ((json(doc) ->> 'k'));
CREATE INDEX ON u ((j ->> 'k')); CREATE INDEX ON u (CAST(j ->> 'n' AS int)); CREATE INDEX ON u (abs(amount));
CREATE INDEX ON u (id) WHERE j ->> 'gone' IS NULL;
"""


@pytest.fixture(scope="module")
def sql(tmp_path_factory):
    path = str(tmp_path_factory.mktemp("old") / "store")
    run_python(source_tree(FOURTH), "-c", PROGRAM, path, UNTYPED, TYPED)
    with (
        quorate.sync.open(path) as db,
        contextlib.closing(quorate.sql.open(db, "app", dialect="postgresql", autocommit=True)) as opened,
    ):
        yield opened


@pytest.mark.parametrize(
    ("view", "row"),
    [
        ("plain", {"id": 1, "x": 10, "y": 20}),
        ("moved", {"z": 30, "id": 1, "x": 10, "y": 20}),
        ("around", {"z": 30, "id": 1, "x": 10, "y": 20}),
        ("named", {"p": 30, "q": 1, "r": 10, "s": 20}),
        ("grown", {"v": 50, "id": 1, "x": 10, "y": 20}),
    ],
)
def test_using_in_an_old_view_applies_to_its_own_join(sql, view, row):
    cursor = sql.execute(f"SELECT * FROM {view}")
    assert [one[0] for one in cursor.description] == list(row)
    assert cursor.fetchall() == [tuple(row.values())]


@pytest.mark.parametrize(
    ("view", "rows"),
    [
        ("crossed", [(1, 1), (2, None), (3, None)]),
        ("over_crossed", [(1, 1), (2, None), (3, None)]),
        ("product", [(1, 1)]),
        ("paged", [(2, 0), (3, 0)]),
    ],
)
def test_the_clauses_of_an_old_view_are_grouped_as_in_postgresql(sql, view, rows):
    assert sql.execute(f"SELECT * FROM {view} ORDER BY 1").fetchall() == rows
    assert sql.execute(f"CREATE TABLE of_{view} AS SELECT * FROM {view}; SELECT * FROM of_{view}").fetchall() == rows


def test_a_name_that_fits_the_ids_of_two_old_tables_means_only_the_first(sql):
    assert sql.execute("SELECT nextval(pg_get_serial_sequence('p', 'q_r'))").fetchall() == [(1,)]
    with pytest.raises(sqlite3.NotSupportedError, match="fits both"):
        sql.execute("SELECT nextval(pg_get_serial_sequence('p_q', 'r'))")


def test_an_old_view_that_has_lost_a_column_must_be_created_again(sql):
    with pytest.raises(sqlite3.NotSupportedError, match="create it again"):
        sql.execute("SELECT * FROM lost")
    sql.execute("DROP VIEW lost; CREATE VIEW lost (id, x, y, other) AS SELECT * FROM a JOIN b USING (id), d")
    sql.execute("ALTER TABLE d ADD x2 int")
    assert sql.execute("SELECT * FROM lost").fetchall() == [(1, 10, 20, 2, 40)]


def test_a_migration_does_not_give_the_names_of_an_old_view_to_other_columns(sql):
    with pytest.raises(sqlite3.NotSupportedError, match="create it again"):
        sql.execute("ALTER TABLE c ALTER z TYPE bigint")


@pytest.mark.parametrize(
    ("rest", "found"),
    [
        ("t WHERE atanh(f) = 0", 1),
        ("t ORDER BY atanh(f) NULLS FIRST LIMIT 1", 1),
        ("t AS other WHERE 1 < sinh(f) * 2", 2),
        ("t WHERE cosh(f) IN (1, 5)", 1),
        ("t WHERE unistr(word) = 'fine'", 2),
        ("t WHERE word::mood > 'sad'", 2),
        ("t WHERE json(doc) ->> 'k' = '7'", 1),
        ("u WHERE j ->> 'k' = 'a'", 1),
        ("u WHERE j ->> 'k' = (SELECT j ->> 'k' FROM u WHERE id = 2)", 2),
        ("u WHERE (j ->> 'n')::int BETWEEN 2 AND 3", 2),
        ("u WHERE id = 2 AND j ->> 'gone' IS NULL", 2),
    ],
)
def test_a_query_uses_an_old_index_on_an_expression(sql, rest, found):
    assert sql.execute(f"SELECT id FROM {rest}").fetchall() == [(found,)]
    assert "INDEX" in sql.execute(f"EXPLAIN SELECT id FROM {rest}").fetchall()[0][0]


def test_an_upsert_finds_an_old_index_on_an_expression(sql):
    assert sql.execute("INSERT INTO t VALUES (3, 0) ON CONFLICT (atanh(f)) DO NOTHING").rowcount == 0


def test_an_old_index_with_another_rounding_does_not_change_an_answer(sql):
    assert sql.execute("SELECT id FROM u WHERE abs(amount) = 2.67").fetchall() == [(1,)]


def test_an_old_column_with_the_order_of_bytes_still_knows_all_letters(sql):
    """It may come from the option `collation=C`, and its index has those letters."""
    assert sql.execute("SELECT c FROM code WHERE lower(c) = 'é'").fetchall() == [("É",)]
    sql.execute('ALTER TABLE code ALTER c TYPE text COLLATE "C"')
    assert sql.execute("INSERT INTO code VALUES ('é') RETURNING upper(c)").fetchall() == [("é",)]


@pytest.mark.parametrize("view", ["stale", "mistaken", "caught"])
def test_a_view_whose_source_has_missed_a_rename_answers_as_before_and_ignores_no_zone(sql, view):
    assert sql.execute(f"SELECT * FROM {view}").fetchall() == [(1, 1)]
    sql.execute("BEGIN; SET LOCAL TIME ZONE 'Asia/Tokyo'")
    with pytest.raises(sqlite3.NotSupportedError, match="create the view again"):
        sql.execute(f"SELECT * FROM {view}")
    sql.execute("ROLLBACK")
