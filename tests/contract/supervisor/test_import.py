"""`quorate postgresql import`, from a server on which the login is not a superuser, as at a hosting provider."""

import contextlib
import inspect
import re
import tempfile
from functools import partial
from pathlib import Path

import psycopg
import pytest
from msgspec.structs import replace

from quorate.cli import postgresql_import
from quorate.cli.postgresql_access import ask_info, superuser_session
from quorate.kernel.errors import Refused
from quorate.postgresql.imports import comparison
from quorate.postgresql.imports.clients import Clients, choose_clients, installed_clients
from quorate.postgresql.imports.copy import Import
from quorate.postgresql.imports.source import read_facts, source_at
from quorate.postgresql.imports.staging import Staging
from quorate.postgresql.programs import Programs
from quorate.postgresql.server import Server

pytestmark = [pytest.mark.real, pytest.mark.slow]

# The provider's part, and then the customer's.
PROVIDED = """CREATE SCHEMA tools; GRANT USAGE ON SCHEMA tools TO PUBLIC; CREATE EXTENSION pg_trgm SCHEMA tools;
CREATE EXTENSION pg_buffercache; CREATE SCHEMA provider; CREATE TABLE provider.secrets (n int);
CREATE EXTENSION tcn; CREATE TABLE tools.jobs AS SELECT 1 AS n; GRANT SELECT ON tools.jobs TO PUBLIC;
ALTER EXTENSION tcn ADD TABLE tools.jobs;
UPDATE pg_extension SET extconfig = ARRAY['tools.jobs'::regclass], extcondition = '{""}' WHERE extname = 'tcn';
CREATE FUNCTION provider.watch() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
CREATE EVENT TRIGGER watch ON ddl_command_end EXECUTE FUNCTION provider.watch()"""
OWN = r"""CREATE TYPE mood AS ENUM ('good', 'bad');
CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, note text, price float8, at timestamptz,
  mood mood, data jsonb, raw bytea, twice bigint GENERATED ALWAYS AS (2 * id) STORED);
INSERT INTO orders (note, price, at, mood, data, raw)
  SELECT E'é\n\\.\nSET transaction_timeout = 0;\n' || n, n / 7.0, now(), 'good', '{"a": [1]}', '\x00ff'
  FROM generate_series(1, 3000) AS n;
CREATE INDEX ON orders USING gin (note tools.gin_trgm_ops);
CREATE TABLE "Odd ""name"" | é" (id bigint REFERENCES orders, "Wide Column" int[]); CREATE TABLE no_columns ();
INSERT INTO "Odd ""name"" | é" VALUES (1, '{1,NULL}');
CREATE TABLE parts (n int) PARTITION BY RANGE (n); CREATE TABLE first_part PARTITION OF parts DEFAULT;
INSERT INTO parts VALUES (1), (2);
CREATE TABLE parent (a int); CREATE TABLE child (b int) INHERITS (parent); ALTER TABLE parent ADD c int;
INSERT INTO child VALUES (1, 2, 3);
CREATE MATERIALIZED VIEW totals AS SELECT count(*) FROM orders; CREATE SEQUENCE unused START 40;
CREATE MATERIALIZED VIEW made_by AS SELECT rolsuper FROM pg_roles WHERE rolname IN (session_user, current_user);
ALTER TABLE parts ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON parts TO auditor USING (n = 1);
CREATE TABLE quorate_tickets (state text); INSERT INTO quorate_tickets VALUES ('new'), ('offered'), ('ended');
CREATE TABLE quorate_binding AS SELECT 'other' AS cluster, 'shop' AS database;
SELECT lo_from_bytea(4711, 'large')"""


@pytest.fixture(scope="module")
def provider(module_rig):
    """Yield the folder of the socket of a server with the system's version."""
    programs = Programs()
    with tempfile.TemporaryDirectory(prefix="quorate-source-") as name:
        directory = Path(name)
        programs.give(directory)
        programs.create_throwaway(directory / "data", f"listen_addresses = ''\nunix_socket_directories = '{name}'\n")
        server = Server(programs, directory / "data", directory / "log")
        server.start("-c", "timezone=Asia/Tokyo", "-c", "max_prepared_transactions=1")
        try:
            server.wait_until_ready(60)
            with psycopg.connect(host=name, user="postgres", autocommit=True) as sql:
                sql.execute("CREATE ROLE customer LOGIN; CREATE ROLE auditor")
            yield name
        finally:
            server.kill()


