"""Incidents that users of other managers of PostgreSQL have reported. None of them may stop the cluster."""

import contextlib
import json
import signal
import ssl

import psycopg
import pytest

from quorate.base.env import Address
from quorate.node.backups.postgresql.stopped import find_copies
from quorate.postgresql.session import OWN_ROLE, Login, Session
from tests.contract.supervisor import mistakes
from tests.contract.supervisor.load import HEAVY, checked_load
from tests.contract.supervisor.mistakes import create_damaged_table, delete_wal
from tests.contract.supervisor.rig import WAIT_S, send, wait_until
from tests.contract.supervisor.test_faults import fail_over

pytestmark = [pytest.mark.real, pytest.mark.slow]


def read_damaged_table(rig, name):
    with rig.connect() as sql, pytest.raises(psycopg.errors.DataCorrupted):
        sql.execute(f"SELECT sum(n) FROM {name}")


def damaged_count(machine):
    return machine.problems().count("has pages with wrong checksums")


def test_changes_of_the_superusers_are_undone_so_a_failover_still_works(rig, primary):
    with checked_load(rig, is_heavy=False) as load:
        with primary.superuser() as sql:
            sql.execute("ALTER ROLE quorate PASSWORD 'rotated'; ALTER ROLE postgres NOLOGIN VALID UNTIL '2001-01-01'")
        wait_until(lambda: primary.problems().count("is undone, because the cluster logs in with it") == 2)
        load.more()
        fail_over(rig, load, primary.kill)

    assert rig.cli("quorate postgresql shell -At -c 'SELECT current_user'") == "postgres\n"


def test_all_nodes_crash_before_a_change_of_the_superusers_is_undone(rig, primary):
    with checked_load(rig, is_heavy=False):
        change = "ALTER ROLE quorate PASSWORD 'rotated'; ALTER ROLE postgres PASSWORD 'rotated'"
        mistakes.change_superusers_unnoticed(primary, change)
        for machine in rig.running():
            machine.kill()
        rig.heal()

    assert rig.cli("quorate postgresql shell -At -c 'SELECT current_user'") == "postgres\n"


def test_a_server_that_an_operator_has_told_to_stop_does_not_wait_for_its_sessions(rig, primary):
    """After SIGTERM it refuses all new sessions until the last one has ended, and those of the cluster never end."""
    with checked_load(rig, is_heavy=False) as load:
        assert fail_over(rig, load, lambda: send(primary.server()[:1], signal.SIGTERM))


def test_all_nodes_start_after_their_files_were_made_writable_for_the_group(rig):
    """Kubernetes does that at each mount of a volume with `fsGroup`."""
    clone_counts = [machine.count_in_log("cloning") for machine in rig.running()]
    with checked_load(rig, is_heavy=False):
        for machine in rig.running():
            machine.kill()
            mistakes.make_group_writable(machine)
        rig.heal()

    assert [machine.count_in_log("cloning") for machine in rig.running()] == clone_counts


def test_deleted_history_files_are_written_again_so_the_copies_keep_their_votes(rig):
    name = f"{rig.serving()[1].epoch:08X}.history"
    with checked_load(rig, is_heavy=False):
        for machine in rig.running():
            for path in machine.home.glob("data/pg_wal/*.history"):
                path.unlink()
        wait_until(lambda: all((machine.home / "data/pg_wal" / name).exists() for machine in rig.running()))
        for machine in rig.running():
            machine.kill()
        rig.heal()


@pytest.mark.parametrize("is_everywhere", [False, True], ids=["on the primary", "on all machines"])
def test_a_primary_whose_wal_is_deleted_goes_on_and_loses_no_commit(rig, primary, is_everywhere):
    """The first commit of a new session creates the file again, so that the standbys get WAL with a hole."""
    epoch, clone_count = primary.info().epoch, sum(machine.count_in_log("cloning") for machine in rig.running())
    with checked_load(rig) as load, rig.connect() as sql:
        checkpoint_lsn = sql.execute("SELECT pg_current_wal_lsn()").fetchone()[0]
        for machine in rig.running() if is_everywhere else [primary]:
            delete_wal(machine)
        with contextlib.suppress(psycopg.OperationalError):  # it may wait until the standbys have restarted
            sql.execute(HEAVY)

        with primary.superuser() as own:
            is_later = "SELECT redo_lsn > %s FROM pg_control_checkpoint()"
            wait_until(lambda: own.execute(is_later, [checkpoint_lsn]).fetchone()[0], "a checkpoint")
            end_lsn = own.execute("SELECT pg_current_wal_lsn()").fetchone()[0]
            have_replayed = "SELECT count(*) = 2 FROM pg_stat_replication WHERE replay_lsn > %s"
            wait_until(lambda: own.execute(have_replayed, [end_lsn]).fetchone()[0], "both standbys")
        assert primary.info().epoch == epoch
        assert is_everywhere or sum(machine.count_in_log("cloning") for machine in rig.running()) == clone_count

        fail_over(rig, load, primary.kill)


