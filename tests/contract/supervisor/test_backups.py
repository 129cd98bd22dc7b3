"""Backups of one node with PostgreSQL to a directory. tests/contract/drill has three machines and S3."""

import contextlib
import os
import re
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

import psycopg
import pytest
import redis

from quorate.base.env import parse_address
from quorate.base.runtime.encryption import add_key
from quorate.cli.access import Access
from quorate.cli.deploy.members import wait_for_archive as wait_as_deploy
from quorate.node.process.archive_slot import keep_slot
from quorate.node.process.config_file import load_config
from quorate.postgresql.positions import parse_lsn
from quorate.postgresql.programs import Programs
from quorate.postgresql.session import ARCHIVE_SLOT, OPERATOR_ROLE, Login, Session, SqlFailed
from tests.contract.drill.postgresql_rig import (
    PATIENCE_S,
    LocalNode,
    acknowledged,
    compare,
    private_copy,
    quorate_command,
    wait_for_archive,
)
from tests.contract.supervisor.rig import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

PASSWORD = "app-secret"
RANGES = 'group_count = 2\nkeyspaces.big = { placement = { by = "range" }, replication = { by = "raft" } }\n'


class Original:
    """A node with the shop's tables, which backs itself up."""

    def __init__(self, directory, programs, layout="", test_every="1d"):
        self.directory, self.programs, self.layout = directory, programs, layout
        self.repository, self.key, self.log = (directory / name for name in ("backups", "key", "shop.log"))
        add_key(self.key)
        self.log.touch()
        table = f'repository = "{self.repository}", key = "{self.key}", log_every = "0.5s", test_every = "{test_every}"'
        self.node = LocalNode(directory, programs, PASSWORD, f"{layout}backups = {{ {table} }}")
        self.site = self.node.site
        own = {"BACKUPS": self.repository, "BACKUP_KEY": self.key, "POSTGRESQL_PROGRAMS": programs.directory}
        own |= {"AT": self.site.at, "ADMIN_PASSWORD": "admin-secret"}
        self.variables = os.environ | {f"QUORATE_{name}": str(value) for name, value in own.items()}

    def backup(self, *arguments, status=0):
        command = quorate_command("backup", *arguments)
        done = subprocess.run(command, env=self.variables, capture_output=True, text=True, timeout=300, check=False)
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr

    def until(self, text, field="backups"):
        wait_until(lambda: text in str(self.node.status().get(field)), text, PATIENCE_S)

    def archived_us(self):
        return wait_for_archive(self.node.status)

    def names(self, folder):
        return {path.name for path in (self.repository / folder).rglob("*") if "-" in path.name or path.is_file()}

    def superuser(self):
        address = parse_address(load_config(self.node.config).postgresql.server, "the server")
        return Session(Login(address, OPERATOR_ROLE, self.node.ask(b"POSTGRESQL", b"LOGIN").decode(), "app"), 60)

    @contextlib.contextmanager
    def restored(self, *options):
        node = LocalNode(self.directory, self.programs, PASSWORD, self.layout)
        self.backup("restore", *options, "--release-jobs", "--config", node.config)
        with node.running() as site:
            yield site
        shutil.rmtree(node.directory)


@contextlib.contextmanager
def new_original(programs, **options):
    with tempfile.TemporaryDirectory(prefix="quorate-backups-") as name:
        os.chmod(name, 0o755)
        original = Original(Path(name), Programs(programs and Path(programs)), **options)
        with original.node.running() as site:
            site.shop("create")
            original.until("with PostgreSQL")
            yield original


@pytest.fixture(scope="module")
def original(programs):
    with new_original(programs) as original:
        original.until("with PostgreSQL; restore tested at")
        yield original


def test_a_deployment_sees_the_archive_of_an_idle_postgresql_advance(original):
    former_ms = original.node.status()["restorable_ms"]

    wait_as_deploy(Access(original.site.at, {"user": "admin", "password": "admin-secret"}), 30)

    assert original.node.status()["restorable_ms"] > former_ms


