"""The founding, changes of members, and a record that is lost."""

import shutil
import time
from pathlib import Path

import pytest

from tests.contract.supervisor import mistakes
from tests.contract.supervisor.load import checked_load
from tests.contract.supervisor.rig import new_rig, wait_until
from tests.contract.supervisor.test_faults import fail_over, no_failover

pytestmark = [pytest.mark.real, pytest.mark.slow]


def add_node(rig, replaced=None):
    machine, commands = rig.new_machine(replaced)
    wait_until(lambda: machine.log.exists() and machine.count_in_log("is up"))
    for command in commands:
        rig.cli(command)
    return machine


def test_the_only_member_restarts_its_server_after_its_shared_memory_is_deleted(programs):
    """No other member can depose it, so its own node has to notice that logins fail."""
    with new_rig(1, programs) as rig:
        primary, info = rig.heal()
        mistakes.create_late_database(rig, "late")

        mistakes.delete_shared_memory(primary)

        rig.serving(after=info.epoch)
        assert primary.count_in_log("because its shared memory was deleted") == 1
        with rig.connect("late") as sql:
            assert sql.execute("SELECT 1").fetchone() == (1,)


def test_a_cluster_grows_from_one_to_five_and_then_survives_two_losses(programs):
    with new_rig(1, programs) as rig:
        rig.heal()
        assert "there is no standby, and so no failover" in rig.cli("quorate postgresql status")
        with checked_load(rig) as load:
            fail_over(rig, load, lambda: (rig.machines[1].kill(), rig.start()))
            with no_failover(rig):
                for count in (3, 5):
                    add_node(rig), add_node(rig)
                    assert len(rig.heal()[1].members) == count
                    load.more()
        with checked_load(rig) as load:
            first, second = rig.machines[1], rig.machines[2]
            assert fail_over(rig, load, lambda: (first.kill(), second.kill())).node > 2


def test_a_lost_machine_is_replaced_and_a_cluster_shrinks_to_a_standby(programs):
    with new_rig(3, programs) as rig:
        primary, _info = rig.heal()
        with checked_load(rig) as load:
            lost, kept = rig.others(primary)
            with no_failover(rig):
                rig.forget(lost)
                new = add_node(rig, replaced=lost.node)
                load.use(new)
                assert rig.heal()[1].members == tuple(sorted([primary.node, kept.node, new.node]))
            for machine in (primary, kept):
                rig.cli(f"quorate cluster members remove {machine.node}")
                rig.forget(machine)
                load.more()

            assert rig.serving()[1].members == (new.node,)


def test_a_running_cluster_adds_it_and_survives_crashes_of_the_founder(programs):
    with new_rig(3, programs, runs_postgresql=False) as rig:
        rig.start()
        wait_until(lambda: all(machine.count_in_log("is up") for machine in rig.running()))
        assert "runs no PostgreSQL" in rig.cli("quorate postgresql status", status=3)
        rig.cli(f"quorate init {rig.directory} --run-postgresql")
        for machine in rig.running():
            machine.configure()
        rig.cli("quorate rollout restart")
        founder = rig.machines[1]
        for words in ("creating the first copy", "founded the cluster"):
            while not founder.count_in_log(words):
                time.sleep(0.01)
            founder.kill()
            founder.start()

        rig.heal()

        assert rig.cli('psql "$QUORATE_POSTGRESQL_URL" -At -c "SELECT current_user"') == "app\n"


def test_the_only_member_writes_the_timeline_of_its_epoch_also_after_a_promotion_by_hand(programs):
    with new_rig(1, programs) as rig:
        machine, _info = rig.heal()
        machine.stop()
        data = machine.disk / "data/postgresql/data"
        (data / "standby.signal").touch()
        options = f"-c listen_addresses= -c unix_socket_directories={data} -c hot_standby=off"
        rig.programs.run("pg_ctl", "start", "-D", data, "-l", data / "by-hand.log", "-o", options)
        try:
            rig.programs.run("pg_ctl", "promote", "-D", data)
        finally:
            rig.programs.run("pg_ctl", "stop", "-D", data)

        _machine, info = rig.heal()

        with machine.superuser() as sql:
            assert int(sql.execute("SELECT pg_walfile_name(pg_current_wal_lsn())").fetchone()[0][:8], 16) == info.epoch


def test_a_lost_record_founds_nothing_over_the_data_which_an_operator_can_adopt(programs):
    with new_rig(3, programs) as rig:
        rig.heal()
        with rig.connect() as sql:
            sql.execute("CREATE TABLE orders AS SELECT 7 AS id")
        rig.cli("quorate postgresql settings work_mem=9MB")
        wait_until(lambda: all("9MB" in (one.home / "copy.json").read_text() for one in rig.running()))
        for machine in rig.running():
            machine.kill()
        for machine in rig.machines.values():
            for path in set(machine.data.iterdir()) - {machine.home}:
                shutil.rmtree(path) if path.is_dir() else path.unlink()
            Path(f"{machine.config}.founded").unlink()  # as the log of the node advises
        shutil.rmtree(rig.machines[1].home)
        rig.start()
        wait_until(lambda: rig.machines[1].problems().count("quorate postgresql adopt") == 2)
        assert not rig.machines[1].info().primary

        rig.cli("quorate postgresql adopt")

        rig.heal()
        with rig.connect() as sql:
            assert sql.execute("SELECT id FROM orders").fetchall() == [(7,)]
            assert sql.execute("SHOW work_mem").fetchone() == ("9MB",)
