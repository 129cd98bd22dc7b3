"""A move finds its targets by name. It copies all that has another name or kind there, or stops and lists it."""

import sqlite3

import psycopg
import pytest

from tests.contract.postgresql.generator import definitions
from tests.contract.postgresql.generator.scopes import Dice
from tests.contract.postgresql.server import new_database
from tests.contract.postgresql.test_moved_definitions import runner
from tests.contract.postgresql.test_moving import check, db, ours, shell, source  # noqa: F401  (fixtures)
from tests.searches import search

# ruff: noqa: F811

pytestmark = [pytest.mark.real, pytest.mark.slow]

LONG = "é" * 40


@pytest.fixture(params=["--import", "--export"])
def sides(request, shell, source, ours, postgresql):
    """Return what runs statements in the source, the same for the target, and the move."""
    url = source("SELECT 1")
    runs = [runner(postgresql), ours]
    if request.param == "--export":
        runs.reverse()
    return *runs, lambda *options: shell(request.param, url, *options)


@pytest.mark.parametrize("seed", search(range(3), quick_count=1))
def test_generated_tables_arrive_with_their_positions_or_are_listed(sides, seed):
    old, new, move = sides
    dice = Dice(seed)
    names = [f"x{letter}" + dice.choice(["", "", "", "", LONG]) for letter in "abcdefghijklmnop"]
    taken = dice.sample(names, 2)
    for name in names:
        old(f"{definitions.counterpart(dice, name)}; INSERT INTO {name} VALUES (DEFAULT), (DEFAULT)")
        new(f"CREATE TYPE {name} AS ENUM ()" if name in taken else definitions.counterpart(dice, name))
    assert "Nothing was changed" in str(move().exception)
    listed = check(move("--partial")).stderr
    for name in names:
        if name in taken or name.endswith(LONG):
            assert f"cannot copy table {name[:2]}" in listed or f"cannot copy the content of {name}" in listed
        else:
            new(f"INSERT INTO {name} DEFAULT VALUES")
            assert new(f"SELECT n FROM {name} ORDER BY n") == [(1,), (2,), (3,)], name


def test_a_shared_sequence_gets_the_furthest_position(sides):
    old, new, move = sides
    old("CREATE TABLE t (a serial, b serial); SELECT setval('t_a_seq', 70), setval('t_b_seq', 7)")
    new("CREATE SEQUENCE s; CREATE TABLE t (a int DEFAULT nextval('s'), b int DEFAULT nextval('s'))")
    check(move())
    assert new("SELECT nextval('s')") == [(71,)]


def test_a_migration_does_not_overlook_a_shortened_name(shell, source, ours):
    url = source(f"CREATE TABLE t (n int CONSTRAINT c{LONG} CHECK (n > 0)); CREATE INDEX {LONG} ON t (n)")
    check(shell("--import", url))
    for text in (f"DROP INDEX IF EXISTS {LONG}", f"ALTER TABLE t DROP CONSTRAINT IF EXISTS c{LONG}"):
        with pytest.raises(sqlite3.NotSupportedError, match="first 63 bytes"):
            ours(text)
    ours(f"CREATE INDEX IF NOT EXISTS own{LONG} ON t (n); DROP INDEX IF EXISTS own{LONG}")


def test_comments_and_values_of_similar_types_return(shell, source):
    url = source("""CREATE TABLE t (id int PRIMARY KEY, up int REFERENCES t, days interval day[], kind "char");
        INSERT INTO t VALUES (1, 1, '{3 days}', ''); CREATE INDEX i ON t (up);
        CREATE VIEW v AS SELECT id FROM t; CREATE MATERIALIZED VIEW m AS SELECT id FROM t""")
    objects = ["COLUMN m.id", "COLUMN v.id", "CONSTRAINT t_pkey ON t", "CONSTRAINT t_up_fkey ON t", "INDEX i"]
    objects += ["MATERIALIZED VIEW m", "VIEW v"]
    source(";".join(f"COMMENT ON {one} IS '{one}'" for one in objects))
    notes = check(shell("--import", url)).stderr
    assert "column days of t is copied as interval[]" in notes
    assert "column kind of t is copied as text" in notes
    with new_database() as other, psycopg.connect(other, autocommit=True) as server:
        for _ in range(2):
            check(shell("--export", other, "--replace"))
            comments = server.execute("SELECT description FROM pg_description WHERE objoid > 16383")
            assert sorted(text for (text,) in comments) == objects
            assert server.execute("SELECT days::text, kind FROM t").fetchall() == [('{"3 days"}', "")]


def test_the_end_of_a_slice_is_not_taken_for_a_named_parameter(ours, postgresql):
    query = "SELECT a[:CASE WHEN n > 0 THEN n END], a[:abs(n) - 1], a[: n] FROM (SELECT ARRAY[4, 5, 6] a, 2 n) s"
    assert ours(query) == postgresql.execute(query).fetchall()


@pytest.mark.parametrize("text", ["CREATE TABLE t (d interval day)", "SELECT 1 FROM pg_class TABLESAMPLE system (1)"])
def test_a_missing_form_is_refused_by_name(ours, text):
    with pytest.raises(sqlite3.NotSupportedError, match=r"DAY|TABLESAMPLE"):
        ours(text)
