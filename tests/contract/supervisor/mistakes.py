"""What operators and machines do to a cluster. The direct tests and the campaign share these steps."""

import contextlib
import shutil
import signal
import subprocess

from tests.contract.supervisor.rig import send, wait_until

# With this many tables, the statistics no longer fit into the main segment of shared memory.
FILLERS = [f"filler_{number}" for number in range(1_500)]


def overwrite(path, offset, count=64):
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(b"\xa5" * count)


def switch_to(rig, machine):
    rig.cli(f"quorate postgresql switchover {machine.node}")


def pause_supervisor(machine):
    """Return its processes."""
    send(supervisor := machine.processes("postgresql.supervisor"), signal.SIGSTOP)
    return supervisor


def kill_at_once(rig):
    send([process for machine in rig.running() for process in machine.processes()], signal.SIGSTOP)
    for machine in rig.running():
        machine.kill()


def create_damaged_table(rig, name, machines):
    """Give a new table a wrong page on some machines. The first of them is the primary afterwards."""
    with rig.connect() as sql:
        # Otherwise autovacuum, or the ANALYZE after a promotion, may read that page before the test does.
        sql.execute(f"CREATE TABLE {name} WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 1000) AS n")
        sql.execute(f"VACUUM FREEZE {name}")
        [path] = sql.execute("SELECT pg_relation_filepath(%s)", [name]).fetchone()
    for machine in machines:
        with rig.heal()[0].superuser() as sql:
            sql.execute("CHECKPOINT")  # so that no replay repairs the page
            [lsn] = sql.execute("SELECT pg_current_wal_flush_lsn()").fetchone()
        with machine.superuser() as sql:
            replayed = "SELECT NOT pg_is_in_recovery() OR pg_last_wal_replay_lsn() >= %s"
            wait_until(lambda sql=sql, lsn=lsn, replayed=replayed: sql.execute(replayed, [lsn]).fetchone()[0])
        machine.stop()  # so that the page leaves its cache
        overwrite(machine.home / "data" / path, 4096)
    if rig.heal()[0] is not machines[0]:
        switch_to(rig, machines[0])


def make_group_writable(machine):
    subprocess.run(["chmod", "-R", "g+rwX", machine.home], check=True)


def delete_wal(machine):
    """The server is paused meanwhile, so that it begins no further file."""
    send(server := machine.server(), signal.SIGSTOP)
    for path in machine.home.glob("data/pg_wal/0*"):
        path.unlink()
    send(server, signal.SIGCONT)


def change_superusers_unnoticed(primary, statements):
    """The supervisor stays paused, so that it cannot undo the change before a crash."""
    with primary.superuser("postgres") as sql:
        pause_supervisor(primary)
        sql.execute(statements)


def promote_by_hand(standby):
    """The supervisor stays paused."""
    with standby.superuser() as sql:
        pause_supervisor(standby)
        assert sql.execute("SELECT pg_promote()").fetchone() == (True,)


def _without_standby_signal(machine):
    data = machine.disk / "data/postgresql/data"
    (data / "standby.signal").unlink(missing_ok=True)
    return data


def reset_wal(machine):
    """Its server must be down."""
    machine.rig.programs.run("pg_resetwal", "--force", "-D", _without_standby_signal(machine))


def run_single_user(machine):
    """Its server must be down. Afterwards it has more WAL than the others."""
    data = _without_standby_signal(machine)
    machine.rig.programs.run("postgres", "--single", "-D", data, "postgres", given=b"SELECT pg_switch_wal()\n")


def save_copy(machine, load):
    """Take a snapshot of `data`, and return when the node has noted that it has come further."""
    mark = machine.data / "postgresql-mark.json"
    send(processes := machine.processes(), signal.SIGSTOP)
    subprocess.run(["cp", "-Rp", machine.home / "data", machine.disk / "saved"], check=True)
    send(processes, signal.SIGCONT)
    load.more()
    noted = mark.read_text()
    wait_until(lambda: mark.read_text() != noted, "a new mark")


def put_copy_back(machine):
    shutil.rmtree(machine.home / "data")
    subprocess.run(["mv", machine.disk / "saved", machine.home / "data"], check=True)


def create_late_database(rig, name):
    """Its statistics are in the files that `delete_shared_memory` deletes."""
    with rig.connect() as sql:
        sql.execute("".join(f"CREATE TABLE {table} ();" for table in FILLERS))
        sql.execute("SELECT pg_stat_force_next_flush()")
        sql.execute(f"CREATE DATABASE {name}")
    rig.connect(name).close()


def drop_fillers(rig):
    with rig.connect() as sql:
        sql.execute(f"DROP TABLE {', '.join(FILLERS)}")


def delete_shared_memory(machine):
    for path in machine.home.glob("data/pg_dynshmem/*"):
        path.unlink()


@contextlib.contextmanager
def unreadable_catalog(machine):
    """Yield a function that takes the rights to a file that each login reads, and no open session."""
    path = machine.home / "data/global/pg_filenode.map"
    try:
        yield lambda: path.chmod(0)
    finally:
        with contextlib.suppress(FileNotFoundError):  # a clone may be replacing it
            path.chmod(0o600)
