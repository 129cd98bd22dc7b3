"""Copies heal alone, and the troubles of a machine or of its settings cost no commit."""

import contextlib
import os
import shutil
import signal
import subprocess
import time

import psycopg
import pytest

from tests.contract.supervisor.load import checked_load
from tests.contract.supervisor.mistakes import create_damaged_table, overwrite, switch_to
from tests.contract.supervisor.rig import send, wait_until
from tests.contract.supervisor.test_faults import SUSPICION_S, fail_over, no_failover

pytestmark = [pytest.mark.real, pytest.mark.slow]

BULK = "INSERT INTO ballast SELECT n, repeat('x', 1000) FROM generate_series(1, {}) AS n"


def wait_for_clone(machine, former_count):
    """`heal` is not enough: for a moment, the primary still reports the stream of the copy that is being replaced."""
    wait_until(lambda: machine.count_in_log("cloning") > former_count, "the beginning of a clone")
    wait_until(lambda: "following node" in machine.log.read_text().rpartition("cloning")[2], "the end of the clone")


@pytest.mark.parametrize("file", ["global/pg_control", "pg_wal", "PG_VERSION", "global/pg_filenode.map", "pg_xact"])
def test_a_damaged_standby_is_cloned(rig, primary, file):
    standby = rig.others(primary)[0]
    clone_count = standby.count_in_log("cloning")
    with no_failover(rig), checked_load(rig):
        standby.kill()
        path = standby.home / "data" / file
        shutil.rmtree(path) if path.is_dir() else overwrite(path, 0)
        standby.start()
        assert wait_until(lambda: standby.count_in_log("cloning") > clone_count)


def test_a_primary_with_a_damaged_page_hands_over_and_is_cloned(rig, primary):
    create_damaged_table(rig, "precious", [primary])
    clone_count = primary.count_in_log("cloning")

    with rig.connect() as sql, pytest.raises(psycopg.errors.DataCorrupted):
        sql.execute("SELECT sum(n) FROM precious")

    wait_for_clone(primary, clone_count)
    rig.heal()
    switch_to(rig, primary)
    with rig.connect() as sql:
        assert sql.execute("SELECT sum(n) FROM precious").fetchone() == (500_500,)


def test_a_standby_whose_wal_was_removed_is_cloned_and_the_wal_stays_bounded(rig, primary):
    standby = rig.others(primary)[0]
    clone_count = standby.count_in_log("cloning")
    primary.configure({"max_slot_wal_keep_size": "64MB", "max_wal_size": "32MB", "min_wal_size": "32MB"})
    primary.stop()
    rig.heal()
    switch_to(rig, primary)
    standby.kill()
    with primary.superuser() as sql:
        for _ in range(12):
            sql.execute("SELECT pg_logical_emit_message(true, 'test', ''), pg_switch_wal()")
            sql.execute("CHECKPOINT")
        assert sql.execute("SELECT sum(size) FROM pg_ls_waldir()").fetchone()[0] <= 128 << 20
    primary.configure()

    standby.start()

    wait_for_clone(standby, clone_count)
    rig.heal()
    assert standby.count_in_log("cloning") == clone_count + 1


@pytest.mark.long
def test_a_member_that_was_away_catches_up_from_the_next_primary_without_a_clone(rig, primary):
    """Commits need that member once the primary is lost, so they would wait for the whole clone."""
    absent, successor = rig.others(primary)
    clone_count = absent.count_in_log("cloning")
    absent.kill()
    wait_until(lambda: (load := successor.info().load) and absent.node not in load.replay_lag_bytes)
    with primary.superuser() as sql, successor.superuser() as on_standby:
        for _ in range(8):
            sql.execute("SELECT pg_logical_emit_message(true, 'test', ''), pg_switch_wal()")
            sql.execute("CHECKPOINT")
        [(lsn,)] = sql.execute("SELECT pg_current_wal_flush_lsn()")
        wait_until(lambda: on_standby.execute("SELECT WHERE pg_last_wal_replay_lsn() >= %s", [lsn]).rowcount)
        on_standby.execute("CHECKPOINT")

    primary.kill()
    absent.start()

    rig.serving(among=[successor])
    assert absent.count_in_log("cloning") == clone_count
    rig.heal()
    for machine in rig.running():
        with machine.superuser() as sql:
            wait_until(lambda sql=sql: sql.execute("SHOW wal_keep_size").fetchone() == ("48MB",))


