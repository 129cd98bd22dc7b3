"""Searches without accents wrap `unaccent` in a function of their own, and name its dictionary there."""

import contextlib
import sqlite3

import pytest

import quorate.sql
import quorate.sync


@pytest.fixture
def sql():
    with (
        quorate.sync.open(":memory:") as db,
        contextlib.closing(quorate.sql.open(db, "app", dialect="postgresql", isolation_level=None)) as sql,
    ):
        sql.executescript("""CREATE EXTENSION unaccent; CREATE EXTENSION pg_trgm; CREATE TABLE towns (name text);
            CREATE FUNCTION plain(word text) RETURNS text LANGUAGE sql AS $$SELECT unaccent('public.unaccent', word)$$""")
        yield sql


def test_only_the_dictionary_of_the_extension_can_be_named(sql):
    assert sql.execute("SELECT plain('Nîmes'), unaccent('unaccent', NULL)").fetchall() == [("Nimes", None)]
    with pytest.raises(sqlite3.NotSupportedError, match="this dictionary"):
        sql.execute("SELECT unaccent('simple', 'Nîmes')")


@pytest.mark.parametrize("key", ["plain(name) gin_trgm_ops", "to_tsvector('english', plain(name))"])
def test_an_index_on_a_stored_function_is_refused_by_its_name(sql, key):
    with pytest.raises(sqlite3.NotSupportedError, match="the stored function plain"):
        sql.execute(f"CREATE INDEX ON towns USING gin ({key})")