def test_a_standby_whose_wal_is_deleted_can_vote_at_the_next_failover(rig, primary):
    standby = rig.others(primary)[0]
    clone_count = standby.count_in_log("cloning")
    with checked_load(rig, is_heavy=False) as load:
        delete_wal(standby)
        wait_until(lambda: standby.count_in_log("cloning") > clone_count, "a clone")
        rig.heal()

        assert fail_over(rig, load, primary.kill) is not primary


@pytest.mark.parametrize("mistake", ["promotion", "reset", "single-user mode"])
def test_a_standby_that_has_written_wal_of_its_own_does_not_win_the_next_election(rig, primary, mistake):
    """Its position is the highest, but it lacks the commits since the mistake."""
    standby = rig.others(primary)[0]
    wait_until(lambda: json.loads((standby.home / "copy.json").read_text())["is_standby"])
    clone_count = standby.count_in_log("cloning")
    with checked_load(rig, is_heavy=False) as load:
        if mistake == "promotion":
            mistakes.promote_by_hand(standby)
            standby.kill()
        else:
            standby.stop()
            if mistake == "reset":
                mistakes.reset_wal(standby)
            else:
                mistakes.run_single_user(standby)
        load.more()
        epoch = primary.info().epoch
        primary.kill()
        standby.start()
        wait_until(lambda: standby.info().epoch > epoch, "an election")
        assert standby.count_in_log("promoted, started or reset by hand")
        primary.start()
        rig.heal()

    assert standby.count_in_log("cloning") > clone_count


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_an_older_copy_that_is_put_back_elects_no_member_that_lacks_commits(rig, primary, end):
    """Only the primary and this standby have the last commits. After the mistake, only the primary has."""
    standby, absent = rig.others(primary)
    clone_counts = {machine: machine.count_in_log("cloning") for machine in rig.running()}
    finding_count = standby.count_in_log(finding := "is older than one that this node has had")
    with checked_load(rig, is_heavy=False) as load:
        absent.kill()
        mistakes.save_copy(standby, load)
        epoch = primary.info().epoch
        primary.kill()
        getattr(standby, end)()
        mistakes.put_copy_back(standby)
        copies = find_copies([primary.disk / "data", standby.disk / "data"])
        assert [copy.is_put_back for copy in copies] == [False, True]

        standby.start()
        absent.start()

        wait_until(lambda: absent.info().epoch > epoch, "an election")
        wait_until(lambda: standby.count_in_log(finding) > finding_count or absent.info().is_serving)
        if not absent.info().is_serving:  # otherwise the check of the load names the rows that are lost
            missing = sorted([primary.node, standby.node])
            wait_until(lambda: f"the members {missing} have not voted" in absent.problems())
        rig.heal()

    assert [machine for machine, count in clone_counts.items() if machine.count_in_log("cloning") > count] == [standby]


def test_a_primary_whose_shared_memory_is_deleted_is_restarted(rig, primary):
    """If the logins of the other members fail too, they depose it before its own node has noticed."""
    mistakes.create_late_database(rig, "late")
    epoch, postmaster = primary.info().epoch, primary.server()[0]

    mistakes.delete_shared_memory(primary)

    rig.serving(after=epoch)
    rig.heal()
    assert primary.server()[0] != postmaster
    with rig.connect("late") as sql:
        assert sql.execute("SELECT 1").fetchone() == (1,)
    mistakes.drop_fillers(rig)


def test_a_primary_that_cannot_read_its_files_is_replaced(rig, primary):
    """Its open sessions still write WAL."""
    with checked_load(rig, is_heavy=False) as load, mistakes.unreadable_catalog(primary) as hide:
        fail_over(rig, load, hide)


def test_logins_that_fail_on_all_servers_are_reported_and_end_no_session(rig, primary):
    epoch = primary.info().epoch
    with rig.connect() as sql, contextlib.ExitStack() as stack:
        for machine in rig.running():
            stack.enter_context(mistakes.unreadable_catalog(machine))()

        wait_until(lambda: all("new sessions of its server fail" in machine.problems() for machine in rig.running()))

        assert sql.execute("SELECT 1").fetchone() == (1,)
    wait_until(lambda: not any("new sessions" in machine.problems() for machine in rig.running()))
    assert primary.info().epoch == epoch


