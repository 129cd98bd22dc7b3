"""Real nodes lose their unsynced writes at awkward moments, and no acknowledged row or key."""

import contextlib
import os
import shutil
import time

import pytest

import quorate.sync
from tests.contract.supervisor import test_upgrade as upgrades
from tests.contract.supervisor.load import checked_load
from tests.contract.supervisor.power import allow_power_cuts, cut_power, require_own_disk
from tests.contract.supervisor.rig import WAIT_S, new_rig, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

UNSYNCED_LOG = "import os\nos.fdatasync = lambda descriptor: None"


@pytest.fixture(scope="module")
def module_rig(programs):
    with new_rig(3, programs) as rig:
        allow_power_cuts(rig)
        yield rig


def client(rig):
    def answers():
        with contextlib.suppress(quorate.Unreachable, quorate.TimedOut):
            return access.ask(b"STATUS")

    access = rig.access()
    wait_until(answers)
    return quorate.sync.connect(f"quorate://{access.at}", timeout=WAIT_S, **access.login)


@contextlib.contextmanager
def checked_keys(rig):
    keys = [os.urandom(8).hex() for _ in range(20)]
    with client(rig) as db:
        for key in keys:
            db.put(key, "kept")
    yield
    rig.start()
    with client(rig) as db:
        assert [key for key in keys if db.get(key) != b"kept"] == [], "keys are lost"


def cut_when(has_come, *machines, timeout_s=WAIT_S):
    """Some moments last only milliseconds, so this looks more often than `wait_until`."""
    deadline = time.monotonic() + timeout_s
    while True:
        with contextlib.suppress(FileNotFoundError):
            if has_come():
                break
        assert time.monotonic() < deadline, "the moment for the cut has not come"
        time.sleep(0.003)
    cut_power(*machines)
    for machine in machines:
        machine.start()


def test_no_other_file_system_is_shut_down(tmp_path):
    with (tmp_path / "file").open("w") as file, pytest.raises(RuntimeError, match="allow_power_cuts"):
        require_own_disk(file.fileno(), tmp_path / "disk.ext4")


@pytest.mark.parametrize("bug", ["", UNSYNCED_LOG], ids=["correct", "planted"])
def test_a_missing_sync_is_found_by_a_cut_and_not_by_a_kill(bug):
    with new_rig(1, runs_postgresql=False) as rig:
        allow_power_cuts(rig)
        (rig.directory / "sitecustomize.py").write_text(bug)
        [machine] = rig.machines.values()
        machine.environment = {"PYTHONPATH": str(rig.directory)}
        rig.start()
        with checked_keys(rig):
            machine.kill()
        machine.host.run("sync", "--file-system", machine.disk)

        verdict = pytest.raises(AssertionError, match="keys are lost") if bug else contextlib.nullcontext()
        with verdict, checked_keys(rig):
            cut_power(machine)


def test_a_founding_outlasts_a_cut_at_each_of_its_stages(programs):
    with new_rig(3, programs) as rig:
        allow_power_cuts(rig)
        rig.start()
        machines = rig.running()

        def count_of(path):
            return sum((machine.data / path).exists() for machine in machines)

        cut_when(lambda: count_of("log"), *machines)
        cut_when(lambda: count_of("postgresql/data.new/global/pg_control"), *machines)
        cut_when(lambda: count_of("postgresql/data"), *machines)
        cut_when(lambda: count_of("postgresql/data") > 1, *machines)

        with checked_load(rig, is_heavy=False), checked_keys(rig):  # just after the first commits
            cut_power(*machines)


def test_the_files_of_a_new_cluster_outlast_a_cut():
    with new_rig(1, runs_postgresql=False) as rig:
        allow_power_cuts(rig)
        [machine] = rig.machines.values()
        rig.start()
        machine.host.run(
            "quorate", "init", machine.disk / "cluster", "--hosts=db1,db2,db3", "--backups=none", "--run-postgresql"
        )
        written = {file: file.read_bytes() for file in machine.data.parent.glob("cluster/*") if file.is_file()}

        cut_power(machine)

        assert len(written) > 10
        assert [file.name for file in written if not file.exists() or file.read_bytes() != written[file]] == []


@pytest.mark.promise("No acknowledged commit is lost")
def test_all_machines_lose_their_power(rig):
    with checked_load(rig), checked_keys(rig):
        cut_power(*rig.running())


def test_both_copies_of_the_last_commits_lose_their_power_and_only_one_returns(rig, primary):
    behind, current = rig.others(primary)
    with checked_load(rig) as load:
        cut_power(behind)
        load.more()
        with checked_keys(rig):
            cut_power(primary, current)
            behind.start()
            current.start()
            load.more()


def test_the_others_lose_their_power_during_a_promotion(rig, primary):
    standbys = rig.others(primary)

    def histories():
        return {file for machine in standbys for file in machine.home.glob("data/pg_wal/*.history")}

    with checked_load(rig), checked_keys(rig):
        before = histories()
        cut_power(primary)
        cut_when(lambda: histories() - before, *standbys)


def fail_over_to(rig, machine):
    """Make a repaired copy the primary, so that the check of the history reads its rows."""
    rig.heal()
    rig.cli(f"quorate postgresql switchover {machine.node}")
    assert rig.serving()[0] is machine


def test_a_clone_outlasts_a_cut_in_its_middle_and_at_its_end(rig, primary):
    standby = rig.others(primary)[0]
    with checked_load(rig, is_heavy=False):
        standby.stop()
        shutil.rmtree(standby.home)
        standby.start()
        cut_when((standby.home / "data.new/base").exists, standby)
        cut_when((standby.home / "data").exists, standby)
        fail_over_to(rig, standby)


@pytest.mark.parametrize("stage", ["begun", "copied", "finished"])
def test_a_rewind_outlasts_a_cut(rig, primary, stage):
    def is_rewinding():
        return "rewind" in (primary.home / "copy.json").read_text()

    moments = {
        "begun": is_rewinding,
        "copied": (primary.home / "data/backup_label").exists,
        "finished": lambda: not is_rewinding(),
    }
    with checked_load(rig, is_heavy=False) as load:
        epoch = primary.info().epoch
        with primary.superuser() as sql:
            sql.execute("CHECKPOINT")
            primary.cut(*rig.others(primary))
            sql.execute("SET synchronous_commit = local; CREATE TABLE only_here AS SELECT generate_series(1, 9999)")
        rig.serving(epoch, rig.others(primary))
        load.more()
        for machine in rig.running():
            machine.host.mend()
        wait_until(is_rewinding)
        cut_when(moments[stage], primary)
        fail_over_to(rig, primary)
    with rig.connect() as sql:
        assert sql.execute("SELECT to_regclass('only_here')").fetchone() == (None,)


@pytest.mark.long
def test_an_upgrade_outlasts_cuts_in_its_conversion_at_the_exchange_and_at_its_end():
    with upgrades.upgradable_rig(prepare=allow_power_cuts) as rig, checked_load(rig, is_heavy=False) as load:
        machines = rig.running()
        upgrades.begin_conversion(rig)
        cut_power(*machines)
        upgrades.assert_old_version_serves(rig)

        primary = upgrades.begin_conversion(rig)
        cut_when(lambda: upgrades.version_in(primary) != rig.old, *machines, timeout_s=upgrades.CONVERSION_S)
        upgrades.assert_old_version_serves(rig)

        primary = upgrades.begin_conversion(rig)
        wait_until(lambda: upgrades.version_in(primary) == rig.new, timeout_s=upgrades.CONVERSION_S)
        load.more(5)
        cut_power(*machines)
        assert rig.heal()[1].version == rig.new