def new_source(provider, name, statements, provided="SELECT", options=""):
    with psycopg.connect(host=provider, user="postgres", autocommit=True) as sql:
        sql.execute(f"CREATE DATABASE {name} OWNER customer TEMPLATE template0 {options}")
    url = f"postgresql://customer@/{name}?host={provider}"
    for user, script in (("postgres", provided), ("customer", statements)):
        with psycopg.connect(url, user=user, autocommit=True) as sql:
            sql.execute(script)
    return url


def names_in(primary, catalog="SELECT datname FROM pg_database UNION SELECT rolname FROM pg_roles"):
    with primary.superuser() as sql:
        return {name for (name,) in sql.execute(catalog)}


def staging_for(rig, name):
    with superuser_session(rig.access(), ask_info(rig.access())[1], "postgres") as session:
        return Staging(session.login, str(rig.directory / "ca.pem"), database=name, owner=name)


def test_a_hosted_database_arrives_whole_and_belongs_to_its_new_owner(rig, primary, provider):
    settings = """;ALTER DATABASE shop SET search_path = "$user", public, tools;
        ALTER DATABASE shop SET default_transaction_read_only = on; ALTER ROLE customer IN DATABASE shop SET role = customer"""
    url = new_source(provider, "shop", OWN + settings, PROVIDED, "LOCALE_PROVIDER icu ICU_LOCALE 'en-US'")

    assert "shop will own public.parts, so it will see rows" in rig.cli(f"quorate postgresql import '{url}'", status=1)
    command = f"quorate postgresql import '{url}' --bypass-row-security"
    assert "permission denied for schema provider" in rig.cli(command, status=1)
    assert not [name for name in names_in(primary) if name.startswith("quorate_import")]
    printed = rig.cli(f"{command} --exclude-schema provider --exclude-extension tcn")

    for words in ("8 tables and 2 sequences", "open tickets: 2", "--adopt", "event triggers"):
        assert words in printed
    assert "needs a role of its own" in printed
    assert "role=customer is not copied" in printed
    with psycopg.connect(re.search(r"(?m)^postgresql://\S+", printed)[0], autocommit=True) as sql:
        assert sql.execute("SHOW timezone").fetchone() == ("Asia/Tokyo",)
        assert sql.execute("SELECT roles FROM pg_policies").fetchall() == [(["auditor"],)]
        assert sql.execute("SELECT bool_or(rolsuper) FROM made_by").fetchone() == (False,)
        assert sql.execute("INSERT INTO orders DEFAULT VALUES RETURNING id, twice").fetchone() == (3001, 6002)
        assert sql.execute("SELECT count, nextval('unused'), lo_get(4711) FROM totals").fetchone() == (
            3000,
            40,
            b"large",
        )
        assert sql.execute("SELECT 'apple' < 'Zebra', similarity('a', 'a')").fetchone() == (True, 1)
        assert sql.execute("SELECT note FROM orders WHERE id = 1").fetchone()[0].count("transaction_timeout") == 1
        owners = "SELECT DISTINCT tableowner FROM pg_tables WHERE schemaname = 'public'"
        assert sql.execute(owners).fetchall() == [("shop",)]
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            sql.execute("SELECT * FROM pg_buffercache")
    assert "exists already" in rig.cli(command, status=1)


@pytest.mark.parametrize(
    ("name", "change", "message"),
    [
        ("added", "INSERT INTO notes VALUES (9, 'late')", "notes has 2 rows in the source, and 1 rows in the copy"),
        ("changed", "UPDATE notes SET text = 'other'", "notes has other values"),
        ("advanced", "SELECT nextval('notes_id_seq')", "notes_id_seq has the value 2 in the source"),
        ("created", "CREATE TABLE more (n int)", "more is only in the source"),
    ],
)
def test_a_source_that_changes_after_its_dump_fails_the_import(rig, primary, provider, name, change, message):
    url = new_source(provider, name, "CREATE TABLE notes (id serial, text text); INSERT INTO notes (text) VALUES ('a')")

    def report(line):
        if line.startswith("comparing"):
            with psycopg.connect(url) as sql:
                sql.execute(change)

    clients, source, staging = installed_clients()[-1], source_at(url), staging_for(rig, name)
    with pytest.raises(Refused, match=message):
        Import(clients, source, read_facts(clients, source), staging, report).run()

    assert not {name, staging.name} & names_in(primary, "SELECT datname FROM pg_database")


