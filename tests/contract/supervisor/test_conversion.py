"""The conversion of a plain server to the version of NEWER_POSTGRESQL, without a cluster."""

import contextlib
import itertools
import os
import re
import tempfile
from pathlib import Path

import psycopg
import pytest

from quorate.kernel.errors import UsageError
from quorate.lab.processes.programs import NotInstalled
from quorate.postgresql.programs import Programs
from quorate.postgresql.server import Server
from quorate.postgresql.supervisor import conversion
from quorate.postgresql.supervisor.conversion import Converter, obstacle_of_streams
from quorate.postgresql.supervisor.home import Home
from quorate.postgresql.versions import find_versions
from tests.contract.supervisor.test_collation_repair import NAMES

pytestmark = [pytest.mark.real, pytest.mark.slow]


@contextlib.contextmanager
def running(programs, directory, data):
    server = Server(programs, data, directory / "log")
    server.start("-c", "listen_addresses=", "-k", directory, "-c", "fsync=off", "-c", "max_replication_slots=32")
    try:
        server.wait_until_ready(60)
        yield
    finally:
        server.kill()


class Original:
    def __init__(self, directory):
        self.directory, self.source = directory, f"host={directory} user=postgres"
        self.old, [(self.version, self.new)] = Programs(), find_versions(os.environ["NEWER_POSTGRESQL"]).items()

    def connect(self, database="postgres"):
        return psycopg.connect(self.source, dbname=database, autocommit=True, options="-c role=none")

    def convert(self, folder, **settings):
        settings["max_connections"] = "10"
        converter = Converter(self.directory / folder, self.old, self.new, settings, lambda: True)
        converter.run(self.source, self.version)
        return converter.result


@pytest.fixture
def original():
    if "NEWER_POSTGRESQL" not in os.environ:
        raise NotInstalled("NEWER_POSTGRESQL is not set", package="a second PostgreSQL")
    with tempfile.TemporaryDirectory(prefix="quorate-conversion-") as name:
        original = Original(directory := Path(name))
        original.old.give(directory)
        original.old.create_throwaway(directory / "data", "", "--data-checksums")
        Home(directory, is_read_only=True).forbid_tablespaces()
        yield original


def test_a_subscription_must_be_disabled_and_does_not_run_in_the_copy(original):
    directory = original.directory
    with running(original.old, directory, directory / "data"), original.connect() as sql:
        publisher = f"CONNECTION 'host={directory}/absent' PUBLICATION news"
        sql.execute(f"CREATE SUBSCRIPTION feed {publisher} WITH (connect = false)")
        sql.execute("ALTER SUBSCRIPTION feed ENABLE")
        with pytest.raises(UsageError, match="the subscriptions feed are enabled"):
            original.convert("refused")
        assert "logical replication" not in (directory / "refused/postgresql.log").read_text()
        sql.execute("ALTER SUBSCRIPTION feed DISABLE")
        converted = original.convert("converted")
    assert (converted / "PG_VERSION").read_text() == f"{original.version}\n"


def test_a_move_forbids_an_upgrade_also_while_its_subscription_is_disabled(original):
    """An operator who disables each subscription would otherwise lose the way back."""
    with running(original.old, original.directory, original.directory / "data"), original.connect() as sql:
        sql.execute("CREATE SUBSCRIPTION quorate_move_0123456789ab CONNECTION '' PUBLICATION p WITH (connect = false)")

        obstacle = obstacle_of_streams(lambda query: sql.execute(query).fetchone()[0] or "")

    assert "the move of postgres; first run `quorate postgresql move finish`" in obstacle


def test_indexes_that_a_former_library_has_sorted_stop_the_conversion(original):
    """Both versions load the updated library, and the new catalog would name its version."""
    with running(original.old, original.directory, original.directory / "data"), original.connect() as sql:
        sql.execute('CREATE TABLE names (name text COLLATE "en-x-icu" PRIMARY KEY)')
        sql.execute("UPDATE pg_collation SET collversion = 'former' WHERE collname = 'en-x-icu'")

        with pytest.raises(UsageError, match="collations en-x-icu; first run `quorate postgresql repair-collations`"):
            original.convert("refused")


