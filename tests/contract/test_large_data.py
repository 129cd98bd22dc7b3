"""No tool sends a command whose cost grows with the data, or holds the data in memory.

`make test-all` runs them on little data with a low limit on the cost of a command. `make soak` keeps the real limit, takes
more than a gigabyte, and runs each tool in a process of its own to watch its memory.
"""

import asyncio
import contextlib
import json
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from functools import partial
from pathlib import Path

import pytest

import quorate.sync
from quorate.api.asynchronous import Member
from quorate.node.backups import Repository, Timeline, open_objects
from quorate.node.process.config_file import load_config
from quorate.node.process.running import serve_real
from quorate.node.store import Limits
from tests.contract.conftest import ADMIN_PASSWORD, free_ports
from tests.contract.large_data import KEYSPACES, Size, batches, check_all, check_keys, megabyte, write_all
from tests.contract.test_import_export import read_until, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

SMALL, LARGE = Size(many=3_000, some=30, few=5, megabytes=1), Size(many=130_000, some=9_000, few=1_000, megabytes=260)
LOW_COST_MAX = 20_000
# A restore runs a node, with its caches and its log.
HEAP_MEGABYTES_MAX = 500
MOVED = {"keys": "plain:", "databases": "quorate:sql:", "objects": "quorate:objects:"}


class Node:
    """A cluster of one node in this process, so that it gets the low limit. It is named like an embedded store."""

    def __init__(self, directory):
        self.at, http, etcd, peer = (f"127.0.0.1:{port}" for port in free_ports(4))
        self.url, self.http, self.etcd = f"quorate://{self.at}", f"http://{http}", f"http://{etcd}"
        self.data, self.config = directory / "node-1", directory.with_suffix(".toml")
        self.config.write_text(
            f'node = 1\ncluster = "embedded"\ndata = "{self.data}"\nadmin_password = "{ADMIN_PASSWORD}"\n'
            f'listen = {{ redis = "{self.at}", http = "{http}", etcd = "{etcd}", peer = "{peer}" }}\n'
            f'peers.1 = "{peer}"\ntiming.request_timeout_ms = 60_000\n{KEYSPACES}'
        )

    @contextlib.contextmanager
    def running(self):
        async def serve():
            async with Member(await serve_real(load_config(self.config))) as member:
                await member.wait_until_ready(120)
                ready.set()
                await asyncio.to_thread(done.wait)

        ready, done = threading.Event(), threading.Event()
        (thread := threading.Thread(target=asyncio.run, args=[serve()])).start()
        try:
            wait_until(lambda: ready.is_set() or not thread.is_alive())
            yield
        finally:
            done.set()
            thread.join()

    def check(self, size):
        with self.running():
            check_all(self.url, self.etcd, size)

    def show(self, path):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        opener.addheaders = [("Authorization", f"Bearer admin:{ADMIN_PASSWORD}"), ("Quorate-Console", "1")]
        with opener.open(self.http + path) as reply:
            return json.load(reply)


@pytest.fixture(scope="module", params=[SMALL, pytest.param(LARGE, marks=pytest.mark.long)], ids=["little", "much"])
def size(request):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("QUORATE_ADMIN_PASSWORD", ADMIN_PASSWORD)
        patch.setattr("quorate.base.common.limits.LONG_ELEMENT_COUNT_MAX", 0)  # no tool may need a command in slices
        if request.param is SMALL:
            patch.setitem(Limits.__init__.__kwdefaults__, "command_element_count_max", LOW_COST_MAX)
        yield request.param


@pytest.fixture(scope="module")
def old(size, tmp_path_factory):
    """A stopped node with all data."""
    node = Node(tmp_path_factory.mktemp("old"))
    with node.running():
        write_all(node.url, node.etcd, size)
    yield node
    shutil.rmtree(node.data)


@pytest.fixture
def new(tmp_path):
    """A node without data. The files of the test are removed with it."""
    yield Node(tmp_path / "new")
    shutil.rmtree(tmp_path)


def run_watched(*args):
    """Run a command, and limit its heap. State files are mapped, so they do not count."""
    with tempfile.TemporaryFile("w+") as output:
        command, peak = [sys.executable, "-c", "from quorate.cli import main; main()", *map(str, args)], 0
        with subprocess.Popen(command, stdout=output, stderr=output) as process:
            while process.poll() is None:
                found = re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())
                peak = max(peak, int(found[1]) >> 10 if found else 0)
                time.sleep(0.05)
        output.seek(0)
        assert process.returncode or peak < HEAP_MEGABYTES_MAX, f"{args} needs {peak} MB"
        return subprocess.CompletedProcess(command, process.returncode, output.read(), "")


@pytest.fixture
def run(size, run_main):
    def run(*args):
        done = (run_main if size is SMALL else run_watched)(*args)
        assert done.returncode == 0, (done.stdout + done.stderr)[-2_000:]
        return done.stdout

    return run


