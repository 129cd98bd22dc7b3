"""A shop works through accidents on three machines with PostgreSQL. After each, a restore from MinIO has every
acknowledged order, and each order has its job and its run exactly once. Choose one accident with `-k NAME`.
"""

import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
import time

import pytest

from quorate.base.runtime.encryption import KeyRing
from quorate.kernel.errors import QuorateError
from quorate.lab.processes import program
from quorate.lab.processes.children import die_with_parent
from tests.acceptance.test_backups import fetch
from tests.contract.drill.postgresql_rig import (
    PATIENCE_S,
    LocalNode,
    Site,
    acknowledged,
    compare,
    private_copy,
    wait_for_archive,
)
from tests.contract.drill.rig import Bucket
from tests.contract.supervisor.network import host_of
from tests.contract.supervisor.rig import new_rig, wait_until
from tests.contract.test_backup_buckets import SECRET, URL

pytestmark = [pytest.mark.long, pytest.mark.real]

S3 = f"{host_of(100)}:9000"
LOGIN = {"AWS_ENDPOINT_URL": f"http://{S3}", "AWS_ALLOW_HTTP": "true", "AWS_REGION": "us-east-1"}
LOGIN |= {"AWS_ACCESS_KEY_ID": "node", "AWS_SECRET_ACCESS_KEY": SECRET, "NO_PROXY": host_of(100)}


class Storage:
    """MinIO, on the network of the machines."""

    def __init__(self, directory):
        self._directory, self._process = directory, None
        self._variables = os.environ | {"MINIO_ROOT_USER": "admin", "MINIO_ROOT_PASSWORD": SECRET}
        self._variables |= {"MINIO_BROWSER": "off", "MINIO_UPDATE": "off", "MINIO_PROMETHEUS_AUTH_TYPE": "public"}
        self._variables |= {"MC_HOST_own": f"http://admin:{SECRET}@{S3}", "HOME": str(directory)}

    def start(self):
        command = [program("minio", package="minio-server"), "server", "--quiet", "--address", S3]
        self._process = subprocess.Popen(
            [*command, self._directory / "s3"], env=self._variables, preexec_fn=die_with_parent
        )

        def is_up():
            with contextlib.suppress(OSError):
                return fetch(f"http://{S3}/minio/health/cluster") == b""

        wait_until(is_up, "MinIO")

    def stop(self):
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def mc(self, line):
        command = [program("mc", package="minio-client"), *line.split()]
        subprocess.run(command, env=self._variables, check=True, timeout=60)

    def request_count(self):
        text = fetch(f"http://{S3}/minio/metrics/v3/api/requests").decode()
        return sum(map(float, re.findall(r"^minio_api_requests_total\S* (\S+)", text, re.MULTILINE)))