def test_the_role_that_the_manual_gives_an_application_keeps_its_restrictions(rig, primary, provider):
    """FORCE is not enough here, because the policy names a role that the new owner is not."""
    tables = """CREATE TABLE notes AS SELECT generate_series(1, 3) AS n;
        ALTER TABLE notes ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; CREATE POLICY everyone ON notes USING (true);
        CREATE POLICY first ON notes AS RESTRICTIVE TO auditor USING (n = 1)"""
    url = new_source(provider, "tenants", tables).replace("customer@", "postgres@")
    assert "--bypass-row-security" in rig.cli(f"quorate postgresql import '{url}'", status=1)
    assert "tenants" not in names_in(primary)

    printed = rig.cli(f"quorate postgresql import '{url}' --bypass-row-security")
    page = (Path(__file__).parents[3] / "docs/postgresql/import.md").read_text()
    with primary.superuser("tenants") as sql:
        sql.execute(
            re.search(r"(?s)```sql\n(.*?)```", page)[1].replace("shop_app", "auditor").replace("shop", "tenants")
        )

    with psycopg.connect(re.search(r"(?m)^postgresql://\S+", printed)[0], user="auditor", password="PASSWORD") as sql:
        assert sql.execute("TABLE notes").fetchall() == [(1,)]


def test_a_schema_whose_name_begins_like_that_of_an_extension_arrives(rig, primary, provider):
    tables = 'CREATE SCHEMA "public old"; CREATE TABLE "public old".notes AS SELECT 7'
    rig.cli(f"quorate postgresql import '{new_source(provider, 'lookalike', tables, 'CREATE EXTENSION pg_trgm')}'")

    with primary.superuser("lookalike") as sql:
        assert sql.execute('TABLE "public old".notes').fetchall() == [(7,)]


def test_a_function_that_the_source_restricts_stays_restricted(rig, primary, provider):
    functions = """CREATE FUNCTION open() RETURNS int RETURN 1;
        CREATE FUNCTION "Pay out"(int) RETURNS int SECURITY DEFINER RETURN 1; CREATE PROCEDURE wipe() BEGIN ATOMIC END;
        REVOKE EXECUTE ON ROUTINE "Pay out", wipe FROM PUBLIC; REVOKE ALL ON SCHEMA public FROM PUBLIC;
        ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC"""
    url = new_source(provider, "payouts", functions, "CREATE EXTENSION pg_buffercache")
    # From version 17 on, the extension leaves its functions for evictions open. They check their callers themselves.
    allowed = """SELECT proname FROM pg_proc WHERE pronamespace = 'public'::regnamespace
        AND proname !~ '^pg_buffercache_evict' AND has_function_privilege('public', oid, 'EXECUTE') ORDER BY 1"""

    printed = rig.cli(f"quorate postgresql import '{url}'")

    with psycopg.connect(re.search(r"(?m)^postgresql://\S+", printed)[0]) as sql:
        sql.execute("CREATE FUNCTION later() RETURNS int RETURN 1")
        assert sql.execute(allowed).fetchall() == [("open",)]
        assert sql.execute("SELECT has_schema_privilege('public', 'public', 'USAGE')").fetchone() == (False,)
    assert "pg_buffercache" not in printed


def test_an_import_names_the_columns_in_which_a_search_would_miss_words(rig, primary, provider):
    """Version 18 gives a final sigma another lower case with ICU. A generated column must not fail the comparison."""
    tables = """CREATE DOMAIN words AS tsvector; CREATE TABLE streets (name text, stored words,
        derived tsvector GENERATED ALWAYS AS (to_tsvector('simple', name)) STORED);
        INSERT INTO streets VALUES ('ΟΔΟΣ', to_tsvector('simple', 'ΟΔΟΣ'))"""
    url = new_source(
        provider, "city", tables, options="ENCODING UTF8 LOCALE 'C.UTF-8' LOCALE_PROVIDER icu ICU_LOCALE 'el'"
    )
    command, is_affected = f"quorate postgresql import '{url}'", primary.info().version >= 18
    with psycopg.connect(url) as sql:
        is_affected = is_affected and sql.info.server_version < 180_000
    if is_affected:
        assert "searches in public.streets.stored miss some words" in rig.cli(command, status=1)
        assert "city" not in names_in(primary, "SELECT datname FROM pg_database")
        command += " --stale-search"

    printed = rig.cli(command)

    assert ("miss some words" in printed) == is_affected
    with primary.superuser("city") as sql:
        found = sql.execute(
            "SELECT stored @@ query, derived @@ query FROM streets, to_tsquery('simple', 'ΟΔΟΣ') AS query"
        )
        assert found.fetchone() == (not is_affected, True)


