"""A definition goes over the other tables as seldom as it can."""

import contextlib

import pytest

import quorate.sql
import quorate.sync
from quorate.sql.typed.schema.catalog import Catalog


@pytest.fixture
def sql():
    with (
        quorate.sync.open(":memory:") as db,
        contextlib.closing(quorate.sql.open(db, "app", dialect="postgresql", autocommit=True)) as sql,
    ):
        sql.execute(";".join(f"CREATE TABLE t{n} (id serial PRIMARY KEY, n int)" for n in range(60)))
        yield sql


@pytest.mark.parametrize(
    "text", ["CREATE TABLE u (id serial PRIMARY KEY, t int REFERENCES t1)", "CREATE INDEX ON t1 (n)"]
)
def test_a_definition_lists_the_schema_once(sql, monkeypatch, text):
    calls = []
    build = Catalog.__init__
    monkeypatch.setattr(Catalog, "__init__", lambda *given: calls.append(1) or build(*given))
    sql.execute(text)
    assert len(calls) == 1


def test_sqlite_does_not_parse_the_schema_that_it_has_committed(sql):
    sql.execute("CREATE TABLE u (n int)")
    steps = []
    sql.engine.set_progress_handler(lambda: steps.append(1) or False, 1, id="test")
    assert sql.engine.execute("SELECT * FROM u").fetchall() == []
    assert len(steps) < 60