def sizes_in(line):
    return map(int, re.search(r"(\d+) bytes (\d+) of them new", line.replace(",", "")).groups())


def restore_under_load(original):
    with original.site.load(original.log):
        wait_until(lambda: len(acknowledged(original.log)) > 20, "orders", PATIENCE_S)
        lines, time_us = acknowledged(original.log), original.archived_us()
        original.archived_us()  # later moments must not count
    return lines, original.restored("--before", time_us, "--skip-ids", 1_000)


def test_the_status_shows_the_restorable_span_and_the_room_for_waiting_wal(original):
    original.until("PostgreSQL: restorable from", "backup_spans")
    assert original.node.status()["backup_spans"][0][:56] in original.backup("list")
    assert 0 <= original.node.status()["counters"]["archive_wal_used_percent"] < 25


def test_a_restore_has_rows_jobs_runs_and_keys_of_one_moment(original):
    lines, restored = restore_under_load(original)
    with restored as site:
        count = compare(site, lines)
        site.shop("order", "later")
        assert compare(site, lines | {("payment", "later")}) == count + 1
        with site.sql() as sql:
            assert sql.execute("SELECT id FROM orders WHERE name = 'later'").fetchone()[0] > 1_000
    compare(original.site, lines)


def test_a_job_without_a_ticket_that_has_committed_but_is_not_acknowledged_writes_once(original):
    """Its receipt is named after the cluster, and a restore gives the cluster another id."""
    site = original.site
    with site.client() as db, site.sql() as sql:
        db.queue("notes").put("unacknowledged")
        with site.worker(SHOP_DIES_AFTER="note"):
            wait_until(lambda: sql.execute("SELECT FROM effects WHERE name = 'unacknowledged'").rowcount, "its commit")
        counts = db.queue("notes").counts()
        assert counts.running + counts.ready == 1
    original.archived_us()
    with original.restored() as restored:
        compare(restored, set())


def test_a_private_copy_has_the_rows_of_a_time_and_can_neither_write_nor_run_tasks(original):
    with original.site.sql() as sql:
        sql.execute("CREATE TABLE mistakes AS SELECT 1 AS n")
        sql.execute("INSERT INTO mistakes VALUES (2)")
        before_us = time.time_ns() // 1_000
        sql.execute("DROP TABLE mistakes")
    original.site.shop("order", "of-production")
    command = quorate_command("backup", "open", "--before", before_us, "--database", "app")
    with private_copy(command, env=original.variables) as url, psycopg.connect(url, autocommit=True) as sql:
        assert sql.execute("SELECT n FROM mistakes").fetchall() == [(1,), (2,)]
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            sql.execute("DELETE FROM mistakes")
        assert sql.execute("SELECT cluster FROM quorate_binding").fetchall() == [("private-copy",)]
        assert sql.execute("SHOW archive_mode").fetchone() == ("off",)
        [folder] = sql.execute("SHOW data_directory").fetchone()
    assert not Path(folder).exists()
    assert "no backup has PostgreSQL as of" in original.backup("open", "--before", "2020-01-01T00:00:00Z", status=2)


def test_barriers_and_beats_alone_add_no_moment_but_the_commit_of_earlier_rows_does(original):
    def is_quiet():
        names = original.names("archive/moments")
        time.sleep(3)  # six rounds
        return original.names("archive/moments") == names and names

    with original.site.sql() as sql:
        with sql.transaction():
            sql.execute("UPDATE reviews SET text = 'late' WHERE id = 1")
            names = wait_until(is_quiet, "an archive at rest", PATIENCE_S)
        assert wait_until(lambda: original.names("archive/moments") - names, "a moment with the commit")


def test_a_later_backup_stores_only_the_changed_blocks(original):
    """One that is made by hand has a base of its own, as in version 0.5.0."""
    original.backup("create")
    total_bytes, new_bytes = sizes_in(original.backup("create", "--keep", "0s"))
    assert new_bytes < total_bytes / 2
    assert "from the base of backup" not in original.backup("list")
    assert "all checksums match" in original.backup("verify")