def test_a_generated_column_with_another_lower_case_is_named_and_fails_no_import(rig, primary, provider):
    """A locale of the C library becomes one of ICU, which has a final sigma."""
    tables = """CREATE TABLE streets (name text, "Key" text GENERATED ALWAYS AS (lower(name)) STORED,
        letters int GENERATED ALWAYS AS (length(name)) STORED); INSERT INTO streets VALUES ('ΟΔΟΣ'), (NULL);
        CREATE TABLE empty (n int GENERATED ALWAYS AS (1) STORED)"""
    source = source_at(new_source(provider, "town", tables, options="ENCODING UTF8 LOCALE 'C.UTF-8'"))
    clients, lines = installed_clients()[-1], []
    facts = read_facts(clients, source)
    # It has the lower case of C.UTF-8, but few machines have it installed.
    facts = replace(facts, database=replace(facts.database, datcollate="en_US.UTF-8"))

    Import(clients, source, facts, staging_for(rig, "town"), lines.append).run()

    assert "note: the generated columns public.streets.Key are computed again" in "\n".join(lines)
    with primary.superuser("town") as sql:
        assert sql.execute("""SELECT letters FROM streets WHERE "Key" = lower('ΟΔΟΣ')""").fetchall() == [(4,)]


def test_a_check_names_what_would_fail_the_import_and_leaves_nothing(rig, primary, provider):
    tables = """CREATE FUNCTION least_id() RETURNS int IMMUTABLE RETURN 1; CREATE TABLE notes AS SELECT 1 AS id;
        CREATE FUNCTION is_id(int) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1 >= least_id(); END';
        ALTER TABLE notes ADD CHECK (is_id(id))"""
    url, names = new_source(provider, "checked", tables), names_in(primary)

    printed = rig.cli(f"quorate postgresql import --check '{url}'", status=1)
    with psycopg.connect(url) as sql:
        sql.execute(re.search("(?m)^ALTER FUNCTION .*", printed)[0])

    assert "no obstacles" in rig.cli(f"quorate postgresql import --check '{url}'")
    assert names_in(primary) == names
    assert "equal to the source" in rig.cli(f"quorate postgresql import '{url}'")


def test_a_check_replaces_a_function_in_c_that_only_renames_one_of_an_extension(rig, provider):
    provided = """CREATE EXTENSION fuzzystrmatch; CREATE FUNCTION sound(word text) RETURNS text
        LANGUAGE c IMMUTABLE STRICT AS '$libdir/fuzzystrmatch', 'dmetaphone'"""
    tables = """CREATE TABLE names AS SELECT 'Smith' AS name; CREATE INDEX ON names (sound(name));
        CREATE TYPE shares AS RANGE (subtype = float8)"""
    url = new_source(provider, "sounds", tables, provided)

    printed = rig.cli(f"quorate postgresql import --check '{url}'", status=1)
    assert "only a superuser can create public.sound(text), and" in printed
    with psycopg.connect(url, user="postgres") as sql:
        sql.execute(re.search("(?m)^CREATE OR REPLACE .*", printed)[0])

    printed = rig.cli(f"quorate postgresql import '{url}'")
    with psycopg.connect(re.search(r"(?m)^postgresql://\S+", printed)[0]) as sql:
        assert sql.execute("SELECT sound(name) FROM names").fetchall() == [("SM0",)]


