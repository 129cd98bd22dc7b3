"""An operator undoes a FLUSHDB from MinIO, with real processes that are killed on the way."""

import asyncio
import contextlib
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import redis

from quorate.base.runtime import free_address
from quorate.lab.processes.programs import program
from quorate.node import backups
from quorate.node.process.config_file import load_config
from quorate.node.process.local_configs import write_local_configs
from tests.sim.test_backups import Bed, simulated

pytestmark = [pytest.mark.long, pytest.mark.real]

QUORATE = (sys.executable, "-m", "quorate")
URL = "s3://backups/shop"
TABLES = """
[keyspaces]
shop = { placement.by = "range", database = 1 }
carts = { replication = { by = "leaderless", replicas = 2 }, database = 2 }
"""


@pytest.fixture
def start() -> Iterator[Callable[..., subprocess.Popen[bytes]]]:
    with contextlib.ExitStack() as stack:

        def run(*command: object) -> subprocess.Popen[bytes]:
            process = stack.enter_context(subprocess.Popen(list(map(str, command))))
            stack.callback(process.kill)
            return process

        yield run


def backup(command: str, *args: object, status: int = 0) -> str:
    words = [*QUORATE, "backup", command, URL, *map(str, args)]
    done = subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)
    sys.stdout.write(done.stdout + done.stderr)
    assert done.returncode == status
    return done.stdout + done.stderr


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError, redis.RedisError):
            if condition():
                return
        time.sleep(1)
    pytest.fail("no success within 120 s")


def ask(path: Path, db: int, line: str) -> object:
    config = load_config(path)
    with redis.Redis.from_url(f"redis://{config.listen.redis}/{db}", password=config.password or None) as client:
        return client.execute_command(*line.split())


def login(path: Path) -> list[str]:
    return ["--at", load_config(path).listen.redis, "--admin-password", f"@{path.parent}/admin-password"]


def fetch(url: str) -> bytes:
    try:
        with urllib.request.urlopen(url, timeout=10) as response:
            return response.read()
    except urllib.error.HTTPError as refusal:
        refusal.close()
        raise


def test_a_flush_is_undone_from_s3(tmp_path: Path, start, monkeypatch: pytest.MonkeyPatch) -> None:
    s3 = free_address()
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"):
        monkeypatch.setenv(name, "only-for-tests")
    for name, value in {"AWS_ENDPOINT_URL": f"http://{s3}", "AWS_ALLOW_HTTP": "true", "MINIO_BROWSER": "off"}.items():
        monkeypatch.setenv(name, value)
    (tmp_path / "s3/backups").mkdir(parents=True)
    start(program("minio", package="minio-server"), "server", "--quiet", "--address", s3, tmp_path / "s3")
    old = write_local_configs(3, tmp_path / "old", free_address().port, tables=TABLES)
    nodes = [start(*QUORATE, "serve", "--config", path) for path in old]
    until(lambda: fetch(f"http://{s3}/minio/health/cluster") == b"")
    until(lambda: all(ask(old[2], db, "SET k first") for db in range(3)))
    backup("create", *login(old[0]))
    password = (tmp_path / "old/admin-password").read_text()
    with redis.Redis.from_url(f"redis://admin:{password}@{load_config(old[0]).listen.redis}") as admin:
        admin.execute_command("ACL", "SETUSER", "saver", "on", f">{password}", "+quorate.backup", "%R~*")
    follower = start(*QUORATE, "backup", "follow", URL, "--interval", 1, "--admin-user", "saver", *login(old[0]))
    until(lambda: "any time" in backup("list"))
    nodes[0].kill()
    until(lambda: all(ask(old[2], db, "SET k second") for db in range(2)))
    time.sleep(0.1)
    ask(old[2], 0, "FLUSHDB")
    ask(old[2], 1, "DEL k")
    assert "lacks the copies of nodes [1]" in backup("create", *login(old[1]))
    until(lambda: backup("list").count("any time") == 2)
    follower.kill()
    assert "backup 1 with the log equals backup 2" in backup("test")
    backup(
        "restore",
        "--dir",
        tmp_path / "new",
        "--port",
        free_address().port,
        "--before",
        backup("search", "flushdb").split()[0],
    )
    backup("create", "--keep", "0s", *login(old[1]))
    backup("verify")
    assert b"\nquorate_restore_test_time_seconds " in fetch(f"http://{load_config(old[1]).listen.http}/metrics")

    new = sorted((tmp_path / "new").glob("node-*.toml"))
    for node, path in zip(nodes, new, strict=True):
        node.kill()
        start(*QUORATE, "serve", "--config", path)
    until(lambda: [ask(new[0], db, "GET k") for db in range(3)] == [b"second", b"second", b"first"])
    assert "needs a new repository" in backup("create", *login(new[0]), status=2)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    assert "Check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY" in backup("test", status=3)


@pytest.mark.parametrize(("design", "node_count"), [("pbft", 4), ("scp", 4), ("primary-backup", 3)])
def test_other_designs_form_a_cluster_after_a_restore(design: str, node_count: int, tmp_path: Path) -> None:
    """A log of blocks cannot continue at the old index, and a witness gets no data."""
    timelines, lines = [], []

    @simulated(design=design, node_count=node_count)
    async def save(bed: Bed) -> None:
        async with bed.following():
            await bed.run("INCR a", 20)
        timelines.append(bed.timeline)

    save()
    point = timelines[0].latest()
    with backups.local_configs(point.backup.cluster, tmp_path, 6380) as configs:
        asyncio.run(backups.restore(timelines[0], point, configs, lines.append))
    assert lines[1].startswith("group.1: 1 keys")
