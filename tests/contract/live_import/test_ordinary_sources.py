"""What ordinary databases have, and what happens to them during a move."""

import contextlib
import re
import threading
import time
from urllib.parse import quote

import psycopg
import pytest

from tests.contract.live_import.sites import PASSWORD, SHOP

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

CURABLE = """CREATE TABLE rooms (id text NOT NULL, note text); CREATE UNIQUE INDEX by_id ON rooms (id);
CREATE TABLE flags (n int); CREATE UNLOGGED TABLE scratch (n int); CREATE TABLE events (id int PRIMARY KEY, json text);
INSERT INTO events VALUES (1, '{}'); ALTER TABLE events ADD CHECK (id > 0) NOT VALID;
CREATE FUNCTION is_digits(t text) RETURNS bool IMMUTABLE LANGUAGE sql AS $$SELECT t ~ '^[0-9]+$'$$;
CREATE FUNCTION is_iban(t text) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS $$BEGIN RETURN is_digits(substr(t, 3)); END$$;
CREATE FUNCTION is_account(t text) RETURNS bool IMMUTABLE RETURN is_iban(t);
CREATE TABLE payouts (id serial PRIMARY KEY, iban text CHECK (is_account(iban)));
CREATE FUNCTION is_zip(t text) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS $$DECLARE is_so bool;
  BEGIN EXECUTE 'SELECT is_digits($1)' INTO is_so USING t; RETURN is_so; END$$;
CREATE TABLE towns (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, zip text CHECK (is_zip(zip)), room text REFERENCES rooms (id),
  twice int GENERATED ALWAYS AS (2 * id) STORED, since timestamptz DEFAULT now(), share float DEFAULT 0.1, note text DEFAULT E'it''s \\\\ :a');
INSERT INTO rooms VALUES ('a'); INSERT INTO towns (zip, room) VALUES ('123', 'a'), (NULL, NULL);
CREATE TABLE changes (id serial PRIMARY KEY);
CREATE FUNCTION note() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.changes DEFAULT VALUES; END'"""
# The copy of the table takes 4 s in the cluster, and only there.
INDEXED = """CREATE FUNCTION slowly(id int) RETURNS bool LANGUAGE sql AS $$SELECT CASE
  WHEN id % 500 = 0 AND current_setting('session_replication_role') = 'replica' THEN pg_sleep(0.2)::text = '' ELSE true END$$;
CREATE TABLE mails (id int PRIMARY KEY CHECK (slowly(id)), address text UNIQUE, body text);
CREATE INDEX ON mails (md5(body)); INSERT INTO mails SELECT n, n, repeat('x', 1000) FROM generate_series(1, 10000) n"""


@pytest.fixture(scope="module")
def node_count():
    return 1


def test_a_source_moves_and_returns_after_the_printed_remedies(site):
    site.create(f"{SHOP}; {CURABLE}")
    with site.source.superuser(site.name) as sql:
        sql.execute("CREATE EVENT TRIGGER note ON ddl_command_end EXECUTE FUNCTION note()")
        printed = site.import_live("--check", status=1)
        assert 'REPLICA IDENTITY USING INDEX "by_id";' in printed
        assert "some rows of public.towns fails" in printed
        sql.execute("\n".join(re.findall("(?m)^ALTER .*;$", printed)))
    assert re.search("expect about 1 min.*\nno obstacles", site.import_live("--check"))
    assert site.traces() == []

    site.import_live()
    site.move("switch")
    with site.new() as sql:
        sql.execute("INSERT INTO payouts (iban) VALUES ('DE123')")
    site.move("back")

    assert site.rows("SELECT iban FROM payouts") == ([("DE123",)],) * 2
    site.move("abandon")


def test_a_large_table_gets_its_indexes_after_its_rows_and_outlasts_a_timeout_of_the_login(site):
    site.create(INDEXED)
    with site.old() as sql:
        sql.execute(f"ALTER ROLE customer IN DATABASE {site.name} SET statement_timeout = '2s'")

    printed = site.import_live()

    assert re.findall(r"building the index (\S+)", printed) == ["public.mails_address_key", "public.mails_md5_idx"]
    assert "problem" not in site.move("status")
    site.move("switch")
    with site.new() as sql, pytest.raises(psycopg.errors.UniqueViolation):
        sql.execute("INSERT INTO mails VALUES (10001, '7')")
    site.move("finish")


@contextlib.contextmanager
def overlapping(connect, statement):
    is_over = threading.Event()

    def run(delay_s):
        time.sleep(delay_s)
        with connect() as sql:
            while not is_over.is_set():
                sql.execute(f"BEGIN; {statement}; SELECT pg_sleep(1); COMMIT")

    threads = [threading.Thread(target=run, args=[place / 4]) for place in range(4)]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        is_over.set()
        for thread in threads:
            thread.join()


def test_transactions_that_always_overlap_prevent_neither_the_import_nor_its_end(site):
    site.create()
    with overlapping(site.old, "INSERT INTO orders DEFAULT VALUES"):
        assert "equal on both sides" in site.import_live()
    site.move("switch")
    with overlapping(site.new, "SELECT FROM orders"):
        site.move("finish")

    assert site.traces() == []