def test_the_restore_test_finds_an_index_that_lacks_rows_although_all_checksums_match(original):
    function = (
        "CREATE OR REPLACE FUNCTION rank_of(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN {}; END'"
    )
    with original.site.sql() as sql:
        sql.execute(function.format("n"))
        sql.execute("CREATE INDEX by_rank ON reviews (rank_of(id))")
        sql.execute(function.format("-n"))
        original.archived_us()
        assert "lacks matching index tuple" in original.backup("test", status=1)
        original.until("the last restore test has failed", "backup_problems")
        sql.execute("DROP INDEX by_rank")
    # Any block may be the damaged one, so none is used again.
    total_bytes, new_bytes = sizes_in(original.backup("create"))
    assert new_bytes > total_bytes * 0.9
    assert "the restore test passed" in original.backup("test")


def test_the_slot_releases_only_archived_wal_and_goes_only_for_a_reason(original):
    def restart_lsn():
        return parse_lsn(
            sql.value(f"SELECT restart_lsn FROM pg_replication_slots WHERE slot_name = '{ARCHIVE_SLOT}'") or "0/0"
        )

    with original.superuser() as sql:
        lsn = parse_lsn(
            sql.value("UPDATE public.reviews SET id = 2 WHERE id = 2 RETURNING pg_current_wal_insert_lsn()")
        )
        wait_until(lambda: restart_lsn() > lsn, "the advance of the slot")
        archived_lsn = max(int(name.split("-")[2]) for name in original.names("archive/moments"))
        assert restart_lsn() <= archived_lsn
        # Neither an unknown position nor a tight disk moves a slot that holds no more than PostgreSQL keeps anyway.
        keep_slot(sql, is_wanted=True, is_space_tight=True, lsn=None)
        keep_slot(sql, is_wanted=True, is_space_tight=False, lsn=1)
        assert lsn < restart_lsn() <= max(int(name.split("-")[2]) for name in original.names("archive/moments"))


def test_text_search_and_trigrams_know_letters_beyond_ascii(original):
    with original.site.sql() as sql, sql.transaction(force_rollback=True):
        sql.execute("CREATE EXTENSION pg_trgm")
        found = sql.execute("SELECT similarity('мир', 'МИР'), to_tsvector('simple', '«ÉCOLE»')::text").fetchone()
    assert found == (1, "'école':1")


def test_a_tablespace_is_refused_because_a_restore_test_would_write_into_its_files(original):
    folder = original.directory / "tablespace"
    folder.mkdir()
    original.programs.give(folder)
    with original.superuser() as sql, pytest.raises(SqlFailed, match=r"pg_tblspc.*Permission denied"):
        sql.rows(f"CREATE TABLESPACE further LOCATION '{folder}'")


def test_a_recovery_has_room_for_the_origins_of_as_many_subscriptions_as_a_node(original):
    with original.superuser() as sql:
        count = sql.value(
            "SELECT min(setting::int) FROM pg_settings"
            " WHERE name IN ('max_replication_slots', 'max_active_replication_origins')"
        )
        sql.rows(f"SELECT pg_replication_origin_create('feed_' || n) FROM generate_series(1, {count}) AS n")
        sql.rows("SELECT pg_replication_origin_advance(roname, '0/1') FROM pg_replication_origin")
    original.archived_us()
    assert "the restore test passed" in original.backup("test")


