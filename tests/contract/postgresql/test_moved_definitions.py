"""After a move in either direction, later statements have the same results, or the move has named the difference."""

import psycopg
import pytest

from tests.contract.postgresql.generator import definitions
from tests.contract.postgresql.generator.scopes import Dice
from tests.contract.postgresql.server import new_database
from tests.contract.postgresql.test_moving import SHOP, check, db, ours, shell, source  # noqa: F401  (fixtures)
from tests.searches import search

# ruff: noqa: F811

pytestmark = [pytest.mark.real, pytest.mark.slow]

MIGRATED = """CREATE TABLE django_migrations (app text, name text); INSERT INTO django_migrations VALUES ('a', '0001');
CREATE TABLE t (id serial PRIMARY KEY, price numeric(9, 2), state text DEFAULT 'new', n int CHECK (n > 0));
CREATE INDEX by_n ON t (n); CREATE VIEW v AS SELECT id FROM t; CREATE TYPE size AS ENUM ('S'); CREATE SEQUENCE s;
CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN new; END';
CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION f();"""
CHANGES = {
    "column price of t": "ALTER TABLE t ALTER price TYPE numeric(9, 4)",
    "column state of t": "ALTER TABLE t ALTER state SET DEFAULT 'open'",
    "column n of t": "ALTER TABLE t ALTER n SET NOT NULL",
    "constraint t_n_check of t": "ALTER TABLE t DROP CONSTRAINT t_n_check, ADD CHECK (n > 5)",
    "index by_n": "DROP INDEX by_n; CREATE UNIQUE INDEX by_n ON t (n)",
    "view v": "CREATE OR REPLACE VIEW v AS SELECT id FROM t WHERE id > 1",
    "the list of options of view v": "ALTER VIEW v SET (check_option = local)",
    "type size": "ALTER TYPE size ADD VALUE 'L'",
    "sequence s": "ALTER SEQUENCE s INCREMENT 50",
    "the sequence of column id of t": "ALTER SEQUENCE t_id_seq RENAME TO earlier_id_seq",
    "function f": "CREATE OR REPLACE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'",
    "trigger g of t": "ALTER TABLE t DISABLE TRIGGER g",
}


def drift(result):
    lines = [line for line in check(result).stderr.splitlines() if "` in the source" in line]
    return dict(line.removeprefix("note: ").split(" has ", 1) for line in lines)


def numbers(run, tables):
    found = []
    for table in tables:
        insert = f"INSERT INTO {table} VALUES (DEFAULT), (DEFAULT) RETURNING n"
        move = f"SELECT setval(pg_get_serial_sequence('{table}', 'n'), 500)"
        empty = f"DELETE FROM {table}"  # a cycle would repeat a key
        found += [run(text) for text in (insert, empty, move, insert, f"TRUNCATE {table} RESTART IDENTITY", insert)]
    return found


def runner(connection):
    def run(text):
        cursor = connection.execute(text)
        return cursor.fetchall() if cursor.description else []

    return run


@pytest.mark.parametrize("is_migrated", [False, True])
@pytest.mark.parametrize("seed", search(range(10), quick_count=1))
def test_generated_sequences_give_the_same_numbers_after_each_move(shell, source, ours, postgresql, seed, is_migrated):
    dice = Dice(seed)
    tables = [f"t{number}" for number in range(12)]
    script = ";".join(text for table in tables for text in definitions.numbered_table(dice, table))
    if is_migrated:
        ours(script)
    assert drift(shell("--import", source(script))) == {}
    assert numbers(ours, tables) == numbers(runner(postgresql), tables)
    with new_database() as url, psycopg.connect(url) as other:
        assert drift(shell("--export", url)) == {}
        assert numbers(runner(other), tables) == numbers(runner(postgresql), tables)


@pytest.mark.parametrize("seed", search(range(10), quick_count=1))
def test_exactly_the_definitions_that_differ_are_named(shell, source, ours, seed):
    ours(MIGRATED)
    url = source(MIGRATED)
    some = set(Dice(seed).sample(list(CHANGES), 5)) - {"the list of options of view v"}
    source(";".join(text for what, text in CHANGES.items() if what in some))
    assert drift(shell("--import", url)).keys() == some
    source(";".join(text for what, text in CHANGES.items() if what not in some))
    assert drift(shell("--export", url)).keys() == CHANGES.keys()


def test_equal_schemas_get_no_note(shell, source, ours):
    ours(SHOP)
    assert drift(shell("--import", source(SHOP), "--replace")) == {}


def test_a_migration_that_the_target_lacks_is_not_recorded_as_done(shell, source, ours):
    ours(MIGRATED)
    url = source(MIGRATED + "INSERT INTO django_migrations VALUES ('a', '0002'), ('removed', '0001')")
    listed = shell("--import", source("ALTER TABLE t ADD UNIQUE (n)")).stderr
    assert "the migration a.0002: only the source has had it" in listed
    assert ours("SELECT name FROM django_migrations") == [("0001",)]
    ours("ALTER TABLE t ADD UNIQUE (n)")
    check(shell("--import", url))


def test_a_removed_migration_stops_no_import_for_other_names_or_the_tables_of_other_apps(shell, source, ours):
    both = MIGRATED + "CREATE TABLE b_post (n int); INSERT INTO django_migrations VALUES ('b', '0001');"
    ours(both)
    source(both + "INSERT INTO django_migrations VALUES ('a', '0042'); CREATE INDEX ON b_post (n)")
    source("ALTER INDEX by_n RENAME TO old_n; ALTER TABLE t RENAME CONSTRAINT t_n_check TO old_check")
    check(shell("--import", source("ALTER SEQUENCE t_id_seq RENAME TO old_id_seq")))
