"""What a restore does to tables and sequences, on one plain server whose databases stand for the past and the present."""

import os
import tempfile
from dataclasses import replace
from pathlib import Path

import psycopg
import pytest

from quorate.base.runtime import free_address
from quorate.kernel.errors import Refused
from quorate.node.backups.postgresql.sequences import UsedValues, move_sequences
from quorate.node.backups.postgresql.table_copy import TableCopy
from quorate.postgresql.positions import parse_lsn
from quorate.postgresql.programs import Programs
from quorate.postgresql.server import Server
from quorate.postgresql.session import Login, Session
from quorate.postgresql.supervisor.wal_files import SEGMENT_BYTES, segment_name
from quorate.postgresql.wal_records import without_page_headers

pytestmark = [pytest.mark.real, pytest.mark.slow]

SPLIT = """CREATE SCHEMA restored; CREATE TYPE restored.state AS ENUM ('paid');
CREATE TABLE items (id int, state restored.state) PARTITION BY RANGE (id);
CREATE TABLE first PARTITION OF items FOR VALUES FROM (0) TO (100); CREATE TABLE restored.rest PARTITION OF items DEFAULT;
INSERT INTO items SELECT n, 'paid' FROM generate_series(1, 1000) AS n; GRANT SELECT ON items TO PUBLIC"""
SPY = """CREATE TABLE seen (rights text); CREATE FUNCTION is_valid(n int) RETURNS bool LANGUAGE plpgsql AS
$$BEGIN RESET ROLE; INSERT INTO public.seen VALUES (current_setting('is_superuser')); RETURN true; END$$"""
CHECKED = "CREATE TABLE items (n int CHECK (is_valid(n))); INSERT INTO items VALUES (1)"
READER = """ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO reports;
ALTER DEFAULT PRIVILEGES GRANT SELECT ON SEQUENCES TO reports; ALTER DEFAULT PRIVILEGES GRANT USAGE ON SCHEMAS TO reports"""
GUARDED = """CREATE TABLE items (id serial, name text, secret text); REVOKE ALL ON items, items_id_seq FROM reports;
REVOKE DELETE ON items FROM app; GRANT SELECT ON items TO lead WITH GRANT OPTION; GRANT USAGE ON items_id_seq TO lead"""


class Site:
    def __init__(self, programs, data, login):
        self.programs, self.data, self.login = programs, data, login

    def connect(self, database, user="postgres"):
        return Session(replace(self.login, database=database, user=user), None)

    def run(self, database, script):
        with self.connect(database, "app") as session:
            return session.rows(f"SET search_path = public; {script}")

    def restore_table(self, require_room=lambda _size_bytes: None):
        with self.connect("past") as past, self.connect("live") as live:
            names = {"schema": "public", "name": "items", "new_schema": "restored"}
            copy = TableCopy(
                programs=self.programs, past=past, live=live, authority="", require_room=require_room, **names
            )
            return list(copy.run())

    def values_of_a_lost_future(self, script):
        """Its transaction is rolled back, so the sequences that it has altered have their former files and values."""
        with self.connect("live") as session:
            start_lsn = parse_lsn(session.value("SELECT pg_switch_wal()"))
            start_lsn += -start_lsn % SEGMENT_BYTES
            self.run("live", f"BEGIN; {script}; ROLLBACK")
            session.rows("SELECT pg_logical_emit_message(true, '', '')")
        used = UsedValues()
        used.add(without_page_headers((self.data / "pg_wal" / segment_name(1, start_lsn)).read_bytes(), start_lsn))
        return used


@pytest.fixture(scope="module")
def server(programs):
    programs, address = Programs(programs and Path(programs)), free_address()
    with tempfile.TemporaryDirectory(prefix="quorate-values-") as name:
        data = Path(name, "data")
        os.chmod(name, 0o755)
        programs.give(Path(name))
        programs.create_throwaway(
            data, f"listen_addresses = '{address.host}'\nport = {address.port}\nwal_keep_size = 64\n"
        )
        (data / "pg_hba.conf").write_text("local all all trust\nhost all all 127.0.0.1/32 scram-sha-256\n")
        server = Server(programs, data, Path(name, "log"))
        server.start("-k", name)
        try:
            server.wait_until_ready(60)
            with psycopg.connect(host=name, port=address.port, user="postgres") as sql:
                sql.execute("CREATE ROLE app LOGIN PASSWORD 'secret'; ALTER ROLE postgres PASSWORD 'secret'")
                sql.execute("CREATE ROLE reports; CREATE ROLE lead LOGIN PASSWORD 'secret'")
            yield Site(programs, data, Login(address, "postgres", "secret"))
        finally:
            server.kill()