class Drill:
    def __init__(self, rig, storage):
        self.rig, self.storage, self.log = rig, storage, rig.directory / "shop.log"
        self._password = (rig.directory / "postgresql-password").read_text()
        self.load = contextlib.ExitStack()

    @property
    def site(self):
        rig = self.rig
        at = ",".join(f"{machine.host.address}:6380" for machine in rig.machines.values())
        return Site(at, rig.url(), (rig.directory / "password").read_text(), str(rig.directory / "ca.pem"))

    def status(self):
        with contextlib.suppress(QuorateError):
            return json.loads(self.rig.access().ask(b"STATUS", timeout=2.5))
        return {}

    def until(self, is_so, what):
        return wait_until(is_so, what, PATIENCE_S)

    def cli(self, command):
        return self.rig.cli(command, timeout_s=2 * PATIENCE_S)

    def heal(self):
        """Clones take longer than usual beside the shop, the backups and their tests."""

        def is_whole():
            with contextlib.suppress(TimeoutError):
                return self.rig.heal()

        self.until(is_whole, "all copies")

    def keeper(self):
        found = self.until(lambda: re.search(r"taken by node (\d)", self.status().get("backups", "")), "a keeper")
        return self.rig.machines[int(found[1])]

    def configure(self, **keys):
        for machine in self.rig.machines.values():
            before, header, table = machine.config.read_text().partition("[backups]\n")
            for key, value in keys.items():
                table = f'{key} = "{value}"\n' + re.sub(rf"(?m)^{key} = .*\n", "", table, count=1)
            machine.config.write_text(before + header + table)
        if self.rig.running():
            self.cli("quorate cluster reload")

    def backups(self):
        return re.findall(r"(?m)^backup (\d+) of", self.cli(f"quorate backup list {URL}"))

    def wait_for_orders(self, count=6):
        goal = len(acknowledged(self.log)) + count
        self.until(lambda: len(acknowledged(self.log)) >= goal, "orders")

    @contextlib.contextmanager
    def under_load(self):
        with self.load:
            self.load.enter_context(self.site.load(self.log))
            self.wait_for_orders()
            yield

    def restore_and_compare(self, lines, options):
        node = LocalNode(self.rig.directory, self.rig.programs, self._password)
        output = self.cli(f"quorate backup restore {URL} {options} --config {node.config} --release-jobs")
        assert "now belong to the new cluster" in output
        with node.running() as site:
            count = compare(site, lines)
        shutil.rmtree(node.directory)
        return count

    def replace_machines(self, repository):
        """Do what the manual says after the loss of the cluster, and return what the restore has printed."""
        rig = self.rig
        self.configure(repository=f"{URL}/after-{time.time_ns()}")
        configs = " ".join(f"--config {machine.config}" for machine in rig.machines.values())
        output = self.cli(f"quorate backup restore {repository} {configs} --dir {rig.directory}/out --release-jobs")
        for machine in rig.machines.values():
            shutil.rmtree(machine.data, ignore_errors=True)
            # As `scp` does, this gives all files to root.
            subprocess.run(["cp", "-r", rig.directory / f"out/node-{machine.node}", machine.data], check=True)
        shutil.rmtree(rig.directory / "out")
        vars(rig).pop("superuser_password", None)
        self.heal()
        return output


@contextlib.contextmanager
def new_drill():
    with new_rig(3, os.environ.get("NEWER_POSTGRESQL")) as rig, pytest.MonkeyPatch.context() as patch:
        for name, value in LOGIN.items():
            patch.setenv(name, value)
        drill = Drill(rig, storage := Storage(rig.directory))
        try:
            storage.start()
            drill.bucket = Bucket(storage.mc, rig.directory)
            drill.configure(repository=URL, log_every="2s")
            for machine in rig.machines.values():
                machine.configure({"wal_keep_size": "16MB", "max_wal_size": "32MB", "min_wal_size": "32MB"})
            drill.heal()
            drill.site.shop("create")
            drill.log.touch()
            drill.until(lambda: "with PostgreSQL; restore tested at" in drill.status().get("backups", ""), "a test")
            yield drill
        finally:
            storage.stop()


@pytest.fixture(scope="module")
def module_drill():
    with new_drill() as drill:
        yield drill


@pytest.fixture
def drill(module_drill):
    with module_drill.rig.showing_logs():
        yield module_drill


def dead_primary(drill):
    drill.rig.serving()[0].kill()
    drill.wait_for_orders()


def dead_keeper(drill):
    drill.keeper().kill()
    drill.wait_for_orders()


def deposed_primary(drill):
    """It has commits that no standby gets. They must not be restored, although the keeper can still read them."""
    primary, info = drill.rig.serving()
    with primary.superuser() as sql:
        primary.cut(*drill.rig.others(primary))
        sql.execute("SET synchronous_commit = local; DELETE FROM reviews")
    drill.rig.serving(after=info.epoch)
    drill.wait_for_orders()


def failover_while_s3_is_down(drill):
    """The standbys must keep more WAL than `wal_keep_size`, or the archive gets a gap."""
    rig, backups = drill.rig, drill.backups()
    drill.storage.stop()
    primary, info = rig.serving()
    for _ in range(6):
        with primary.superuser() as sql:
            sql.execute("SELECT pg_switch_wal(); CHECKPOINT")
        drill.wait_for_orders(2)
        for machine in rig.others(primary):
            with machine.superuser() as sql:
                sql.execute("CHECKPOINT")
    primary.kill()
    shutil.rmtree(primary.home / "data")
    rig.serving(after=info.epoch)
    drill.storage.start()
    wait_for_archive(drill.status)
    assert drill.backups() == backups
    assert "gap" not in str(drill.status()["backup_problems"])