@pytest.mark.long
def test_a_clone_outlasts_a_silence_and_more_wal_than_a_slot_keeps_also_while_it_replays(rig, primary):
    standby = rig.others(primary)[0]
    clone_count = standby.count_in_log("cloning")
    for machine in rig.running():
        machine.configure({"max_slot_wal_keep_size": "64MB", "max_wal_size": "32MB", "min_wal_size": "32MB"})
    primary.stop()
    rig.heal()
    switch_to(rig, primary)

    def paused(title):
        while not (processes := standby.processes(title)):
            assert standby.is_running
        send(processes, signal.SIGSTOP)
        return processes

    def write_wal(sql):
        received = "SELECT FROM pg_stat_replication WHERE application_name ^@ 'repair' AND flush_lsn > %s"
        for _ in range(8):
            [(lsn,)] = sql.execute("SELECT pg_logical_emit_message(true, 'test', repeat('x', 9 << 20))").fetchall()
            sql.execute("SELECT pg_switch_wal()")
            wait_until(lambda lsn=lsn: sql.execute(received, [lsn]).rowcount, "the WAL at the clone")
            sql.execute("CHECKPOINT")

    standby.kill()
    shutil.rmtree(standby.home)
    with primary.superuser() as sql:
        sql.execute("CREATE TABLE to_copy AS SELECT generate_series(1, 1000000)")
        standby.start()
        while not (standby.home / "data.new/backup_label").exists():
            assert standby.is_running
        copying = paused("pg_basebackup")
        sql.execute(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_replication WHERE application_name ^@ 'repair'"
            " AND state = 'streaming'"
        )
        standby.cut(primary)
        time.sleep(SUSPICION_S)
        for machine in rig.running():
            machine.host.mend()
        write_wal(sql)
        send(copying, signal.SIGCONT)
        replaying = paused(": startup")
        write_wal(sql)
        send(replaying, signal.SIGCONT)
        rig.heal()
        sql.execute("DROP TABLE to_copy")
    for machine in rig.running():
        machine.configure()

    assert standby.count_in_log("cloning") == clone_count + 1


def test_a_bulk_load_and_exhausted_connections_cause_no_failover_and_leave_room_for_the_operator(rig):
    with no_failover(rig), checked_load(rig) as load, contextlib.ExitStack() as sessions:
        with rig.connect() as sql:
            sql.execute(BULK.format(150_000))
        with pytest.raises(psycopg.OperationalError, match="too many"):
            for _ in range(250):
                sessions.enter_context(psycopg.connect(rig.url()))
        time.sleep(3)
        load.more()
        assert rig.cli("quorate postgresql shell -At -c 'SELECT current_user'") == "postgres\n"


def test_a_primary_with_larger_limits_stops_no_standby(rig, primary):
    larger = rig.others(primary)[0]
    with checked_load(rig):
        larger.configure({"max_prepared_transactions": 7})
        larger.stop()
        rig.heal()
        switch_to(rig, larger)

        def limit_of(machine):
            with contextlib.suppress(psycopg.OperationalError), machine.superuser() as sql:
                return sql.execute("SHOW max_prepared_transactions").fetchone()[0]

        assert wait_until(lambda: [limit_of(machine) for machine in rig.running()] == ["7"] * 3)


def test_alter_system_cannot_empty_the_list_of_standbys_for_long(rig, primary):
    with primary.superuser() as sql:
        with contextlib.suppress(psycopg.errors.FeatureNotSupported):  # from version 17 on
            sql.execute("ALTER SYSTEM SET synchronous_standby_names = ''")
        sql.execute("SELECT pg_reload_conf()")
        wait_until(lambda: not (primary.home / "data/postgresql.auto.conf").read_text())

        assert wait_until(lambda: sql.execute("SHOW synchronous_standby_names").fetchone()[0].startswith("ANY 1"))