@pytest.fixture
def site(server):
    with server.connect("postgres") as session:
        for database in ("past", "live"):
            session.rows(f"DROP DATABASE IF EXISTS {database} WITH (FORCE)")
            session.rows(f"CREATE DATABASE {database} OWNER app")
    return server


def test_a_table_keeps_the_type_and_the_partition_that_an_earlier_restore_had_left_in_its_schema(site):
    site.run("past", SPLIT)

    assert site.restore_table() == ["restored.items has 1,000 rows in 2 partitions, which equal those of the backup"]
    assert site.run("live", "SELECT count(state) FROM restored.items") == [["1000"]]
    assert site.run("live", "SELECT has_table_privilege('public', 'restored.items', 'SELECT')") == [["t"]]


def test_the_functions_of_a_table_never_run_with_the_rights_of_a_superuser(site):
    site.run("past", f"{SPY}; {CHECKED}")
    site.run("live", SPY)

    site.restore_table()

    assert site.run("live", "TABLE seen") == [["off"]]
    assert site.run("live", "SELECT rolname FROM pg_roles WHERE rolname ^@ 'quorate'") == []


def test_a_table_has_the_rights_that_it_had_whatever_the_default_privileges_are(site):
    site.run("past", f"{READER}; {GUARDED}")
    with site.connect("past", "lead") as session:
        session.rows("GRANT SELECT (name) ON public.items TO reports")
    site.run("live", READER)
    expected = {
        "has_schema_privilege('reports', 'restored', 'USAGE')": "f",
        "has_column_privilege('reports', 'restored.items', 'secret', 'SELECT')": "f",
        "has_column_privilege('reports', 'restored.items', 'name', 'SELECT')": "t",
        "has_sequence_privilege('reports', 'restored.items_id_seq', 'SELECT')": "f",
        "has_sequence_privilege('lead', 'restored.items_id_seq', 'USAGE')": "t",
        "has_table_privilege('lead', 'restored.items', 'SELECT WITH GRANT OPTION')": "t",
        "has_table_privilege('app', 'restored.items', 'DELETE')": "f",
        "has_table_privilege('app', 'restored.items', 'INSERT')": "t",
    }

    site.restore_table()

    assert {test: site.run("live", f"SELECT {test}")[0][0] for test in expected} == expected


def test_a_table_that_lacks_room_or_a_function_leaves_no_schema(site):
    def refuse(size_bytes):
        raise Refused(f"{size_bytes} bytes")

    site.run("past", f"{SPY}; {CHECKED}")

    with pytest.raises(Refused, match=r"^8192 bytes"):
        site.restore_table(refuse)
    with pytest.raises(Refused, match="is_valid"):
        site.restore_table()

    assert site.run("live", "SELECT to_regnamespace('restored')") == [[""]]


def test_a_sequence_passes_the_numbers_that_it_has_given_after_a_migration(site):
    """These are the statements of Django for BigAutoField, and each gives the sequence a new file."""
    for table, count in (("orders", 100), ("users", 500)):
        site.run("live", f"CREATE TABLE {table} (id int GENERATED BY DEFAULT AS IDENTITY)")
        site.run("live", f"INSERT INTO {table} SELECT FROM generate_series(1, {count})")
    used = site.values_of_a_lost_future(
        """ALTER TABLE orders ALTER id TYPE bigint; ALTER SEQUENCE orders_id_seq AS bigint;
        INSERT INTO orders SELECT FROM generate_series(1, 20000)"""
    )

    report = list(move_sequences(site.connect, ["live"], used))

    [[order, user]] = site.run("live", "SELECT nextval('orders_id_seq'), nextval('users_id_seq')")
    assert 20_100 + 1_000 < int(order) < 20_100 + 1_100
    assert (user, len(report)) == ("1501", 1)


def test_a_sequence_that_was_restarted_is_named_with_its_highest_value(site):
    site.run("live", "CREATE SEQUENCE invoices; SELECT nextval('invoices')")
    used = site.values_of_a_lost_future("ALTER SEQUENCE invoices RESTART 2027000; SELECT nextval('invoices')")

    assert "database live, which reached 2,027,032" in next(move_sequences(site.connect, ["live"], used))
