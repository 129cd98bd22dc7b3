"""The definitions of others cost a long transaction no replay, and it still sees them."""

import itertools

import pytest

from quorate.sql.concurrent.runs import StatementRun
from tests.unit.sql.test_bystanders import TRIGGER, typed  # noqa: F401  (a fixture)
from tests.unit.sql.test_large_writes import _smaller_limits  # noqa: F401  (a fixture)
from tests.unit.sql.test_row_locks import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811
IMPORT = "INSERT INTO shops (n) SELECT generate_series(1, {})".format
DEFINITIONS = [
    "TRUNCATE notes",
    "CREATE TABLE new (id serial PRIMARY KEY, tags text[], m serial UNIQUE); CREATE INDEX ON new USING gin (tags)",
    "INSERT INTO new (tags) VALUES ('{a}')",
    "ALTER TABLE notes ADD m int DEFAULT 4",
    "CREATE VIEW shown AS SELECT n FROM shops",
    "TRUNCATE new RESTART IDENTITY",
    "ALTER TABLE new RENAME TO newer",
    "ANALYZE notes",
    "DROP TABLE newer; DROP VIEW shown",
]


@pytest.mark.parametrize(("level", "replayed_count"), [("READ COMMITTED", 0), ("REPEATABLE READ", 2 * 605)])
def test_a_stream_of_definitions_costs_at_most_one_visit(typed, level, replayed_count):
    one, other, _ = typed
    one.execute(f"BEGIN ISOLATION LEVEL {level}; {IMPORT(600)}")
    space = one._driver.space
    before = space.replayed_count
    for number, text in enumerate(DEFINITIONS, 1):
        other.execute(text)
        other.execute("INSERT INTO notes VALUES (1)")
        one.execute(IMPORT(5))
        assert one.execute("SELECT count(*) FROM shops").fetchone() == (602 + 5 * number,)
        assert space.replayed_count - before == replayed_count, text
        space.check_invariants()
    one.execute("COMMIT")
    assert other.execute("SELECT sum(m), (SELECT count(*) FROM shops) FROM notes").fetchone() == (36, 647)
    assert other.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


@pytest.mark.parametrize("change", ["TRUNCATE notes", "DELETE FROM notes; ALTER TABLE notes ADD m int"])
@pytest.mark.parametrize(
    "query",
    [
        "SELECT n FROM notes",
        "ROLLBACK TO s; SELECT n FROM notes",
        "SELECT noted()",
        "SELECT start_value FROM pg_sequences WHERE sequencename = 'numbers'",
        "UPDATE shops SET n = 0 WHERE id = 1 RETURNING (SELECT max(notes.n) FROM notes, shops)",
        "CREATE TEMP TABLE own AS SELECT n FROM notes; SELECT n FROM own",
        "CREATE TEMP TABLE own (n int); COMMIT; SELECT n FROM notes",
        "ALTER TABLE sales ADD m int; COMMIT; SELECT n FROM notes",
    ],
)
def test_a_missing_table_has_its_rows_when_they_are_needed(typed, change, query):
    one, other, _ = typed
    other.execute("INSERT INTO notes VALUES (1); CREATE SEQUENCE old")
    other.execute("CREATE FUNCTION noted() RETURNS int LANGUAGE sql STABLE AS 'SELECT n FROM notes'")
    one.execute(f"BEGIN; {IMPORT(110)}; SAVEPOINT s; {IMPORT(1)}")
    other.execute(f"{change}; CREATE SEQUENCE numbers START 7; INSERT INTO notes VALUES (7)")
    one.execute(IMPORT(1))
    assert "notes" in one._driver.space.missing
    assert other.execute("SELECT n FROM notes FOR SHARE").fetchall() == [(7,)]
    assert one.execute(query).fetchall() == [(7,)]
    assert one.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


@pytest.mark.parametrize("definition", ["TRUNCATE notes", "CREATE TABLE new{} (n int)"])
@pytest.mark.parametrize(("text", "count"), [(IMPORT(9), 9), (IMPORT(300), 300), ("UPDATE shops SET n = 0", 2)])
def test_a_statement_ends_although_a_definition_commits_during_each_run(typed, monkeypatch, definition, text, count):
    def start(*arguments, **options):
        real(*arguments, **options)
        number = next(numbers)
        assert number < 15, "it has run too often"
        other.execute(definition.format(number))

    one, other, _ = typed
    other.execute(TRIGGER)
    real = StatementRun.start
    numbers = itertools.count()
    monkeypatch.setattr(StatementRun, "start", start)
    assert one.execute(text).rowcount == count