def test_a_restored_cluster_takes_no_changes_from_the_publisher_of_the_original(original):
    """The publisher has one slot for both, and never sends a change again."""
    with original.superuser() as sql:
        publisher = f"CONNECTION 'host={original.directory}/absent' PUBLICATION news"
        sql.rows(f"CREATE SUBSCRIPTION feed {publisher} WITH (connect = false)")
        sql.rows("ALTER SUBSCRIPTION feed ENABLE")
        try:
            original.archived_us()
            with original.restored() as site, psycopg.connect(site.database) as copy:
                assert copy.execute("SELECT subname, subenabled FROM pg_subscription").fetchall() == [("feed", False)]
            with original.restored("--keep-subscriptions") as site, psycopg.connect(site.database) as copy:
                assert copy.execute("SELECT subname, subenabled FROM pg_subscription").fetchall() == [("feed", True)]
        finally:
            sql.rows("ALTER SUBSCRIPTION feed DISABLE; ALTER SUBSCRIPTION feed SET (slot_name = NONE)")
            sql.rows("DROP SUBSCRIPTION feed")


def test_a_backup_says_that_no_slot_is_free(original):
    free = "generate_series(1, current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots))"
    with original.superuser() as sql:
        sql.rows(f"SELECT pg_create_physical_replication_slot('tool_' || n) FROM {free} AS n")
        try:
            printed = original.backup("create", status=1)
        finally:
            sql.rows("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name ^@ 'tool_'")
    assert "all of the primary's are in use" in printed
    assert "unknown" not in printed


def test_the_restore_test_passes_an_index_whose_function_needs_the_search_path(original):
    with original.site.sql() as sql:
        sql.execute("CREATE FUNCTION inner_rank(n int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT n'")
        sql.execute(
            "CREATE FUNCTION outer_rank(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN inner_rank(n); END'"
        )
        sql.execute(
            "CREATE TABLE ranked (n int); CREATE INDEX ON ranked (outer_rank(n)); INSERT INTO ranked VALUES (1)"
        )
    original.archived_us()
    assert "the restore test passed" in original.backup("test")


def test_a_prepared_transaction_holds_up_no_restore(programs):
    with new_original(programs) as original:
        limit = "max_prepared_transactions=1"
        subprocess.run(
            quorate_command("postgresql", "settings", limit), env=original.variables, check=True, timeout=300
        )
        with original.site.sql() as sql:
            sql.execute("CREATE SEQUENCE numbers")
            sql.execute(
                "BEGIN; LOCK reviews, quorate_binding; ALTER SEQUENCE numbers RESTART; PREPARE TRANSACTION 'held'"
            )
        original.archived_us()

        printed = original.backup("test")
        assert "the restore test passed" in printed
        command = quorate_command("backup", "open", "--database", "app")
        with private_copy(command, env=original.variables) as url, psycopg.connect(url) as past:
            assert past.execute("SELECT cluster FROM quorate_binding").fetchall() == [("private-copy",)]
        node = LocalNode(original.directory, original.programs, PASSWORD)
        printed = original.backup("restore", "--skip-ids", 10, "--config", node.config, status=2)
        assert "the prepared transaction held of the database app is still open" in printed
        assert "a prepared transaction locks a sequence" in printed


def test_a_backup_needs_the_right_to_the_passwords_that_it_reveals(original):
    command = ("create", "--admin-user", "saver")
    with redis.Redis.from_url(f"redis://admin:admin-secret@{original.site.at}") as admin:
        admin.execute_command("ACL", "SETUSER", "saver", "on", ">admin-secret", "+quorate.backup", "%R~*")
        assert "also needs +quorate.postgresql" in original.backup(*command, status=1)
        admin.execute_command("ACL", "SETUSER", "saver", "+quorate.postgresql")
    assert "with PostgreSQL" in original.backup(*command)


