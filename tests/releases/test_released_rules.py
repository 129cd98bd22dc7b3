"""What release 0.3.0 accepted stays accepted under its names, while a strict session has PostgreSQL's errors."""

import sqlite3

import pytest

from tests.releases.trees import FOURTH, run_python, source_tree
from tests.unit.sql.test_typed_schemas import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811
SCHEMA = """CREATE TYPE stage AS ENUM ('open', 'paid'); CREATE TABLE bills (id int PRIMARY KEY, s stage, n int);
    CREATE INDEX ON bills (s); INSERT INTO bills VALUES (1, 'open', 1), (2, 'paid', 2), (3, NULL, 3);
    CREATE SEQUENCE q; CREATE TABLE log (n int)"""
UPSERT = "INSERT INTO bills (id, n) VALUES (7, 1), (7, 2) ON CONFLICT (id) DO UPDATE SET n = bills.n + excluded.n"
LOCKED = "SELECT id, row_number() OVER () AS place FROM bills WHERE pg_try_advisory_xact_lock(id)"
# Statements, the rows of the last one, and the error of a strict session.
CASES = [
    ([f"{UPSERT} RETURNING n"], [(1,), (3,)], "21000"),
    (
        [
            f"CREATE TRIGGER noted AFTER INSERT ON log BEGIN {UPSERT}; END",
            "INSERT INTO log VALUES (1)",
            "SELECT n FROM bills WHERE id = 7",
        ],
        [(3,)],
        "21000",
    ),
    (["SELECT id FROM bills WHERE s = 'lost'"], [], "22P02"),
    (["SELECT id FROM bills WHERE s NOT IN ('open', 'lost')"], [(2,)], "22P02"),
    (["SELECT id FROM bills WHERE s = ANY ('{open,lost}')"], [(1,)], "22P02"),
    (["SELECT id FROM bills WHERE s = CAST('lost' AS stage)"], [], "22P02"),
    (["SELECT coalesce(s, 'none') FROM bills WHERE id = 3"], [("none",)], "22P02"),
    (["CREATE VIEW v AS SELECT id FROM bills WHERE s <> 'lost'", "SELECT count(*) FROM v"], [(2,)], "22P02"),
    (["SELECT X'ff', length(X'ff00'), X'01' || X'02'"], [(b"\xff", 2, b"\1\2")], "0A000"),
    (["CREATE VIEW v AS SELECT length(X'ff')", "SELECT * FROM v"], [(1,)], "0A000"),
    ([f"{LOCKED} LIMIT 2"], [(1, 1), (2, 2)], "0A000"),
    ([f"SELECT id FROM ({LOCKED}) AS z WHERE place <= 2"], [(1,), (2,)], "0A000"),
    (["WITH w AS (SELECT nextval('q') FROM bills) SELECT * FROM w, w AS v LIMIT 1"], [(1, 1)], "0A000"),
    (["SELECT max(nextval('q')) OVER (ORDER BY id) FROM bills"], [(1,), (2,), (3,)], "0A000"),
    (["SELECT 9 > ALL (SELECT nextval('q') FROM bills)"], [(True,)], "0A000"),
]
PROGRAM = f"""
import quorate.sql, quorate.sync
with quorate.sync.open(":memory:") as db:
    for number, (texts, _, _) in enumerate({CASES!r}):
        sql = quorate.sql.open(db, f"app{{number}}", dialect="postgresql", autocommit=True)
        found = [sql.execute(text).fetchall() for text in [*{SCHEMA!r}.split(";"), *texts]][-1]
        print(found)
        sql.close()
"""


def run(sql, texts):
    return [sql.execute(text).fetchall() for text in texts][-1]


@pytest.mark.slow
@pytest.mark.parametrize(("texts", "rows", "state"), CASES)
def test_only_a_strict_session_refuses_a_statement_that_both_have_compiled(site, texts, rows, state):
    site.typed.execute(SCHEMA)
    site.typed.execute("BEGIN")
    assert run(site.typed, texts) == rows
    site.typed.execute("ROLLBACK")
    strict = site.open(dialect="postgresql", autocommit=True)
    strict._become_strict()
    with pytest.raises(sqlite3.Error) as caught:
        run(strict, texts)
    assert caught.value.sqlstate == state


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.long
def test_these_are_the_rows_of_the_release():
    found = run_python(source_tree(FOURTH), "-c", PROGRAM).decode().splitlines()
    assert found == [repr(rows) for _, rows, _ in CASES]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "state"),
    [
        ("UPDATE bills SET s = CAST('lost' AS stage)", "22P02"),
        ("CREATE TABLE copied AS SELECT CAST('lost' AS stage)", "22P02"),
        ("SELECT id FROM bills WHERE s > 'lost'", "22P02"),
        (f"{UPSERT} + (SELECT max(n) FROM bills)", "21000"),
    ],
)
def test_what_would_be_wrong_is_refused_under_every_name(site, text, state):
    site.typed.execute(SCHEMA)
    with pytest.raises(sqlite3.Error) as caught:
        site.rows(text)
    assert caught.value.sqlstate == state


@pytest.mark.slow
def test_a_stored_function_still_catches_an_unknown_label(site):
    site.typed.execute(f"""{SCHEMA}; CREATE FUNCTION known(word text) RETURNS text LANGUAGE plpgsql AS $$
        BEGIN RETURN word::stage; EXCEPTION WHEN invalid_text_representation THEN RETURN '?'; END $$""")
    assert site.rows("SELECT known('paid'), known('lost')") == [("paid", "?")]
