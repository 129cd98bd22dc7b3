"""`import --live`, and the switches in both directions, while the source is written."""

import re
from urllib.parse import quote

import psycopg
import pytest

from tests.contract.live_import.sites import ADDRESS, PASSWORD, SHOP, Load
from tests.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

LARGE = "INSERT INTO accounts SELECT n, 0, repeat(md5(n::text), 50) FROM generate_series(21, 6000) AS n"
VARIED = r"""CREATE TYPE mood AS ENUM ('good', 'bad'); CREATE DOMAIN code AS varchar(5) CHECK (VALUE IN ('a', 'b'));
CREATE EXTENSION pg_trgm; CREATE SCHEMA "Odd schema";
CREATE TABLE notes (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, note text, price float8, at timestamptz,
  mood mood, data json, raw bytea, code code, kind varchar(3) CHECK (kind IN ('x', 'y')),
  twice bigint GENERATED ALWAYS AS (2 * id) STORED);
INSERT INTO notes (note, price, at, mood, data, raw)
  SELECT E'é\n\\.\n:x' || n, n / 7.0, now(), 'good', '{"a": [1]}', '\x00ff' FROM generate_series(1, 300) AS n;
CREATE INDEX ON notes USING gin (note gin_trgm_ops);
CREATE TABLE "Odd schema"."a ""b"" | :c \d é" (id serial PRIMARY KEY, "Wide Column" int[]);
CREATE TABLE json (system_user_ int PRIMARY KEY);
CREATE TABLE events (id serial, day date, PRIMARY KEY (id, day)) PARTITION BY RANGE (day);
CREATE TABLE events_2026 PARTITION OF events FOR VALUES FROM ('2026-01-01') TO ('2027-01-01');
CREATE TABLE later_events PARTITION OF events DEFAULT; INSERT INTO events (day) VALUES ('2026-05-05'), ('2028-01-01');
CREATE TABLE parent (a int PRIMARY KEY); CREATE TABLE child (b int PRIMARY KEY) INHERITS (parent);
ALTER TABLE parent ADD c int; INSERT INTO child VALUES (1, 2, 3);
CREATE TABLE audit (what text); ALTER TABLE audit REPLICA IDENTITY FULL;
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN INSERT INTO audit VALUES (TG_OP); RETURN NEW; END$$;
CREATE TRIGGER audit AFTER INSERT OR UPDATE ON events FOR EACH ROW EXECUTE FUNCTION audit();
CREATE UNLOGGED TABLE scratch AS SELECT 1 AS n;
CREATE VIEW recent AS SELECT * FROM events WHERE day > '2027-01-01';
CREATE MATERIALIZED VIEW totals AS SELECT count(*) AS n, 100 / count(*) AS share FROM recent;
CREATE VIEW of_totals AS TABLE totals; CREATE MATERIALIZED VIEW a_doubled AS SELECT 2 * n AS n FROM of_totals;
CREATE MATERIALIZED VIEW unfilled AS SELECT 1 WITH NO DATA;
CREATE SEQUENCE invoices START 40; CREATE SEQUENCE downwards INCREMENT -1"""
CHANGES = r"""INSERT INTO events (day) VALUES ('2029-01-01'); UPDATE events SET day = '2026-02-02' WHERE day = '2028-01-01';
INSERT INTO notes (note) VALUES ('new'); DELETE FROM notes WHERE id = (SELECT min(id) FROM notes); UPDATE parent SET c = c + 1;
TRUNCATE json; INSERT INTO json VALUES (1); INSERT INTO "Odd schema"."a ""b"" | :c \d é" DEFAULT VALUES;
SELECT nextval('downwards'), setval('invoices', (SELECT last_value + 5 FROM invoices), false);
REFRESH MATERIALIZED VIEW totals; REFRESH MATERIALIZED VIEW a_doubled"""
QUERIES = (
    "SELECT id, note, twice FROM notes ORDER BY 1",
    "SELECT tableoid::regclass::text, * FROM events ORDER BY id",
    "SELECT count(*) FROM audit",
    "SELECT a, b, c FROM child",
    "SELECT * FROM totals, a_doubled",
    "SELECT matviewname, ispopulated FROM pg_matviews ORDER BY 1",
    "SELECT last_value, is_called FROM invoices",
    "SELECT sequencename, last_value FROM pg_sequences WHERE schemaname <> 'quorate_move' ORDER BY 1",
)