def test_a_missing_library_of_all_logins_is_reported_and_stops_no_failover(rig, primary):
    epoch, lack = primary.info().epoch, "lacks the library absent of session_preload_libraries"
    rig.cli("quorate postgresql shell -c 'ALTER ROLE ALL SET session_preload_libraries = auto_explain, absent'")
    wait_until(lambda: lack in primary.problems())
    assert "auto_explain" not in primary.problems()

    primary.kill()

    successor, _info = rig.serving(after=epoch)
    primary.start()
    # Logins fail already, so the command cannot tell that this is wrong too.
    rig.cli("quorate postgresql settings session_preload_libraries=other")
    rig.cli(
        "env PGOPTIONS='-c session_preload_libraries=' "
        "quorate postgresql shell -c 'ALTER ROLE ALL RESET session_preload_libraries'"
    )
    wait_until(lambda: lack not in successor.problems())
    wait_until(lambda: "lacks the library other" in successor.problems())
    rig.cli("quorate postgresql settings --reset session_preload_libraries")
    wait_until(lambda: "lacks the library" not in successor.problems())


def test_a_timeout_for_idle_sessions_spares_the_connections_that_replicate(rig, primary):
    """Each is idle between two commands, and a base backup also at its end, while a slow reader takes the rest."""
    standby = rig.others(primary)[0]
    with standby.superuser() as sql:
        [conninfo] = sql.execute("SHOW primary_conninfo").fetchone()
    password = next(standby.home.glob("passfile-*")).read_text().split(":")[4].strip()
    tls = ssl.create_default_context(cafile=rig.directory / "ca.pem")
    login = Login(Address(primary.host.address, 7280), OWN_ROLE, password, tls=tls, is_replication=True)
    rig.cli("quorate postgresql settings idle_session_timeout=1h lock_timeout=1h")

    with Session(login, WAIT_S) as session:
        assert session.value("SHOW idle_session_timeout") == "0"
    with psycopg.connect(conninfo, password=password, sslrootcert=rig.directory / "ca.pem") as sql:
        assert sql.execute("SHOW idle_session_timeout").fetchone() == ("0",)
        assert sql.execute("SHOW lock_timeout").fetchone() == ("0",)
    with rig.connect() as sql:
        assert sql.execute("SHOW lock_timeout").fetchone() == ("1h",)


def test_one_damaged_page_that_only_a_backup_reads_moves_the_primary_so_the_next_backup_works(rig, primary):
    create_damaged_table(rig, "unread", [primary])
    clone_count = primary.count_in_log("cloning")

    assert "checksum error" in rig.cli(f"quorate backup create {rig.directory}/backups", status=1)

    wait_until(lambda: primary.count_in_log("cloning") > clone_count and not damaged_count(primary))
    rig.heal()
    assert "with PostgreSQL" in rig.cli(f"quorate backup create {rig.directory}/backups")


def test_a_damaged_copy_that_commits_need_is_cloned_only_when_the_third_node_is_back(rig, primary):
    successor, absent = rig.others(primary)
    create_damaged_table(rig, "needed", [primary])
    clone_count = primary.count_in_log("cloning")
    absent.kill()

    read_damaged_table(rig, "needed")

    rig.serving(among=[successor])
    with rig.connect() as sql:
        sql.execute("INSERT INTO needed VALUES (0)")
        assert sql.execute("SELECT sum(n) FROM needed").fetchone() == (500_500,)
    assert (primary.count_in_log("cloning"), damaged_count(successor)) == (clone_count, 1)
    absent.start()
    wait_until(lambda: primary.count_in_log("cloning") > clone_count and not damaged_count(successor))


def test_a_page_that_is_damaged_on_all_nodes_stops_no_commit_and_the_manual_repairs_it(rig, primary):
    """The primary moves to a node that does not know of its damage yet, until the clones have found it on all."""
    create_damaged_table(rig, "everywhere", [primary, *rig.others(primary)])

    read_damaged_table(rig, "everywhere")

    wait_until(lambda: damaged_count(primary) == 3, timeout_s=3 * WAIT_S)
    with checked_load(rig, is_heavy=False):
        rig.heal()
    rig.cli("quorate postgresql shell app -c 'SET zero_damaged_pages = on' -c 'VACUUM FULL everywhere'")
    rig.cli("quorate rollout restart", timeout_s=3 * WAIT_S)
    assert damaged_count(rig.heal()[0]) == 0
    with rig.connect() as sql:
        assert sql.execute("SELECT count(*) FROM everywhere WHERE n > 300").fetchone() == (700,)
