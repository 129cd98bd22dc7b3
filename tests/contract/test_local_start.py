"""What `quorate up` waits for, and what it prints."""

import subprocess
import urllib.request

import pytest

import quorate.sync
from quorate.base.runtime import free_address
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
