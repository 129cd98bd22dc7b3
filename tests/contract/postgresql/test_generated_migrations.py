"""Generated migrations of tables with rows have PostgreSQL's results, with and without the ways around a parse."""

import contextlib
import random

import pytest

import quorate.sql
from quorate.sql.typed.schema import recreation
from tests.contract.postgresql.outcomes import outcome
from tests.releases.test_row_locks import node  # noqa: F401  (a fixture)
from tests.releases.trees import FOURTH, run_python, source_tree
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]

SCHEMA = """SET TIME ZONE 'Asia/Tokyo';
CREATE TABLE a (id serial PRIMARY KEY, n int DEFAULT 1 CHECK (n > 0), tags int[] DEFAULT '{1}', up int REFERENCES a);
CREATE TABLE b (id serial PRIMARY KEY, n int DEFAULT 2, up int DEFAULT 1 REFERENCES a ON DELETE CASCADE);
CREATE TABLE c (id serial, n int DEFAULT 3, up int DEFAULT 2 REFERENCES a ON DELETE SET NULL, PRIMARY KEY (id, n));
CREATE TABLE d (id serial PRIMARY KEY, n int DEFAULT 4, up int REFERENCES b ON DELETE CASCADE);
CREATE INDEX ON a USING gin (tags);
CREATE VIEW v AS SELECT a.n, b.n AS m FROM a JOIN b ON b.up = a.id; CREATE VIEW w AS SELECT m FROM v;
CREATE VIEW one AS SELECT 1 AS n; CREATE VIEW nested AS SELECT y.n FROM one x, one y JOIN one z USING (n);
INSERT INTO a (n) VALUES (5), (6), (7); INSERT INTO b (up) VALUES (1), (3); INSERT INTO c (n) VALUES (8)"""
FORMS = """ALTER TABLE {table} RENAME TO {new}
ALTER TABLE {table} RENAME {column} TO {new}
ALTER TABLE {table} RENAME {key} TO {new}
ALTER TABLE {table} ADD {new} int DEFAULT {number}
ALTER TABLE {table} ADD {new} int REFERENCES {other} ON DELETE CASCADE
ALTER TABLE {table} ADD {new} int DEFAULT 5; ALTER TABLE {table} ALTER {new} TYPE bigint USING {key} + {number}
ALTER TABLE {table} ALTER {column} SET DEFAULT {number}
ALTER TABLE {table} ADD CHECK ({column} < 900) NOT VALID
ALTER TABLE {table} ADD UNIQUE ({column}, {key})
ALTER TABLE {table} DROP {column}
CREATE INDEX i ON {table} (({column} + 1)) WHERE {key} > 1; ALTER INDEX i RENAME TO {new}
CREATE VIEW {new} AS SELECT x.{column} FROM {table} x, {other} y
BEGIN; ALTER TABLE {table} RENAME {column} TO gone; ALTER TABLE {table} RENAME TO gone; ROLLBACK
COMMENT ON TABLE {table} IS 'x'
INSERT INTO {table} ({key}) VALUES ({step} + 100)
DELETE FROM {table} WHERE {key} % 3 = {number}""".splitlines()
# The date makes each query compile the source of the view, in which the rename gives a name a second meaning.
FORMS.append("""ALTER TABLE {other} ADD {new} int DEFAULT 77;
CREATE VIEW v{step} AS SELECT (SELECT max({new} + x.{column}) FROM {table} x) AS m, current_date > '2020-01-01' AS late
FROM {other}; ALTER TABLE {table} RENAME {column} TO {new}""")
RELATIONS = """SELECT quote_ident(relname) FROM pg_class
    WHERE relnamespace = 'public'::regnamespace AND relkind::text = ANY (%s) ORDER BY oid"""
COLUMNS = """SELECT quote_ident(attname) FROM pg_attribute
    WHERE attrelid = %s::regclass AND attnum > 0 AND atttypid IN (20, 23) ORDER BY attnum"""
STORED = ("SELECT type, name, tbl_name, sql FROM sqlite_schema", "SELECT * FROM sqlite_sequence ORDER BY 1")
RELEASED = """
import sys, quorate.sql
sql = quorate.sql.open(sys.argv[1], dialect="postgresql", autocommit=True)
for text in sys.argv[2:]:
    print(sql.execute(text).fetchall())
"""


@pytest.fixture(scope="module")
def previous():
    return source_tree(FOURTH)


def names(postgresql, query, argument):
    return [name for (name,) in postgresql.execute(query, [argument])]


def next_statement(dice, postgresql, step):
    table, other = dice.sample(names(postgresql, RELATIONS, ["r"]), 2)
    key, *columns = names(postgresql, COLUMNS, table)
    new = dice.choice(["x{}", '"X {}"', '"é""{}"']).format(step)
    if not columns:
        return f"ALTER TABLE {table} ADD {new} int"
    return dice.choice(FORMS).format(
        table=table, other=other, key=key, column=dice.choice(columns), new=new, number=dice.randint(1, 2), step=step
    )


@pytest.mark.parametrize("seed", search(range(1, 21), quick_count=1))
def test_rows_and_definitions_are_right_also_for_the_last_release(postgresql, seed, node, monkeypatch):  # noqa: F811
    dice = random.Random(seed)
    node.start(node.previous)
    postgresql.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
    with contextlib.ExitStack() as stack:
        sql, plain = (
            stack.enter_context(contextlib.closing(quorate.sql.open(url, dialect="postgresql", autocommit=True)))
            for url in (f"{node.url}/app", f"{node.url}/plain")
        )
        text = SCHEMA
        for step in range(40):
            expected = outcome(postgresql, text)
            for connection, entry_count_min in ((sql, 0), (plain, 10_000)):
                monkeypatch.setattr(recreation, "_ENTRY_COUNT_MIN", entry_count_min)
                assert outcome(connection, text) == expected, text
            for query in STORED:
                assert sql.execute(query).fetchall() == plain.execute(query).fetchall(), text
            queries = [f"SELECT * FROM {name} ORDER BY 1" for name in names(postgresql, RELATIONS, ["r", "v"])]
            rows = [outcome(postgresql, one) for one in queries]
            assert [outcome(sql, one) for one in queries] == rows, text
            text = next_statement(dice, postgresql, step)
        assert sql.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
    printed = run_python(node.previous, "-c", RELEASED, f"{node.url}/app", "PRAGMA integrity_check", *queries)
    assert printed.decode().splitlines() == ["[('ok',)]", *rows]