def test_what_an_owner_has_set_for_a_database_neither_fails_a_restore_nor_moves_an_id_back(original):
    with original.superuser() as superuser, original.site.sql() as sql:
        sql.execute("CREATE SEQUENCE restarted; ALTER SEQUENCE restarted RESTART WITH 5000")
        sql.execute("CREATE SEQUENCE falling INCREMENT -2; SELECT setval('falling', -7000, false)")
        superuser.rows("CREATE SEQUENCE public.of_another_owner")
        sql.execute("ALTER DATABASE app SET role = app")
        superuser.rows("ALTER DATABASE app CONNECTION LIMIT 0")
        try:
            sql.execute("CREATE DATABASE closed")
            sql.execute("ALTER DATABASE closed SET local_preload_libraries = 'missing'")
            original.archived_us()
            assert "the restore test passed" in original.backup("test")
            command = quorate_command("backup", "open", "--database", "app")
            with private_copy(command, env=original.variables) as url, psycopg.connect(url) as past:
                assert past.execute("SELECT cluster FROM quorate_binding").fetchall() == [("private-copy",)]
            superuser.rows("ALTER DATABASE app CONNECTION LIMIT -1")
            original.archived_us()
            with original.restored("--skip-ids", 1_000) as site, site.sql() as new:
                assert new.execute("SELECT nextval('restarted'), nextval('falling')").fetchone() == (6_001, -9_002)
        finally:
            superuser.rows("ALTER DATABASE app CONNECTION LIMIT -1; ALTER DATABASE app RESET role")
            superuser.rows("DROP DATABASE IF EXISTS closed")


def test_several_groups_and_ranges_are_restored_and_a_stop_archives_the_last_commit(programs):
    with new_original(programs, layout=RANGES, test_every="") as original:
        with original.site.client() as db:
            db.ranges("big").put(b"key", b"in a range")
        lines, restored = restore_under_load(original)
        with restored as site, site.client() as db:
            compare(site, lines)
            assert db.ranges("big").get(b"key") == b"in a range"
        original.node.config.write_text(original.node.config.read_text().replace('"0.5s"', '"60s"'))
        original.node.ask(b"RELOAD")
        original.archived_us()
        original.site.shop("order", "last")
        original.node.process.terminate()
        original.node.process.wait()
        with original.restored() as site:
            compare(site, {("payment", "last")})


@pytest.mark.long
def test_the_latest_rows_are_restored_from_an_earlier_base_if_the_last_one_is_damaged(programs):
    with new_original(programs, test_every="") as original:
        earlier = max(map(int, original.names("backups")))
        original.backup("create", "--full")
        with original.site.sql() as sql:
            sql.execute("UPDATE reviews SET text = 'latest' WHERE id = 1")
        original.archived_us()
        blocks = (original.repository / "blocks" / f"{earlier + 1:010}").iterdir()
        max(blocks, key=lambda path: path.stat().st_size).write_bytes(b"damaged")
        assert f"backup {earlier + 1}: blocks/" in original.backup("verify", status=1)
        with original.restored("--base", earlier) as site, site.sql() as sql:
            assert sql.execute("SELECT text FROM reviews WHERE id = 1").fetchone() == ("latest",)
        command = quorate_command("backup", "open", "--database", "app", "--base", earlier)
        with private_copy(command, env=original.variables) as url, psycopg.connect(url) as past:
            assert past.execute("SELECT text FROM reviews WHERE id = 1").fetchone() == ("latest",)


def test_wal_that_was_removed_before_it_was_archived_is_a_gap_and_a_new_backup_follows(programs):
    with new_original(programs, test_every="") as original:
        node, names = original.node, original.names("backups")
        text = node.config.read_text()
        node.config.write_text(re.sub(r"(?m)^backups = .*", "", text))
        node.ask(b"RELOAD")
        with original.superuser() as sql:
            wait_until(lambda: not sql.rows("SELECT FROM pg_replication_slots"), "the end of the slot")
            for _ in range(4):
                sql.rows("UPDATE public.reviews SET text = text || '!'; SELECT pg_switch_wal()")
                sql.rows("CHECKPOINT")
        node.config.write_text(text)
        node.ask(b"RELOAD")
        original.until("no longer has its WAL", "backup_problems")
        wait_until(lambda: original.names("backups") != names, "a new backup", PATIENCE_S)
        with original.restored() as site, site.sql() as sql:
            assert sql.execute("SELECT text FROM reviews WHERE id = 1").fetchone() == ("review 1!!!!",)
