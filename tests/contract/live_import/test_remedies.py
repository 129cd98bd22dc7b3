"""One check names all that a source needs, and the printed SQL and options are enough."""

import re
import shlex

import pytest

from tests.contract.live_import.sites import SHOP
from tests.releases.trees import PREVIOUS, environment_of, source_tree

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

KEYLESS = """CREATE TABLE documents (n int, data json); CREATE TABLE doubled (n int, m int GENERATED ALWAYS AS (2 * n) STORED PRIMARY KEY);
CREATE TABLE parts (n int, data json) PARTITION BY RANGE (n); CREATE TABLE first_part PARTITION OF parts DEFAULT;
CREATE TABLE whole (n int PRIMARY KEY, data json); ALTER TABLE whole REPLICA IDENTITY FULL;
CREATE TABLE visits (n int, note text) WITH (fillfactor = 10); INSERT INTO visits SELECT n, repeat('x', 700) FROM generate_series(1, 200) n;
INSERT INTO documents VALUES (1); INSERT INTO doubled VALUES (1); INSERT INTO parts VALUES (1); INSERT INTO whole VALUES (1)"""
# Reading the bodies finds the first function, and only a refresh finds the second.
VIEWS = """CREATE SCHEMA tools; CREATE FUNCTION tools.one() RETURNS int RETURN 1; SET search_path = public, tools;
CREATE FUNCTION plain() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN one(); END';
CREATE FUNCTION hidden(int, int) RETURNS int LANGUAGE plpgsql AS $$BEGIN EXECUTE 'SELECT one()'; RETURN 2; END$$;
CREATE AGGREGATE last_hidden(int) (SFUNC = hidden, STYPE = int);
CREATE VIEW below AS SELECT plain(), last_hidden(id) FROM accounts; CREATE MATERIALIZED VIEW totals AS TABLE below;
ALTER TABLE accounts ENABLE ROW LEVEL SECURITY"""


@pytest.fixture(scope="module")
def node_count():
    return 1


def run_remedies(site, printed):
    with site.old() as sql:
        sql.execute(re.search("(?s)-- The remedies.*;\n", printed)[0].partition("\nthe source is")[0])


def test_each_table_gets_a_key_with_which_its_updates_arrive(site):
    site.create(KEYLESS)
    printed = site.import_live("--check", status=1)
    assert re.findall('Warning: FULL reads all of "(.*?)"', printed) == ["public.visits"]
    assert "expect about" in printed
    run_remedies(site, printed)

    assert "a stream reads all of public.visits" in site.import_live()
    tables = ("documents", "doubled", "parts", "whole", "visits")
    for connect, command in ((site.old, "switch"), (site.new, "back")):
        with connect() as sql:
            sql.execute(";".join(f"UPDATE {table} SET n = n - 1 WHERE n <= 1" for table in tables))
        site.move(command)

    assert site.rows(" UNION ".join(f"SELECT min(n) FROM {table}" for table in tables)) == ([(-1,)],) * 2
    site.move("abandon")


def test_a_check_goes_on_after_a_missing_option_and_refreshes_the_views(site):
    site.create(f"{SHOP}; {VIEWS}; ALTER DATABASE {site.name} SET search_path = public, tools")

    printed = site.import_live("--check", status=1)

    assert "--bypass-row-security" in printed
    assert "materialized views call public.plain()" in printed
    assert "the refresh of public.totals fails" in printed
    run_remedies(site, printed)
    site.import_live("--bypass-row-security")
    assert site.rows("TABLE totals") == ([(1, 2)],) * 2
    site.move("abandon")


def test_all_tables_are_named_that_must_also_leave_their_rows_behind(site):
    partitions = ";".join(f"CREATE TABLE day_{n} PARTITION OF days FOR VALUES IN ({n})" for n in range(7))
    site.create(
        f"CREATE TABLE days (n int PRIMARY KEY) PARTITION BY LIST (n); {partitions};"
        'CREATE TABLE marks (n int PRIMARY KEY REFERENCES days); CREATE TABLE "Odd notes" (n int PRIMARY KEY REFERENCES marks)'
    )

    options = re.search("Also give (.*)", site.import_live("--check --without-rows days", status=1))[1]

    assert {*shlex.split(options)[1::2]} == {"public.marks", "public.Odd notes", *(f"public.day_{n}" for n in range(7))}
    assert "no obstacles" in site.import_live(f"--check --without-rows days {options}")


def test_a_name_that_no_copy_can_have_is_not_suggested(site):
    site.name = "postgres"
    assert "no copy can be called postgres. Leave it out" in site.import_live("--redirect --name other", status=2)


def test_the_limit_of_the_wal_can_be_raised_after_the_warning(site):
    site.create()
    site.import_live("--wal-limit 40MB")
    with site.old() as open_transaction, site.source.superuser("postgres") as sql:
        open_transaction.execute("BEGIN; INSERT INTO orders DEFAULT VALUES")  # the slot must keep all that follows
        sql.execute("SELECT pg_logical_emit_message(true, '', repeat('x', 21 << 20))")
        assert "with a higher --wal-limit" in site.move("status", status=1)
        site.wait_for_problem("the move gives up at 40.0 MiB")
        assert "with a higher --wal-limit" in site.move("compare")

        site.import_live("--wal-limit 1GB")

        sql.execute("SELECT pg_logical_emit_message(true, '', repeat('x', 21 << 20))")
        assert "problem" not in site.move("status")
    site.move("abandon")


def test_a_move_that_the_last_release_has_begun_is_switched_and_finished(site):
    site.create()
    variables = shlex.join(f"{name}={value}" for name, value in environment_of(source_tree(PREVIOUS)).items())
    site.rig.cli(f"{variables} python -m {site.import_command()}", timeout_s=180)

    for connect, command in ((site.old, "switch"), (site.new, "back"), (site.old, "switch")):
        with connect() as sql:
            sql.execute("INSERT INTO orders DEFAULT VALUES")
        site.move(command)
    site.move("finish")

    assert site.rows("SELECT id FROM orders ORDER BY 1") == ([(1,), (2,), (3,)],) * 2
    assert site.open_sides()[0] == ["cluster"]
    assert site.traces() == []