def test_the_data_is_too_much_for_a_command_that_visits_all_of_it(old):
    with old.running(), quorate.sync.connect(old.url) as db, pytest.raises(quorate.TooLarge):
        db.execute("KEYS", "quorate:*")


def test_listings_and_the_console(old, size, run):
    with old.running():
        assert f"{size.many:,}" in run("queues", "--at", old.at)
        assert run("workflows", "counts", "--at", old.at).count("running") == size.few
        assert run("workflows", "list", "--at", old.at).count("running") == size.some
        assert run("cluster", "doctor", "--keyspace", "shop", "--at", old.at) == "sound\n"
        for view in ("queues", "workflows", "runs", "runs?id=run7", "jobs?queue=mail&state=delayed"):
            assert old.show(f"/app/{view}")[view.partition("?")[0]]
        assert old.show("/overview")["queues"]


def test_an_online_backup_is_restored(old, new, size, run, tmp_path):
    with old.running():
        run("backup", "create", tmp_path / "backups", "--at", old.at)
    run("backup", "verify", tmp_path / "backups")
    run("backup", "restore", tmp_path / "backups", "--release-jobs", "--config", new.config)
    new.check(size)


@pytest.mark.long
def test_an_archived_log_is_searched_and_restored(new, size, run, start_quorate, tmp_path):
    node, backups = Node(tmp_path / "archived"), tmp_path / "backups"
    keys = [f"{'shop' if number % 4 else 'plain'}:{number}" for number in range(4 * size.megabytes)]
    with node.running(), quorate.sync.connect(node.url, timeout=120) as db:
        archiver = start_quorate("backup", "follow", backups, "--interval", 0.1, "--at", node.at)
        read_until(archiver, "archiving")
        for numbers in batches(size.many // 3):
            db.queue("mail").put_many(numbers, delay="1d")
        for numbers in batches(len(keys), 100):
            for number in numbers:
                db.put(keys[number], megabyte(number))
            wait_until(partial(is_archived, backups, time.time_ns() // 1_000))
        archiver.terminate()
    assert "wrote 3" in run("backup", "search", backups, "3")
    run("backup", "restore", backups, "--release-jobs", "--config", new.config)
    with new.running(), quorate.sync.connect(new.url, timeout=120) as db:
        assert db.queue("mail").counts().delayed == size.many // 3
        assert all(db.get(key) == megabyte(number) for number, key in enumerate(keys))


def is_archived(backups, time_us):
    timeline = Timeline(Repository(open_objects(str(backups))))
    return timeline.end_of(timeline.repository.backup(1)) > time_us


def test_a_stopped_node_is_examined_packed_and_restored(old, new, size, run, tmp_path):
    run("cluster", "doctor", old.data)
    run("backup", "pack", old.data, tmp_path / "packed")
    run("backup", "create", tmp_path / "backups", "--from", tmp_path / "packed")
    run("cluster", "snapshot", "restore", tmp_path / "packed", "--config", new.config)
    new.check(size)


def test_an_export_is_imported_and_pruned(old, new, size, run, tmp_path):
    with old.running():
        run("export", file := tmp_path / "keys.jsonl", "--at", old.at, "--etcd", old.etcd)
    with new.running():
        run("import", file, "--at", new.at, "--etcd", new.etcd)
        check_keys(new.url, new.etcd, size)
        file.write_text('{"type":"string","key":"last","value":""}\n{"type":"etcd","key":"last","value":""}\n')
        said = run("import", file, "--prune", "--at", new.at, "--etcd", new.etcd)
    assert f"deleted {2 * (size.many + 5 + size.megabytes) + size.some:,} keys that" in said
    assert f"deleted {size.many + size.megabytes + size.few:,} keys of etcd" in said


@pytest.mark.long
def test_a_keyspace_and_a_database_are_copied(old, new, size, run, tmp_path):
    with old.running():
        run("backup", "export", "shop", tmp_path / "shop", "--at", old.at)
        run("sql", "app", "--export", tmp_path / "app", "--at", old.at)
    with new.running(), quorate.sync.connect(new.url) as db:
        run("backup", "import", "shop", tmp_path / "shop", "--at", new.at)
        run("sql", "app", "--import", tmp_path / "app", "--at", new.at)
        assert db.execute("ZCARD", "shop:ZADD") == size.many


@pytest.mark.long
def test_a_store_moves_to_a_cluster(old, new, size, run):
    run("cluster", "move", "store", old.data, "--dir", new.data.parent, "--config", new.config)
    new.check(size)


def test_keys_move_into_ranges_and_a_queue_is_deleted(old, new, size, run):
    shutil.copytree(old.data, new.data)
    with new.config.open("a") as file:
        for name, prefix in MOVED.items():
            file.write(f'{name} = {{ placement.by = "range", prefix = "{prefix}", move_in = true }}\n')
    with new.running(), quorate.sync.connect(new.url, timeout=120) as db:
        for name in MOVED:
            run("cluster", "move", "keys", name, "--at", new.at)
        check_all(new.url, new.etcd, size)
        db.queue("mail").delete()
        assert "mail" not in db.queue_names()