def dropped_table(drill):
    before_us = time.time_ns() // 1_000
    with drill.rig.connect() as sql:
        sql.execute("DROP TABLE reviews")
    script = f". {drill.rig.directory}/env && exec quorate backup open {URL} --database app --before {before_us}"
    path = f"{os.path.dirname(sys.executable)}:{drill.rig.programs.directory}:{os.environ['PATH']}"
    with private_copy(["bash", "-c", script], env=os.environ | {"PATH": path}) as url:
        drill.cli(f"pg_dump {url} --table reviews | psql '{drill.rig.url()}' -1 -v ON_ERROR_STOP=1")


def rotated_key_and_pruning(drill):
    """Afterwards the old key is deleted, as the manual allows."""
    key = drill.rig.directory / "backup-key"
    former = KeyRing(key).current
    drill.cli("quorate backup key --rotate")
    drill.configure(keep="1s", every="10s")
    drill.until(lambda: former not in drill.cli(f"quorate backup list {URL} || true"), "the end of the old key")
    drill.configure(keep="7d", every="6h")
    key.write_text(re.sub(rf"quorate-key-{former}.*\n", "", key.read_text()))


def backup_by_hand(drill):
    """The keeper must continue a backup that it has not taken."""
    assert "with PostgreSQL" in drill.cli(f"quorate backup create {URL}")


ACCIDENTS = (
    dead_primary,
    dead_keeper,
    deposed_primary,
    failover_while_s3_is_down,
    dropped_table,
    rotated_key_and_pruning,
    backup_by_hand,
)


@pytest.mark.parametrize("accident", ACCIDENTS)
def test_s3_restores_every_acknowledged_order_with_its_work(drill, accident, capsys):
    with drill.under_load():
        accident(drill)
        drill.heal()
        drill.wait_for_orders()
        lines = acknowledged(drill.log)
        # The shop is still working at this moment.
        time_us = wait_for_archive(drill.status)
    count = drill.restore_and_compare(lines, f"--before {time_us}")
    with capsys.disabled():
        print(f"\n{accident.__name__:26} {count} orders restored", end="", flush=True)


def test_an_idle_cluster_makes_at_most_3000_requests_a_day_and_still_archives_a_single_commit(drill):
    def is_quiet():
        before = drill.storage.request_count()
        time.sleep(86_400 / 3_000)
        return drill.storage.request_count() <= before + 1

    drill.until(is_quiet, "a rate of 3,000 requests a day")
    with drill.rig.connect() as sql:
        sql.execute("UPDATE reviews SET text = 'changed' WHERE id = 1")
        changed_ms = time.time() * 1_000
    assert wait_until(lambda: drill.status().get("restorable_ms", 0) > changed_ms, "a moment with the commit")


def test_all_machines_are_lost_and_the_new_ones_continue_above_every_archived_timeline(drill):
    with drill.under_load():
        lines, epoch = acknowledged(drill.log), drill.rig.serving()[1].epoch
        wait_for_archive(drill.status)
        for machine in drill.rig.machines.values():
            machine.kill()
    drill.replace_machines(URL)
    compare(drill.site, lines)
    primary, info = drill.rig.serving()
    assert info.epoch > epoch + 1
    drill.log.write_text("")
    with drill.under_load():  # it fails over, and backs itself up, like any other cluster
        primary.kill()
        drill.wait_for_orders()
        drill.heal()
    drill.until(lambda: "with PostgreSQL; restore tested at" in drill.status().get("backups", ""), "a test")


def test_the_survivor_of_three_machines_becomes_a_new_cluster_with_its_newest_rows(drill):
    rig = drill.rig
    with drill.under_load():
        survivor = rig.others(rig.serving()[0])[0]
        lines = acknowledged(drill.log)
        drill.wait_for_orders(12)
        for machine in (*rig.others(survivor), survivor):
            machine.kill()
    bare = drill.cli(f"quorate backup create {rig.directory}/bare --from {survivor.home.parent}")
    assert "those are missing" in bare
    assert "not a majority of [1, 2, 3]" in bare
    output = drill.cli(f"quorate backup create {rig.directory}/rescued --from {survivor.config}")
    assert re.search(
        rf"copy of node {survivor.node}, .* The nodes .* after its last commit, of 20.*are missing", output
    )
    assert "are missing" in drill.replace_machines(rig.directory / "rescued")
    compare(drill.site, lines, is_exact=False)
