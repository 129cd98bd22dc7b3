"""Definitions give the rows, the error codes and the schema that they give in PostgreSQL."""

import contextlib
import json
import random
import sqlite3
from pathlib import Path

import psycopg
import pytest

import quorate.sql
import quorate.sync
from quorate.sqlbase.syntax.reader import Reader
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]

_, *PARAGRAPHS = Path(__file__).with_name("definitions.sql").read_text().split("\n\n")
SCRIPTS = {lines[0][3:]: lines[1:] for lines in map(str.splitlines, PARAGRAPHS)}
OWN = "JOIN pg_class t ON t.oid = {} WHERE t.relnamespace = 'public'::regnamespace AND t.relkind = 'r'"
COLUMNS = f"""SELECT t.relname, attname, format_type(atttypid, atttypmod), NOT attnotnull, col_description(t.oid, attnum)
    FROM pg_attribute {OWN.format("attrelid")} AND attnum > 0 AND NOT attisdropped ORDER BY 1, attnum"""
NAMES = f"""SELECT t.relname, conname, convalidated, condeferred FROM pg_constraint {OWN.format("conrelid")} AND contype <> 'n'
    UNION SELECT t.relname, i.relname, NULL, indisunique FROM pg_index JOIN pg_class i ON i.oid = indexrelid
    {OWN.format("indrelid")} AND NOT indisprimary"""


@pytest.fixture
def ours(postgresql):
    postgresql.execute("ROLLBACK; DROP SCHEMA public CASCADE; CREATE SCHEMA public")
    with (
        quorate.sync.open(":memory:") as db,
        contextlib.closing(quorate.sql.open(db, "app", dialect="postgresql", isolation_level=None)) as sql,
    ):
        yield sql


def outcome(connection, text):
    try:
        cursor = connection.execute(text)
        rows = cursor.fetchall() if cursor.description else []
        return [[json.dumps(one) if isinstance(one, dict) else str(one) for one in row] for row in rows]
    except (psycopg.Error, sqlite3.Error) as error:
        print("   ", repr(error))
        code = getattr(error, "sqlstate", None)
        return code, error.diag.constraint_name if code in ("23503", "23505", "23514", "23P01") else None


def both(ours, postgresql, text):
    """Return both outcomes. An error takes back only its statement."""
    print(text)
    with postgresql.transaction() if ours.in_transaction and " " in text else contextlib.nullcontext():
        if isinstance(expected := outcome(postgresql, text), tuple) and ours.in_transaction and " " in text:
            raise psycopg.Rollback
    return outcome(ours, text), expected


def assert_same_schema(ours, postgresql):
    catalog = ours._catalog()
    tables = [one for one in map(catalog.describe, catalog.names()) if one.kind == "table"]
    columns = [(t.name, c.name, c.enum or c.type, c.is_nullable, c.comment or None) for t in tables for c in t.columns]
    assert columns == [
        (table, name, kind.strip("[]") if kind.strip("[]") in catalog.enums() else Reader(kind).type(), *rest)
        for table, name, kind, *rest in postgresql.execute(COLUMNS)
    ]
    names = {(t.name, one.name, one.is_valid, one.is_deferred) for t in tables for one in t.constraints}
    names |= {(t.name, one.name, None, one.is_unique) for t in tables for one in t.all_indexes}
    assert names == {*postgresql.execute(NAMES)}


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_has_the_same_effects(ours, postgresql, name):
    differences = []
    for text in SCRIPTS[name]:
        found, expected = both(ours, postgresql, text)
        differences += [(text, found, expected)] * (found != expected)
        if text.startswith(("ALTER", "DROP", "COMM")) and not differences and not ours._has_local_tables():
            assert_same_schema(ours, postgresql)
    assert not differences, "\n".join(map(str, differences))
    assert ours.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


def random_statement(rng, number, columns, constraints):
    a, b = rng.choices(columns or ["missing"], k=2)
    kind = rng.choice(
        ["smallint", "bigint", "numeric(4,1)", "numeric(9,1)", "numeric(20,2)", "numeric", "varchar(2)", "text"]
    )
    value = rng.choice(["NULL", "1", "-2", "3", "10"])
    action = rng.choice(
        [
            f"ADD c{number} {kind} DEFAULT {value} {rng.choice(['', '', 'NOT NULL', 'UNIQUE'])}",
            f"ADD c{number} {kind}",
            f"DROP {a}",
            f"RENAME {a} TO c{number}",
            f"ALTER {a} TYPE {kind}",
            f"ALTER {a} TYPE {kind} USING {rng.choice([a, a, b])}::{kind}",
            f"ALTER {a} {rng.choice(['SET NOT NULL', 'DROP NOT NULL', 'DROP DEFAULT', f'SET DEFAULT {value}'])}",
            f"ADD UNIQUE {rng.choice(['', 'NULLS NOT DISTINCT'])} ({a}) {rng.choice(['', 'DEFERRABLE'])}",
            f"ADD CHECK ({a}::numeric < 11 OR {b} IS NULL)",
            f"DROP CONSTRAINT {rng.choice(constraints or ['missing'])}",
        ]
    )
    statements = {
        f"ALTER TABLE t {action}": 10,
        f"INSERT INTO t (id, {a}) VALUES ({number}, {rng.choice([value, 1.25, 40_000, number])})": 4,
        f"UPDATE t SET {a} = {rng.choice([value, 'DEFAULT'])} WHERE id % 3 = {number % 3}": 2,
        f"CREATE INDEX i{number} ON t (lower({a}::varchar(9)), {b} DESC) WHERE {b} IS NOT NULL": 1,
        rng.choice(["BEGIN", "BEGIN", "COMMIT", "ROLLBACK"]): 2,
    }
    return rng.choices(list(statements), list(statements.values()))[0]


@pytest.mark.parametrize("seed", search(range(40), quick_count=2))
def test_random_alterations_keep_the_same_rows(ours, postgresql, seed):
    rng = random.Random(seed)
    both(ours, postgresql, "CREATE TABLE t (id int PRIMARY KEY, a int, b text)")
    for number in range(100):
        table = ours._catalog().describe("t")
        text = random_statement(
            rng, number, [one.name for one in table.columns[1:]], [one.name for one in table.constraints]
        )
        if " " in text or ours.in_transaction != (text == "BEGIN"):
            found, expected = both(ours, postgresql, text)
            assert bool(found) == bool(expected)  # of several errors, each side may report another
            assert outcome(ours, query := "SELECT * FROM t ORDER BY id") == outcome(postgresql, query)
    assert_same_schema(ours, postgresql)
    assert ours.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