@pytest.mark.promise("In a move, at most one side accepts writes")
def test_a_shop_moves_in_and_back_under_load(site):
    """One of its tables is large, so the subscription copies it."""
    site.create(f"{SHOP}; ALTER TABLE accounts ADD note text; {LARGE}")
    with Load(site.url(), lambda: site.new_url or site.url()) as load:
        printed = site.import_live()
        assert printed.index("the trigger quorate_fence on 2 tables") < printed.index("creating the tables")
        assert "equal on both sides: 2 tables" in printed
        assert site.open_sides()[0] == ["source"]
        for command, side in (("switch", "cluster"), ("back", "source"), ("switch", "cluster")):
            assert f"the {side} now takes the writes" in site.move(command)
            assert "already" in site.move(command)
            sides, refusal = site.open_sides()
            assert sides == [side]
            assert f"a move has sent them to {site.name} at " in refusal
            load.wait_for_more()
            assert f"writes:   the {side}" in site.move("status")
        assert "equal on both sides" in site.move("compare")
    site.move("finish")

    load.check(site)
    assert site.traces() == []
    assert site.open_sides()[0] == ["cluster"]
    assert "not in a move" in site.move("finish")
    logs = [file for machine in site.rig.machines.values() for file in (machine.log, machine.home / "postgresql.log")]
    assert not [file for file in (*logs, site.source.log) if "s3cret" in file.read_text()]
    assert "s3cret" not in printed


def test_partitions_sequences_and_views_are_right(site):
    site.create(f"{SHOP}; {VARIED}")
    site.import_live("--without-rows scratch")
    for connect, command in ((site.old, "switch"), (site.new, "back"), (site.old, "switch")):
        with connect() as sql:
            sql.execute(CHANGES)
        site.move(command)
        for query in QUERIES:
            of_source, of_cluster = site.rows(query)
            assert of_source == of_cluster, query
    assert site.rows("TABLE scratch") == ([(1,)], [])
    for statement in ("DELETE FROM events", "DELETE FROM later_events", "DELETE FROM recent", "TRUNCATE scratch"):
        assert site.open_sides(statement)[0] == ["cluster"]
    assert "problem" not in site.move("status")
    site.move("compare")
    site.move("finish")


def test_an_open_transaction_cannot_write_after_the_switch(site):
    site.create()
    site.import_live()
    with site.old() as reader:
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT * FROM accounts")
        site.move("switch")
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction, match="a move has sent them to"):
            reader.execute("UPDATE accounts SET n = 1")
    site.move("finish")


def test_one_url_leads_to_the_writer(site):
    site.create()
    printed = site.import_live("--redirect --owner customer")
    url = re.search('MOVING_DATABASE_URL="(.*)"', printed)[1].replace("PASSWORD", quote(PASSWORD, safe=""))
    assert "s3cret" not in printed
    with Load(url) as load:
        for command, side in (("switch", "cluster"), ("back", "source"), ("switch", "cluster")):
            site.move(command)
            load.wait_for_more()
            assert site.open_sides()[0] == [side]
    site.move("finish")
    load.check(site)
    with psycopg.connect(url) as sql:
        assert sql.info.host != ADDRESS


def test_a_changed_row_is_found_and_copied_again(site):
    site.create()
    site.import_live()
    with site.rig.serving()[0].superuser(site.name) as sql:
        sql.execute("SET session_replication_role = replica; UPDATE accounts SET n = 7 WHERE id = 3")

    assert "public.accounts has other values" in site.move("compare", status=1)
    assert "public.accounts has other values" in site.move("switch", status=1)
    assert "equal on both sides" in site.move("refresh", "--copy-again accounts")
    site.move("abandon")
    assert site.traces() == []
    assert "no database" in site.move("abandon")


@pytest.mark.parametrize("is_switched", [False, True])
def test_a_migration_is_reported_and_then_joins(site, is_switched):
    site.name += str(int(is_switched))
    site.create()
    site.import_live()
    if is_switched:
        site.move("switch")
    writer, follower, command = (site.new, site.old, "back") if is_switched else (site.old, site.new, "switch")
    migration = "ALTER TABLE accounts ADD name text; CREATE TABLE tags (id serial PRIMARY KEY, name text)"
    with writer() as sql:
        sql.execute(f"{migration}; UPDATE accounts SET name = 'n' || id; INSERT INTO tags (name) VALUES ('a')")

    assert "the column name of the table public.accounts is only in" in site.wait_for_problem("only one side")
    assert "the table public.tags is only in" in site.move(command, status=1)
    with follower() as sql:
        sql.execute(migration)
    wait_until(lambda: len(site.open_sides("DELETE FROM tags WHERE false")[0]) == 1, "a fence on the new table")
    assert "public.tags are not part of the move yet" in site.move("status", status=1)
    assert "equal on both sides: 3 tables" in site.move("refresh")
    site.move(command)
    with follower() as sql:
        sql.execute("INSERT INTO tags (name) VALUES ('b')")
    wait_until(lambda: site.rows("TABLE tags ORDER BY 1") == ([(1, "a"), (2, "b")],) * 2, "the new table on both sides")
    site.move("finish")
