"""A move never harms its source."""

import psycopg
import pytest

from tests.contract.live_import.sites import ADDRESS, PASSWORD, SHOP, Load

pytestmark = [pytest.mark.real, pytest.mark.slow]

UNFIT = """CREATE TABLE keyless (n int); CREATE TABLE deferred (n int PRIMARY KEY DEFERRABLE);
CREATE UNLOGGED TABLE scratch (n int PRIMARY KEY); SELECT lo_from_bytea(0, 'large');
CREATE TABLE documents (n int, data json); ALTER TABLE documents REPLICA IDENTITY FULL;
CREATE TABLE hidden (n int PRIMARY KEY); ALTER TABLE hidden ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE TRIGGER twice BEFORE UPDATE ON hidden FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
ALTER TABLE hidden ENABLE ALWAYS TRIGGER twice; ALTER TABLE accounts ADD CONSTRAINT few CHECK (id < 3) NOT VALID;
CREATE TABLE computed (n int, m int GENERATED ALWAYS AS (n) STORED PRIMARY KEY)"""


def test_all_obstacles_are_listed_before_anything_changes(site):
    site.create(f"{SHOP}; {UNFIT}", owner="plain")
    with site.source.superuser(site.name) as sql:
        sql.execute("CREATE TABLE of_provider (n int PRIMARY KEY)")

    printed = site.import_live(user="plain", status=1)

    for words in (
        "plain does not own public.of_provider",
        "policies hide rows of public.hidden from plain. Make a login for the move alone",
        "unlogged tables public.scratch",
        "public.deferred, public.keyless have no primary key",
        "the columns public.documents.data cannot be compared",
        "public.hidden have triggers with ENABLE ALWAYS",
        "large objects",
        "few of public.accounts are NOT VALID",
        "keys of public.computed have a generated column",
        'ALTER ROLE "plain" REPLICATION',
        "obstacle to the way back: the login may not create a subscription",
    ):
        assert words in printed
    assert 'ALTER TABLE "public"."keyless" REPLICA IDENTITY FULL;' in printed
    assert "s3cret" not in printed
    assert site.traces() == []


def test_a_login_without_the_right_to_subscribe_moves_one_way(site):
    with site.source.superuser("postgres") as sql:
        sql.execute("CREATE ROLE replicator LOGIN REPLICATION")
        sql.execute(
            "UPDATE pg_authid SET rolpassword = (SELECT rolpassword FROM pg_authid WHERE rolname = 'plain') "
            "WHERE rolname = 'replicator'"
        )
    site.create(f"{SHOP}; GRANT ALL ON ALL TABLES IN SCHEMA public TO customer", owner="replicator")
    assert "--one-way" in site.import_live(user="replicator", status=1)
    assert "no obstacles" in site.import_live("--one-way --check", user="replicator")
    assert site.traces() == []

    site.import_live("--one-way", user="replicator")
    assert "way back: none" in site.move("switch")
    assert site.open_sides()[0] == ["cluster"]
    assert "--one-way" in site.move("back", status=1)
    assert "problem" not in site.move("status")
    site.move("finish")
    assert site.traces() == []


def test_a_login_for_the_move_alone_passes_forced_policies(site):
    site.create(
        f"{SHOP}; ALTER TABLE accounts ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;"
        "CREATE POLICY few ON accounts USING (id < 3) WITH CHECK (true)",
        owner="plain",
    )
    with site.source.superuser("postgres") as sql:
        right = ", pg_create_subscription" if site.source.version >= 16 else " SUPERUSER"
        secret = psycopg.sql.quote(PASSWORD)
        sql.execute(f"CREATE ROLE mover LOGIN REPLICATION BYPASSRLS PASSWORD {secret} IN ROLE plain{right}")
    site.import_live(user="mover")
    site.move("switch")
    with site.new() as sql:
        sql.execute("INSERT INTO accounts VALUES (21)")
        assert sql.execute("SELECT count(*) FROM accounts").fetchone() == (2,)
    site.move("back")
    with site.source.superuser(site.name) as sql:
        assert sql.execute("SELECT count(*) FROM accounts").fetchone() == (21,)
    site.move("abandon")
    assert site.traces() == []


def test_a_missing_route_is_named_and_the_password_may_be_in_a_file(site, tmp_path):
    site.create()
    assert "the source cannot stream from the cluster" in site.import_live("--way-back port=1", status=1)
    escaped = PASSWORD.replace("\\", "\\\\").replace(":", "\\:")
    (file := tmp_path / "pgpass").write_text(f"other:*:*:*:wrong\n{ADDRESS}:5432:*:customer:{escaped}\n")
    file.chmod(0o600)
    command = f"PGPASSFILE={file} quorate postgresql import --live 'host={ADDRESS} user=customer dbname={site.name}'"
    assert "follows the source" in site.rig.cli(command)
    site.move("abandon")


def test_a_late_large_object_stops_the_switch(site):
    site.create()
    site.import_live()
    with site.old() as sql:
        sql.execute("SELECT lo_from_bytea(4711, 'large')")
        assert "large objects" in site.move("switch", status=1)
        sql.execute("SELECT lo_unlink(4711)")
    assert site.open_sides()[0] == ["source"]
    site.move("abandon")


def test_a_stream_that_keeps_too_much_wal_is_given_up(site):
    site.create()
    site.import_live("--wal-limit 16MB")
    assert "more than 16.0 MiB" in site.import_live()
    with Load(site.url()) as load, site.old() as sql:
        sql.execute("ALTER TABLE accounts ADD name text")  # the stream stops at the next order
        load.wait_for_more()
        assert 'is missing replicated column: "name"' in site.move("status", status=1)
        sql.execute("CREATE TABLE filler AS SELECT md5(n::text) FROM generate_series(1, 300000) AS n")
        assert "and the limit is 16.0 MiB" in site.wait_for_problem("no longer follows")
        assert sql.execute("SELECT FROM pg_replication_slots WHERE database = current_database()").fetchall() == []
        load.wait_for_more()
    assert load.errors == []
    assert "move abandon" in site.move("status", status=1)
    site.move("abandon")
    assert site.traces() == []
