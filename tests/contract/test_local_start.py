"""What `quorate up` waits for, and what it prints."""

import contextlib
import json
import subprocess
import urllib.request

import pytest

import quorate.sync
from quorate.base.runtime import free_address, is_directory_in_use
from quorate.base.runtime.directory import lock_any_directory
from quorate.kernel.errors import StorageError
from quorate.node.process import local_start
from quorate.node.process.config_file import load_config
from quorate.node.process.local_configs import write_local_configs
from tests.contract.local_cluster import local_cluster

pytestmark = [pytest.mark.real, pytest.mark.slow]

WITH_AILMENT = """
from quorate.node.doors.http import health
health._faults = lambda info: [health.Problem("the disk is slow")]
"""


def test_a_cluster_that_serves_but_is_not_healthy_keeps_running_and_says_how_to_sign_in(tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(WITH_AILMENT)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    impatient = "from quorate.node.process import local_start; local_start._HEALTHY_WAIT_S = 0"
    with local_cluster(tmp_path / "my data", prelude=impatient) as (url, output):
        assert "node 1 is not healthy" in output.until("The cluster serves, but")
        console = output.until("console:").split()[-1]
        command = output.until("sign in").rpartition("from: ")[2]
        password = subprocess.check_output(command, shell=True, text=True)
        request = urllib.request.Request(f"{console}overview", headers={"Authorization": f"Bearer {password}"})
        with urllib.request.urlopen(request) as answer, quorate.sync.connect(url) as db:
            assert (answer.status, db.increment("visits")) == (200, 1)


def test_nodes_that_never_answer_are_an_error(tmp_path, monkeypatch):
    (path,) = write_local_configs(1, tmp_path, free_address().port)
    monkeypatch.setattr(local_start, "_HEALTHY_WAIT_S", 0)
    monkeypatch.setattr(local_start, "_SERVING_WAIT_S", 0)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as silent:
        node = local_start.LocalNode(load_config(path), silent, tmp_path / "log")
        with pytest.raises(StorageError, match="no leader after 0 s: node 1 is not healthy: it does not answer"):
            local_start.wait_until_serving([node], print)


def test_a_detached_cluster_stays_if_nobody_reads_its_addresses(tmp_path):
    address = free_address()
    try:
        subprocess.run(f"quorate up --detach --nodes=1 --port={address.port} | true", shell=True, cwd=tmp_path)
        with quorate.sync.connect(f"quorate://{address}") as db:
            assert db.increment("visits") == 1
    finally:
        subprocess.run(["quorate", "down"], cwd=tmp_path, timeout=120)


def test_a_detached_cluster_outlives_its_command_and_down_stops_only_its_nodes(tmp_path):
    def run(*words, status=0):
        done = subprocess.run(["quorate", *words], cwd=tmp_path, capture_output=True, text=True, timeout=120)
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout if "--json" in words else done.stdout + done.stderr

    address = free_address()
    assert "data has no cluster" in run("down", status=2)
    try:
        assert "quorate down --dir data" in run("up", "--detach", "--nodes=1", f"--port={address.port}")
        assert "in use" in run("up", "--detach", "--nodes=1", status=2)
        write_local_configs(1, tmp_path / "copy", address.port)
        assert "No node of copy/ is running" in run("down", "--dir=copy")
        with contextlib.closing(lock_any_directory(tmp_path / "copy/node-1")):
            assert "not by a node" in run("down", "--dir=copy", status=1)
        found = json.loads(run("status", "--json", f"--at={address}"))
        assert (found["leader"], found["silent"], found["nodes"][0]["version"]) == (1, {}, quorate.__version__)
    finally:
        assert "has stopped" in run("down")
    assert not is_directory_in_use(tmp_path / "data/node-1")
    found = json.loads(run("status", "--json", f"--at={address}", status=1))
    assert (found["leader"], found["nodes"], list(found["silent"])) == (None, [], [str(address)])
