"""Three machines with PostgreSQL call a real receiver."""

import http.server
import json
import threading
import time

import pytest

from tests.contract.supervisor.network import host_of
from tests.contract.supervisor.rig import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

TABLE = '\n[alerts]\nwebhook = "${file:webhook}"\nheartbeat = "${file:heartbeat}"\nheartbeat_every = "5s"\n'


@pytest.fixture
def receiver(rig):
    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            server.beats.append(time.monotonic())
            self.send_response(200)
            self.end_headers()

        def do_POST(self):
            server.bodies.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(200)
            self.end_headers()

    with http.server.ThreadingHTTPServer((host_of(100), 0), Handler) as server:
        server.beats, server.bodies = [], []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        for name in ("webhook", "heartbeat"):
            (rig.directory / name).write_text(f"http://{host_of(100)}:{server.server_port}/private-{name}\n")
        yield server
        server.shutdown()


def test_a_primary_without_a_majority_tells_that_postgresql_is_down_and_ends_the_heartbeat(rig, primary, receiver):
    assert "under [alerts]" in rig.cli("quorate cluster test-alert", status=1)
    for machine in rig.machines.values():
        machine.config.write_text(machine.config.read_text() + TABLE)
    rig.cli("quorate cluster reload")
    assert rig.cli("quorate cluster test-alert").count("the webhook has accepted a test message") == 3
    receiver.beats.clear()
    wait_until(lambda: len(receiver.beats) > 1, "heartbeats", 30)

    for standby in rig.others(primary):
        standby.kill()
    wait_until(lambda: "QuoratePostgresqlDown" in str(receiver.bodies), "the message", 90)

    assert time.monotonic() - receiver.beats[-1] > 20
    assert "PostgreSQL does not serve\n" in rig.cli("quorate status", status=1)
    told = primary.data / "told-alerts-1.json"
    wait_until(lambda: told.exists() and "QuoratePostgresqlDown" in told.read_text())
    rig.cli(f"quorate cluster incident {rig.directory}/incident.md")
    assert "private-" not in primary.log.read_text() + (rig.directory / "incident.md").read_text()