def test_an_index_that_is_sorted_by_code_points_is_not_rebuilt(original):
    file = "SELECT pg_relation_filenode('codes_pkey')"
    with running(original.old, original.directory, original.directory / "data"), original.connect() as sql:
        sql.execute("CREATE TABLE codes (code text COLLATE ucs_basic PRIMARY KEY)")
        before, converted = sql.execute(file).fetchone(), original.convert("converted")

    (converted / "pg_hba.conf").write_text("local all all trust\n")
    with running(original.new, original.directory, converted), original.connect() as sql:
        assert sql.execute(file).fetchone() == before


def test_rows_that_another_order_of_text_would_hide_in_their_partition_stop_the_conversion(original, monkeypatch):
    versions = map(str, itertools.count())
    monkeypatch.setattr(Converter, "_collations", lambda _converter, _database: next(versions))
    with running(original.old, original.directory, original.directory / "data"), original.connect() as sql:
        sql.execute("CREATE TABLE codes (code text) PARTITION BY RANGE (code)")
        sql.execute("CREATE TABLE low PARTITION OF codes FOR VALUES FROM ('%') TO ('é'); INSERT INTO low VALUES ('a')")
        sql.execute(NAMES.format(locale="colliculocale" if sql.info.server_version < 170000 else "colllocale"))
        sql.execute("ALTER COLLATION local REFRESH VERSION")

        with pytest.raises(UsageError, match=r"""rows of public\."early's" in the database postgres would belong"""):
            original.convert("refused")


def test_the_next_version_needs_no_library_for_a_temporary_function(original):
    """The reader of statements has two. This one's library is gone by then."""
    with running(original.old, original.directory, original.directory / "data"), original.connect() as sql:
        sql.execute("""CREATE FUNCTION pg_temp.info() RETURNS record LANGUAGE c
            AS 'pg_stat_statements', 'pg_stat_statements_info'""")
        sql.execute("UPDATE pg_proc SET probin = 'missing' WHERE pronamespace = pg_my_temp_schema()")

        assert (original.convert("converted") / "PG_VERSION").read_text() == f"{original.version}\n"


@pytest.mark.parametrize(
    ("statement", "settings", "message"),
    [
        ("ALTER ROLE clerk SET session_preload_libraries = auto_explain, absent", {}, "cannot load the library absent"),
        ("SELECT", {"session_preload_libraries": "absent"}, "cannot load the library absent"),
        (
            # This extension has no library.
            "CREATE EXTENSION intagg; UPDATE pg_extension SET extname = 'absent' WHERE extname = 'intagg'",
            {},
            "lacks the extensions absent of the database postgres",
        ),
    ],
    ids=["role", "cluster", "extension"],
)
def test_the_rehearsal_notices_a_missing_package_that_pg_upgrade_accepts(original, statement, settings, message):
    with running(original.old, original.directory, original.directory / "data"), original.connect() as sql:
        sql.execute(f"CREATE ROLE clerk LOGIN; {statement}")

        with pytest.raises(UsageError, match=message):
            original.convert("refused", **settings)


def test_a_role_that_cannot_log_in_needs_no_library(original):
    with running(original.old, original.directory, original.directory / "data"), original.connect() as sql:
        sql.execute("CREATE ROLE retired; ALTER ROLE retired SET session_preload_libraries = absent")

        converted = original.convert("converted", session_preload_libraries="auto_explain")

    assert (converted / "PG_VERSION").read_text() == f"{original.version}\n"


def test_a_subscription_keeps_its_tables_and_its_position_unless_its_first_copy_is_unfinished(original):
    """Without its tables it would drop all later changes, and without its position it could repeat some."""
    state = """SELECT subname, srrelid::regclass::text, srsubstate, srsublsn::text, remote_lsn::text
        FROM pg_subscription s JOIN pg_subscription_rel ON srsubid = s.oid
        JOIN pg_replication_origin_status ON external_id = 'pg_' || s.oid"""
    with running(original.old, original.directory, original.directory / "data"), original.connect() as sql:
        sql.execute("""CREATE SUBSCRIPTION "l'été" CONNECTION '' PUBLICATION news
            WITH (connect = false, slot_name = news)""")
        sql.execute("""CREATE TABLE news (n int); SELECT pg_replication_origin_advance('pg_' || oid, '1/2')
            FROM pg_subscription; INSERT INTO pg_subscription_rel SELECT oid, 'news'::regclass, 'd' FROM pg_subscription""")
        with pytest.raises(UsageError, match=r"has not finished its first copy of public\.news"):
            original.convert("refused")
        sql.execute("UPDATE pg_subscription_rel SET srsubstate = 'r', srsublsn = '1/1'")
        converted = original.convert("converted")

    (converted / "pg_hba.conf").write_text("local all all trust\n")
    with running(original.new, original.directory, converted), original.connect() as sql:
        assert sql.execute(state).fetchall() == [("l'été", "news", "r", "1/1", "1/2")]


