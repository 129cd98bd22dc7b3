"""Unmodified libraries work off and clear large backlogs with the same results as on Redis. `-s` prints the times."""

import json
import subprocess
from contextlib import ExitStack

import pytest

from quorate.lab.processes.programs import program
from tests.acceptance.libraries.test_failover import HERE, python_for
from tests.contract.conftest import RealCluster, free_ports
from tests.contract.test_runaway_scripts import light_sql_client

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

COUNT = 200_000


def observe(library, server, address):
    # Redis extends no timeouts, and BullMQ's longest script may take it 5 s on a busy machine.
    options = "?socket_timeout=900" if (library, server) == ("bullmq", "Redis") else ""
    command = [python_for(library), HERE / "backlogs.py", library, f"redis://{address}/0{options}", str(COUNT)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=1_200, check=False)
    assert done.returncode == 0, done.stderr
    print(f"\n{library} on {server}: {done.stderr.strip()}")
    return json.loads(done.stdout.splitlines()[-1])


@pytest.mark.parametrize("library", ["rq", "bullmq", "celery", "flask_caching"])
@pytest.mark.parametrize("node_count", [1, 3], ids=["alone", "replicated"])
def test_a_backlog_gives_the_results_of_redis(library, node_count, tmp_path):
    with ExitStack() as stack:
        (port,) = free_ports(1)
        command = [
            program("redis-server", package="redis-server"),
            "--bind",
            "127.0.0.1",
            "--port",
            str(port),
            "--save",
            "",
        ]
        stack.callback(stack.enter_context(subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.DEVNULL)).kill)
        cluster = RealCluster(tmp_path, node_count)
        stack.callback(cluster.stop)
        cluster.start()
        expected = observe(library, "Redis", f"127.0.0.1:{port}")
        assert expected[0] == COUNT
        leader = cluster.wait_for_leader()
        term = cluster.wait(leader.status, "a status")["term"]
        with light_sql_client(cluster):
            assert observe(library, "Quorate", leader.redis) == expected
        assert cluster.wait(leader.status, "a status")["term"] == term
