"""PostgreSQL leaves the node the space that it needs, and an operator can still delete rows."""

import shutil
import subprocess

import psycopg
import pytest

from tests.contract.supervisor.rig import new_rig, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

FREE_BYTES_MIN = 64 << 20
SMALL_WAL = {"wal_keep_size": "16MB"}


def free_bytes(machine):
    return shutil.disk_usage(machine.data).free


def test_a_standby_that_an_operator_runs_by_hand_while_its_disk_is_full_loses_its_vote(programs):
    """The node runs meanwhile, so it has examined the copy before. A start as a standby would erase the evidence."""
    with new_rig(3, programs) as rig:
        standby = rig.machines[3]
        standby.host.run("mount", "-t", "tmpfs", "-o", "size=400m,mode=755", "tmpfs", standby.disk)
        assert rig.heal()[0] is not standby
        data, other = standby.disk / "data/postgresql/data", standby.disk / "other"
        standby.host.run("fallocate", "-l", free_bytes(standby) - FREE_BYTES_MIN - (8 << 20), other)
        wait_until(lambda: "PostgreSQL is stopped" in standby.problems() and standby.info().activity == "waiting")

        (standby.home / "data/standby.signal").unlink()
        owner = (standby.home / "data").stat()
        as_owner = ["setpriv", f"--reuid={owner.st_uid}", f"--regid={owner.st_gid}", "--clear-groups"]
        command = [*standby.host.prefix, *as_owner, rig.programs.path("postgres"), "--single", "-D", data, "postgres"]
        subprocess.run(command, input=b"CREATE TABLE by_hand ()\n", cwd="/", check=True)
        standby.host.run("rm", other)

        wait_until(lambda: standby.count_in_log("promoted, started or reset by hand"))
        rig.heal()


def test_a_primary_hands_over_when_its_disk_fills_and_all_become_read_only_when_theirs_do(programs):
    with new_rig(3, programs) as rig:
        for machine in rig.machines.values():
            machine.host.run("mount", "-t", "tmpfs", "-o", "size=400m,mode=755", "tmpfs", machine.disk)
            machine.configure(SMALL_WAL)
        primary, info = rig.heal()
        with rig.connect() as sql:
            sql.execute("CREATE TABLE kept AS SELECT 1 AS id; CREATE TABLE logs (text text)")

        def is_stopped_by_another_program():
            """That program also takes the space of the WAL that a checkpoint removes."""
            other = primary.data.parent / "other"
            size_bytes = (other.stat().st_size if other.exists() else 0) + free_bytes(primary)
            primary.host.run("fallocate", "-l", size_bytes - FREE_BYTES_MIN - (8 << 20), primary.disk / "other")
            return "PostgreSQL is stopped" in primary.problems()

        wait_until(is_stopped_by_another_program)
        assert rig.serving(after=info.epoch, among=rig.others(primary))
        primary.host.run("rm", primary.disk / "other")
        rig.heal()

        def is_refused():
            try:
                with rig.connect() as sql:
                    sql.execute("INSERT INTO logs SELECT repeat('x', 1000) FROM generate_series(1, 4000)")
            except psycopg.errors.ReadOnlySqlTransaction:
                return True
            except psycopg.OperationalError:
                pass
            assert min(map(free_bytes, rig.running())) > FREE_BYTES_MIN
            return False

        wait_until(is_refused)
        assert "short of disk space" in rig.cli("quorate status")
        with rig.access().connect_sync() as db:
            db.put("still", "writable")

        def has_dropped():
            try:
                with rig.connect() as sql:
                    assert sql.execute("SELECT id FROM kept").fetchall() == [(1,)]
                    sql.execute("SET default_transaction_read_only = off")
                    return sql.execute("DROP TABLE IF EXISTS logs")
            except psycopg.OperationalError:
                return False

        wait_until(has_dropped)
        wait_until(lambda: "short of disk space" not in rig.serving()[0].problems())
        with rig.connect() as sql:
            assert wait_until(lambda: sql.execute("SHOW default_transaction_read_only").fetchone() == ("off",))