def test_indexes_find_their_rows_afterwards_whatever_is_set_for_the_database(original, monkeypatch):
    """ICU gives a sigma at the end of a word another lower case than the C library does, and the stem of "added" changes."""
    with running(original.old, original.directory, original.directory / "data"):
        with original.connect() as sql:
            sql.execute("CREATE DATABASE shop TEMPLATE template0 LOCALE 'C.UTF-8' LOCALE_PROVIDER icu ICU_LOCALE 'el'")
            sql.execute("CREATE ROLE clerk; ALTER DATABASE shop SET role = clerk")
            sql.execute("SELECT pg_replication_origin_create('feed_' || n) FROM generate_series(1, 12) AS n")
            sql.execute("SELECT pg_replication_origin_advance(roname, '0/1') FROM pg_replication_origin")
        with original.connect("shop") as sql:
            sql.execute("CREATE EXTENSION pg_trgm; CREATE TABLE streets AS SELECT 'ΟΔΟΣ' AS name")
            sql.execute("CREATE INDEX ON streets USING gin (name gin_trgm_ops)")
            sql.execute("CREATE INDEX ON streets USING gin (to_tsvector('simple', name))")
            sql.execute("CREATE TABLE notes AS SELECT 'added' AS text")
            sql.execute("CREATE INDEX ON notes (ts_lexize('english_stem', text))")
            # As if both versions had the same ICU. Otherwise all indexes are rebuilt anyway.
            with monkeypatch.context() as patch:
                patch.setattr(Converter, "_collations", lambda _converter, _database: "")
                converted = original.convert("converted")

    (converted / "pg_hba.conf").write_text("local all all trust\n")
    with running(original.new, original.directory, converted), original.connect("shop") as sql:
        sql.execute("SET enable_seqscan = off")
        for condition in ("name LIKE '%ΟΔΟΣ'", "to_tsvector('simple', name) @@ to_tsquery('simple', 'ΟΔΟΣ')"):
            assert sql.execute(f"SELECT count(*) FROM streets WHERE {condition}").fetchone() == (1,)
        stemmed = (
            "SELECT count(*) FROM notes WHERE ts_lexize('english_stem', text) = ts_lexize('english_stem', 'added')"
        )
        assert sql.execute(stemmed).fetchone() == (1,)
        assert sql.execute("SELECT count(*) FROM pg_stats WHERE tablename = 'streets'").fetchone() == (1,)


@pytest.mark.long
def test_more_tables_than_the_usual_locks_are_converted_by_several_jobs_and_raise_no_limit(original, monkeypatch):
    monkeypatch.setattr(conversion, "core_count", lambda: 6)
    files = "SELECT relname, relfilenode FROM pg_class WHERE relname ^@ 'computed_'"
    with running(original.old, original.directory, original.directory / "data"):
        with original.connect() as sql:
            for n in range(3_000):
                sql.execute(f"CREATE TABLE t{n} (n int)")
            for n in range(7):
                sql.execute(f"CREATE INDEX computed_{n} ON t{n} (abs(n))")
            before = dict(sql.execute(files).fetchall())
        converted = original.convert("converted", max_locks_per_transaction="10")

    assert re.search(r"max_locks_per_xact setting: +10\n", original.new.run("pg_controldata", "-D", converted))
    (converted / "pg_hba.conf").write_text("local all all trust\n")
    with running(original.new, original.directory, converted), original.connect() as sql:
        after = dict(sql.execute(files).fetchall())
    assert after.keys() == before.keys() and not after.items() & before.items()