def test_a_wrong_setting_is_reported_and_costs_no_copy(rig, primary):
    standby = rig.others(primary)[0]
    clone_count = standby.count_in_log("cloning")
    standby.configure({"shared_preload_libraries": "no_such_library"})
    standby.stop()
    standby.start()
    wait_until(lambda: "no_such_library" in standby.problems())
    time.sleep(4)
    standby.configure()
    standby.stop()

    rig.heal()

    assert standby.count_in_log("cloning") == clone_count


def test_status_names_the_ways_around_the_guarantees(rig, primary):
    with rig.connect() as sql:
        sql.execute("CREATE UNLOGGED TABLE sessions (id int); ALTER ROLE app SET synchronous_commit = off")
    with primary.superuser() as sql:
        sql.execute("CREATE DATABASE closed")
        with primary.superuser("closed") as inside:
            sql.execute("ALTER DATABASE closed ALLOW_CONNECTIONS false")  # so the supervisor cannot change it
            for name, option in (("feed", ""), ("safe_feed", ", synchronous_commit = on")):
                options = f"connect = false, slot_name = NONE{option}"
                inside.execute(f"CREATE SUBSCRIPTION {name} CONNECTION '' PUBLICATION orders WITH ({options})")
    rig.cli("quorate postgresql switchover")
    status = wait_until(lambda: "unlogged" in (text := rig.cli("quorate status")) and text)
    with rig.connect() as sql:
        sql.execute("DROP TABLE sessions; ALTER ROLE app RESET synchronous_commit")
    with (primary := rig.serving()[0]).superuser() as sql:
        sql.execute("ALTER DATABASE closed ALLOW_CONNECTIONS true")
        with primary.superuser("closed") as inside:
            inside.execute("DROP SUBSCRIPTION feed; DROP SUBSCRIPTION safe_feed")
        sql.execute("DROP DATABASE closed WITH (FORCE)")

    assert "empties the unlogged tables app.public.sessions" in status
    assert "the role app has synchronous_commit=off" in status
    assert "the subscription feed in the database closed has synchronous_commit=off" in status
    assert "safe_feed" not in status


@contextlib.contextmanager
def hidden(machine, *paths):
    """Hide files from one machine."""
    for path in paths:
        machine.host.run("mount", "--bind", "/dev/null", path)
    try:
        yield
    finally:
        for path in paths:
            machine.host.run("umount", "--lazy", path)


def make_only_copy(rig, load, primary):
    """Leave the last commits on one standby. Return that standby and the other."""
    newest, behind = rig.others(primary)
    behind.cut(primary)
    load.more(50)
    return newest, behind


def test_a_node_without_an_extension_is_reported_and_passes_its_commits_on(rig, primary):
    folder = subprocess.check_output([rig.programs.path("pg_config"), "--pkglibdir"], text=True).strip()
    with checked_load(rig) as load:
        with primary.superuser() as sql:
            sql.execute("CREATE EXTENSION hstore")
        newest, behind = make_only_copy(rig, load, primary)
        with hidden(newest, f"{folder}/hstore.so"):
            wait_until(lambda: f"node {newest.node} lacks the library" in newest.problems())
            assert fail_over(rig, load, primary.kill) is behind
        wait_until(lambda: "lacks" not in newest.problems())
    with rig.serving()[0].superuser() as sql:
        sql.execute("DROP EXTENSION hstore")


def test_a_node_without_the_major_version_is_reported_and_passes_its_commits_on(rig, primary):
    with checked_load(rig) as load:
        newest, behind = make_only_copy(rig, load, primary)
        epoch = primary.info().epoch
        primary.kill()
        newest.kill()
        with hidden(newest, rig.programs.path("postgres")):
            newest.start()
            wait_until(lambda: "lacks the programs of PostgreSQL" in newest.problems())
            # It cannot be a standby either, so no commit is acknowledged until it is repaired.
            assert wait_until(lambda: (info := behind.info()).epoch > epoch and info.primary) == behind.node
        rig.serving(after=epoch)


