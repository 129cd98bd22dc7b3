"""The cluster of the soak: the machines of the availability trial, with disks that can lose power, and a bucket."""

import contextlib
import json
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from benchmarks.postgresql.distant_bucket import Bucket, distant_bucket
from quorate.kernel.errors import QuorateError
from tests.contract.availability.events import MEGABIT_COUNT
from tests.contract.availability.trial import LINK_DELAY_MS
from tests.contract.supervisor.names import name_of
from tests.contract.supervisor.network import host_of
from tests.contract.supervisor.power import allow_power_cuts
from tests.contract.supervisor.rig import Machine, Rig, new_rig

PATIENCE_S: Final = 600
REPOSITORY: Final = "s3://backups/shop"
_BUCKET_ROUND_TRIP_S: Final = 0.05
# The host of the site, the name server and the bucket.
_SITE_HOST: Final = 100

# With the default limits, the memory and the log of a node would still be filling after hours at this rate.
_TABLES: Final = """[storage]
memory_bytes_max = 16777216
segment_bytes_max = 2097152
scrub_interval_s = {keep_s}

[backups]
repository = "{repository}"
every = "{every_s}s"
keep = "{keep_s}s"
test_every = "{keep_s}s"
test_directory = "{disk}/restore-tests"
"""
# By default these follow the size of the disk, and the WAL too would still be growing towards them.
_WAL_SETTINGS: Final = {"wal_keep_size": "64MB", "min_wal_size": "32MB", "max_wal_size": "64MB"}


@contextlib.contextmanager
def new_machines(output: Path, *, backup_every_s: int) -> Iterator[tuple[Rig, Bucket]]:
    """Move this thread into their network, and yield machines that have not started. Their logs go to `output`."""
    with (
        new_rig(3, has_names=True) as rig,
        distant_bucket(rig.directory / "bucket", _BUCKET_ROUND_TRIP_S, host=host_of(_SITE_HOST)) as bucket,
    ):
        allow_power_cuts(rig)
        rig.allow_hanging_disks()
        name = name_of(_SITE_HOST)
        login = bucket.variables | {"AWS_ENDPOINT_URL": f"https://{name}:{bucket.address.port}", "NO_PROXY": name}
        with (rig.directory / "env").open("a") as variables:
            variables.writelines(f"export {key}={value}\n" for key, value in login.items())
        for machine in rig.machines.values():
            machine.log = output / machine.log.name
            machine.environment |= login
            machine.host.delay(LINK_DELAY_MS, rig.directory)
            machine.host.limit_rate(MEGABIT_COUNT)
            machine.configure(_WAL_SETTINGS)
            periods = {"every_s": backup_every_s, "keep_s": 3 * backup_every_s}
            tables = _TABLES.format(repository=REPOSITORY, disk=machine.disk, **periods)
            machine.edit('[backups]\nwanted = false\nrepository = ""\nkeep = "7d"\n', tables)
        try:
            yield rig, bucket
        finally:
            for machine in rig.machines.values():
                _move_server_log(machine)
                machine.log = rig.directory / machine.log.name  # or the rig would print its end


def _move_server_log(machine: Machine) -> None:
    log = machine.home / "postgresql.log"
    with contextlib.suppress(FileNotFoundError), machine.log.with_suffix(".postgresql.log").open("ab") as saved:
        saved.write(log.read_bytes())
        log.unlink()


def erase(machine: Machine) -> None:
    """Remove all data of a stopped node."""
    _move_server_log(machine)
    shutil.rmtree(machine.data)


def status_of(machine: Machine) -> dict[str, Any]:
    """Return the status of a node; nothing if it does not answer."""
    with contextlib.suppress(QuorateError):
        return dict(json.loads(machine.rig.access(machine).ask(b"STATUS", timeout=2.5)))
    return {}


def is_whole(rig: Rig) -> bool:
    """Return whether all nodes vote for one leader, need no repair, and have a copy of the same PostgreSQL."""
    statuses = {node: status_of(machine) for node, machine in rig.machines.items()}
    for status in statuses.values():
        if status.get("role") not in {"leader", "follower"} or status["repairs"] or not status["postgresql"]:
            return False
    views = {(status["leader"], status["postgresql"]["epoch"]) for status in statuses.values()}
    if len(views) > 1 or not all(status["leader"] for status in statuses.values()):
        return False
    infos = [status["postgresql"] for status in statuses.values()]
    return any(info["is_serving"] and len(info["lag_bytes"]) == len(infos) - 1 for info in infos)


def restore(rig: Rig) -> None:
    """Replace the data of the stopped nodes with a new cluster from the bucket."""
    for machine in rig.machines.values():
        erase(machine)
        machine.edit(f'"{REPOSITORY}"', f'"{REPOSITORY}-restored"')
        machine.edit('cluster = "', 'cluster = "restored-')
    configs = " ".join(f"--config {machine.config}" for machine in rig.machines.values())
    out = rig.directory / "out"
    rig.cli(f"quorate backup restore {REPOSITORY} {configs} --dir {out} --stop-old-nodes", timeout_s=PATIENCE_S)
    for machine in rig.machines.values():
        subprocess.run(["cp", "-r", out / f"node-{machine.node}", machine.data], check=True)
