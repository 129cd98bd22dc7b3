"""Two of three machines are lost, the survivor is restored as the manual says, and then the two come back.

The application still lists all three, with the lost ones first. tests/contract/test_successors.py has the other cases.
"""

import contextlib
import shutil
import subprocess
import time

import psycopg
import pytest
from msgspec.structs import replace

from quorate.postgresql.supervisor.home import Home
from tests.contract.supervisor.rig import new_rig, wait_until
from tests.releases.trees import ROOT, SIXTH, environment_of, source_tree

pytestmark = [pytest.mark.real, pytest.mark.slow]


def place_order(rig, item):
    with rig.connect() as sql:
        sql.execute("CREATE TABLE IF NOT EXISTS orders (item text)")
        sql.execute("INSERT INTO orders VALUES (%s)", [item])


def orders_at(url):
    """Return None if the application gets an error."""
    with contextlib.suppress(psycopg.OperationalError), psycopg.connect(url) as sql:
        return [item for (item,) in sql.execute("SELECT item FROM orders ORDER BY item")]
    return None


def restore_survivor(rig, options=""):
    survivor, lost = rig.machines[3], [rig.machines[1], rig.machines[2]]
    survivor.kill()
    rig.cli(f"quorate backup create {rig.directory}/rescued --from {survivor.config}")
    files = {machine: machine.config.read_text() for machine in lost}
    rig.cli(f"quorate init {rig.directory} --for-restore 3")
    for machine, text in files.items():  # no change reaches a lost machine
        machine.config.write_text(text)
    survivor.edit('cluster = "', 'cluster = "restored-')
    output = rig.cli(
        f"quorate backup restore {rig.directory}/rescued --config {survivor.config} --dir {rig.directory}/out {options}"
    )
    shutil.rmtree(survivor.data)
    subprocess.run(["cp", "-r", rig.directory / "out/node-3", survivor.data], check=True)
    survivor.environment = {}
    survivor.start()
    rig.serving(among=[survivor])
    with psycopg.connect(survivor.url(), autocommit=True) as sql:
        sql.execute("INSERT INTO orders VALUES ('new')")
    return output


def begin_shop(rig):
    rig.make_primary(rig.machines[1])
    place_order(rig, "early")
    with rig.machines[3].superuser() as sql:
        wait_until(lambda: sql.execute("SELECT FROM pg_stat_user_tables WHERE relname = 'orders'").fetchall())
        wait_until(lambda: sql.execute("TABLE orders").fetchall(), "the row on the survivor")


@pytest.mark.parametrize("release", [None, pytest.param(SIXTH, marks=pytest.mark.long)])
def test_machines_that_return_never_serve_the_old_rows(release):
    """With a release, that has written the old directories. The machines are upgraded before they return."""
    with new_rig(3) as rig:
        first, second, survivor = rig.machines.values()
        for machine in rig.machines.values():
            machine.environment = environment_of(source_tree(release) if release else ROOT)
        begin_shop(rig)
        for machine in (first, second):
            machine.switch_off()
            machine.environment = {}
        restore_survivor(rig)

        for machine in (first, second):
            machine.host.mend()
            machine.start()

        def have_ended():
            assert orders_at(rig.url()) in (["early", "new"], None)
            return not first.is_running and not second.is_running

        wait_until(have_ended, "the end of the old nodes")
        assert orders_at(rig.url()) == ["early", "new"]
        assert all(machine.count_in_log("it answers at 10.77.0.3:") for machine in (first, second))

        survivor.stop()
        for machine in (first, second):
            machine.start()
            assert machine.process.wait(60) != 0, "the verdict holds without the successor"

        for machine in (first, second):
            (verdict,) = machine.data.glob("replaced-by-*")
            verdict.rename(f"{verdict}.ignored")
            machine.start()
        rig.serving(among=[first, second])
        assert orders_at(rig.url("app", first, second)) == ["early"]


def test_a_survivor_is_restored_although_it_died_before_it_noted_that_its_copy_has_served():
    """A new copy may acknowledge commits for a moment before that note."""
    with new_rig(3) as rig:
        first, second, survivor = rig.machines.values()
        begin_shop(rig)
        for machine in (first, second):
            machine.switch_off()
        survivor.kill()
        home = Home(survivor.disk / "data/postgresql", is_read_only=True)
        home.save_note(replace(home.note(), served_system_id=0, settings=None))
        restore_survivor(rig)
        assert orders_at(survivor.url()) == ["early", "new"]


def test_machines_that_were_only_cut_off_stop_when_the_network_returns():
    with new_rig(3) as rig:
        first, second, survivor = rig.machines.values()
        begin_shop(rig)
        survivor.cut(first, second)
        restore_survivor(rig, "--stop-old-nodes")
        assert orders_at(rig.url()) == ["early"]

        for machine in rig.machines.values():
            machine.host.mend()
        mended_at = time.monotonic()

        wait_until(lambda: orders_at(rig.url()) == ["early", "new"], "the new rows")
        print(f"the old rows were served for at most {time.monotonic() - mended_at:.1f} s")
        wait_until(lambda: not first.is_running and not second.is_running, "the end of the old nodes")
        assert orders_at(rig.url()) == ["early", "new"]