def test_a_collation_of_another_version_closes_only_its_database_until_one_command_has_rebuilt_the_indexes(rig):
    recorded = "SELECT FROM pg_collation WHERE collname = 'older' AND collversion = pg_collation_actual_version(oid)"
    files = "SELECT relname, relfilenode FROM pg_class WHERE relname ^@ 'by_'"
    primary = rig.serving()[0]
    with no_failover(rig), rig.connect() as other:
        other.execute("CREATE DATABASE words")
        other.execute(
            "CREATE DATABASE of_bytes TEMPLATE template0 LOCALE_PROVIDER libc LOCALE 'C' COLLATION_VERSION '1'"
        )
        with rig.connect("words") as sql:
            # One that only now comes into use has no older index, so it stops nothing.
            sql.execute("CREATE COLLATION older (provider = icu, locale = 'de', version = '1.0')")
            sql.execute("CREATE TYPE pair AS (name text COLLATE older, n int)")
            sql.execute("CREATE TABLE names (name text COLLATE older, n int, pair pair)")
            for name, key in {"name": "name", "n": "n", "pair": "pair", "order": "(name < 'x')"}.items():
                sql.execute(f"CREATE INDEX by_{name} ON names ({key})")
            sql.execute("CREATE UNIQUE INDEX by_unique ON names (name); INSERT INTO names VALUES ('a')")
            wait_until(lambda: sql.execute(recorded).rowcount, "the version of the primary", 120)
            wait_until(lambda: "lacks" not in primary.problems())
        with primary.superuser("words") as sql:  # as after an upgrade of ICU, which has made two rows equal
            sql.execute("UPDATE pg_index SET indisready = false WHERE indexrelid = 'by_unique'::regclass")
            sql.execute("INSERT INTO names VALUES ('a')")
            sql.execute("UPDATE pg_index SET indisready = true WHERE indexrelid = 'by_unique'::regclass")
            sql.execute("UPDATE pg_collation SET collversion = '1.0' WHERE collname = 'older'")
            before = dict(sql.execute(files).fetchall())
        wait_until(lambda: primary.problems().count("the collation older") == 3)
        other.execute("ALTER DATABASE words RENAME TO renamed")
        wait_until(lambda: primary.problems().count("the database renamed") == 3)
        with pytest.raises(psycopg.OperationalError, match="repair-collations"):
            psycopg.connect(rig.url("renamed"))
        rig.connect("of_bytes").close()

        assert "by_unique: could not create unique index" in rig.cli("quorate postgresql repair-collations", status=1)
        rig.cli("quorate postgresql shell renamed -c \"DELETE FROM names WHERE ctid = '(0,2)'\"")
        assert "renamed: rebuilding 4 indexes" in rig.cli("quorate postgresql repair-collations")

        with psycopg.connect(rig.url("renamed")) as sql:
            assert [name for name, file in sql.execute(files) if file == before[name]] == ["by_n"]
        assert other.execute("SELECT 1").fetchone() == (1,)
        wait_until(lambda: "lacks" not in primary.problems())


def test_the_repair_of_collations_does_not_call_a_database_sound_that_it_cannot_enter(rig):
    with rig.connect() as sql:
        sql.execute("CREATE DATABASE attic ALLOW_CONNECTIONS false")
        of_all = rig.cli("quorate postgresql repair-collations")
        of_one = rig.cli("quorate postgresql repair-collations attic", status=1)
        sql.execute("DROP DATABASE attic")

    assert "the database attic cannot be examined" in of_all
    assert "in the other databases, no collation is outdated" in of_all
    assert "ALLOW_CONNECTIONS false" in of_one


@pytest.mark.promise("A copy is given up only to a primary that has won a majority")
def test_no_command_of_a_client_reaches_the_record(rig):
    with no_failover(rig), checked_load(rig):
        with rig.access().connect_sync() as db:
            db.execute("FLUSHALL")
            db.put("postgresql:record", "{}")
        time.sleep(1)


def test_the_server_is_not_run_by_root_and_trusts_no_login(rig, primary):
    assert os.geteuid() == 0
    assert {process.uids().effective for process in primary.server()} == {rig.programs.account.user_id}
    for user in ("postgres", "quorate", "app"):
        for port in (5432, 7280):
            with pytest.raises(psycopg.OperationalError, match=r"password authentication failed|no pg_hba\.conf entry"):
                psycopg.connect(f"postgresql://{user}:wrong@{primary.host.address}:{port}/postgres")
    with pytest.raises(psycopg.OperationalError, match=r"no pg_hba\.conf entry"):
        psycopg.connect(primary.url().replace(":5432", ":7280"))