@pytest.mark.parametrize(
    ("side", "change"),
    [
        ("old", "ALTER TABLE accounts DROP n; ALTER TABLE accounts ADD n int NOT NULL DEFAULT 0"),
        (
            "new",
            "ALTER TABLE accounts DISABLE TRIGGER USER; UPDATE accounts SET n = 0; ALTER TABLE accounts ENABLE TRIGGER USER",
        ),
    ],
    ids=["column", "triggers"],
)
def test_a_change_that_no_stream_carries_stops_the_switch(site, side, change):
    site.name += side
    site.create(f"{SHOP}; UPDATE accounts SET n = 7")
    site.import_live()
    with getattr(site, side)() as sql:
        sql.execute(change)

    assert "public.accounts has other values" in site.move("switch", status=1)
    site.move("abandon")


def test_the_application_keeps_its_settings_if_another_login_imports_and_that_password_may_change(site):
    site.create(owner="plain")
    with site.source.superuser("postgres") as sql:
        right = ", pg_create_subscription" if site.source.version >= 16 else " SUPERUSER"
        sql.execute(f"CREATE ROLE master LOGIN REPLICATION PASSWORD {psycopg.sql.quote(PASSWORD)} IN ROLE plain{right}")
        sql.execute(f"ALTER ROLE plain IN DATABASE {site.name} SET timezone = 'Europe/Oslo'")
        sql.execute("ALTER ROLE master SET work_mem = '900MB'")
        assert "not those of master: work_mem" in site.import_live(user="master")
        site.move("switch")
        sql.execute("ALTER ROLE master PASSWORD 'rotated'")

    with site.new() as sql:
        found = sql.execute("SELECT current_setting('timezone'), current_setting('work_mem') = '900MB'").fetchone()
    assert found == ("Europe/Oslo", False)
    assert "import --live` with the new one" in site.move("back", status=1)
    site.rig.cli(site.import_command(user="master").replace(quote(PASSWORD, safe=""), "rotated"))
    site.move("back")
    site.move("abandon")


def test_the_search_path_of_the_importing_login_is_not_taken_for_that_of_the_server(site):
    site.create(owner="plain")
    with site.source.superuser("postgres") as sql:
        right = ", pg_create_subscription" if site.source.version >= 16 else " SUPERUSER"
        password = psycopg.sql.quote(PASSWORD)
        sql.execute(f"CREATE ROLE admin LOGIN REPLICATION PASSWORD {password} IN ROLE plain{right}")
        sql.execute("ALTER ROLE admin SET search_path = admin, public")
        site.import_live(user="admin")
        assert "has its own search_path" in site.move("switch", status=1)
        sql.execute("ALTER ROLE admin RESET search_path")
    site.move("switch")

    with site.new() as sql:
        assert sql.execute("SHOW search_path").fetchone() == ('"$user", public',)
    site.move("back")
    site.move("abandon")


def test_a_switch_compares_the_settings_and_the_grants_that_have_changed_since_the_import(site):
    site.create()
    site.import_live()
    with site.source.superuser(site.name) as sql:
        for setting in ("timezone = 'america/lima'", "lock_timeout = 5000"):
            sql.execute(f"ALTER ROLE customer IN DATABASE {site.name} SET {setting}")
        sql.execute("CREATE ROLE analyst; GRANT SELECT ON orders TO analyst")

    refusal = site.move("switch", status=1)
    assert "TimeZone is America/Lima in the source" in refusal
    with site.rig.serving()[0].superuser(site.name) as sql:
        sql.execute(re.search("SELECT set_config.*CURRENT;", refusal)[0])
    printed = site.move("switch")

    assert "note: for the application, lock_timeout is 5s in the source, and not set in the cluster\n" in printed
    assert "only in the source, analyst own objects or have privileges" in printed
    with site.new() as sql:
        assert sql.execute("SHOW timezone").fetchone() == ("America/Lima",)
    site.move("finish")


def test_the_moved_tables_stay_closed_beside_an_excluded_schema(site):
    site.create(f"{SHOP}; CREATE SCHEMA other; CREATE TABLE other.notes (n int)")
    site.import_live("--exclude-schema other")
    site.move("switch")

    assert "DROP SCHEMA quorate_move CASCADE" in site.move("finish")

    assert site.open_sides()[0] == ["cluster"]
    with site.old() as sql:
        sql.execute("INSERT INTO other.notes VALUES (1); DROP SCHEMA quorate_move CASCADE")
    assert site.open_sides()[0] == ["source", "cluster"]


def test_a_stream_that_does_not_advance_fails_the_status(site):
    site.create()
    site.import_live()
    assert re.search(r"; [\d.]+ s or .* behind", site.move("status"))
    with site.new() as obstacle, site.old() as sql:
        obstacle.execute("BEGIN; LOCK orders IN SHARE MODE")
        sql.execute("INSERT INTO orders DEFAULT VALUES")

        assert "the cluster is more than 10 s behind" in site.move("status", status=1)
    site.move("abandon")