def test_a_check_names_the_programs_for_a_later_minor_version(rig, provider):
    """Debian's 15.20 stores such an option for each column."""
    option = "CREATE TABLE notes (n int); GRANT SELECT ON notes TO PUBLIC; UPDATE pg_attribute "
    option += "SET attoptions = '{later=1}' WHERE attrelid = 'notes'::regclass AND attnum = 1"
    clients, source = installed_clients()[-1], source_at(new_source(provider, "later", "SELECT", option))
    facts = replace(read_facts(clients, source), minor_version=99)

    [obstacle] = Import(clients, source, facts, staging_for(rig, "later"), print).rehearse(then=print)

    assert f"runs PostgreSQL {facts.version}.99" in obstacle
    assert f"Install the package postgresql-client-{facts.version}" in obstacle


def test_a_prepared_transaction_of_the_source_fails_the_import(rig, provider):
    url = new_source(provider, "prepared", "CREATE TABLE notes (n int)")
    with psycopg.connect(url, autocommit=True) as sql:
        sql.execute("BEGIN; INSERT INTO notes VALUES (1); PREPARE TRANSACTION 'payment'")
        assert "the prepared transactions payment" in rig.cli(f"quorate postgresql import '{url}'", status=1)
        sql.execute("COMMIT PREPARED 'payment'")
    assert "equal to the source" in rig.cli(f"quorate postgresql import '{url}'")


def test_a_source_that_would_fill_a_disk_is_refused_unless_its_large_schema_is_left_out(
    rig, primary, provider, monkeypatch
):
    logs = "CREATE SCHEMA logs; CREATE TABLE logs.lines AS SELECT repeat('x', 1000) FROM generate_series(1, 30000)"
    url = new_source(provider, "large", f"CREATE TABLE notes AS SELECT 1 AS id; {logs}; ANALYZE")
    names = names_in(primary)
    monkeypatch.setattr(postgresql_import, "least_free_bytes", lambda *_: 20 << 20)
    run = partial(inspect.unwrap(postgresql_import.import_), url, rig.access())

    with pytest.raises(Refused, match=r"nothing was changed, because the copy needs about [45]\d\.\d MiB"):
        run()
    assert names_in(primary) == names

    run(exclude_schema=["logs"])
    assert "large" in names_in(primary)


def test_only_the_copy_of_an_import_that_has_ended_is_removed(rig, primary, provider):
    url = new_source(provider, "again", "CREATE TABLE notes AS SELECT 1 AS id")
    command, staging = f"quorate postgresql import '{url}'", staging_for(rig, "again")
    with primary.superuser() as sql:
        sql.execute(f"CREATE DATABASE {staging.name}")
        assert "another database has it" in rig.cli(command, status=1)
        sql.execute(f"DROP DATABASE {staging.name}")

    with contextlib.closing(staging.control):
        staging.create("")
        assert "another import into again is running" in rig.cli(command, status=1)
        assert staging.name in names_in(primary, "SELECT datname FROM pg_database")
        assert staging.leftover_bytes() > 1 << 20

    printed = rig.cli(command)
    assert staging.name not in names_in(primary)
    with psycopg.connect(re.search(r"(?m)^postgresql://\S+", printed)[0]) as sql:
        assert sql.execute("SELECT id FROM notes").fetchall() == [(1,)]


def test_the_programs_are_those_closest_to_the_cluster_that_can_read_the_source():
    installed = [Clients(Path(), version) for version in (14, 15, 18)]

    def chosen(source, target):
        return choose_clients(installed, source_version=source, target_version=target).version

    assert [chosen(12, 15), chosen(12, 17), chosen(16, 17), chosen(15, 18)] == [15, 15, 18, 15]


def test_large_objects_are_compared_in_parts_and_the_source_may_be_a_list_of_keywords(provider, monkeypatch):
    monkeypatch.setattr(comparison, "_PART_BYTES", 4)
    url = new_source(provider, "objects", "SELECT lo_from_bytea(1, ''), lo_from_bytea(2, '12345678')")
    source = source_at(f"host='{provider}' user=customer dbname=objects")
    script = comparison.script_of(source_version=15, excluded_schemas=(), excluded_extensions=())
    digests = []

    with psycopg.connect(url, autocommit=True) as sql:
        for change in ("SELECT", "SELECT lo_put(2, 7, 'x')", "SELECT lo_put(2, 8, 'x')", "SELECT lo_put(1, 0, 'x')"):
            sql.execute(change)
            digests.append(comparison.contents(installed_clients()[-1], source, script)["the large objects"].digest)

    assert None not in digests and len({*digests}) == 4
