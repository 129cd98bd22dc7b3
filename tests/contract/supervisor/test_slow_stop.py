"""A node whose PostgreSQL has much to write waits for it, and so does systemd."""

import re
import signal
import socket
import time

import pytest

from tests.contract.supervisor.rig import WAIT_S, new_rig, send

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]


def test_a_node_waits_beyond_its_usual_limit_while_the_checkpoint_makes_progress(programs):
    with new_rig(1, programs) as rig, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        machine = rig.machines[1]
        systemd.bind(address := str(rig.directory / "notify"))
        systemd.setblocking(False)
        machine.environment = {"NOTIFY_SOCKET": address}
        machine.configure({"shared_buffers": "512MB", "bgwriter_lru_maxpages": "0"})
        rig.heal()
        with machine.superuser() as sql:
            sql.execute("CHECKPOINT; CREATE TABLE pages (text text) WITH (fillfactor = 10)")
            sql.execute("INSERT INTO pages SELECT repeat('x', 500) FROM generate_series(1, 55000)")
        [checkpointer] = machine.processes(": checkpointer")
        send([checkpointer], signal.SIGSTOP)

        machine.process.terminate()
        for _ in range(10):
            used_s = sum(checkpointer.cpu_times()[:2])
            send([checkpointer], signal.SIGCONT)
            while sum(checkpointer.cpu_times()[:2]) == used_s:
                time.sleep(0.001)
            send([checkpointer], signal.SIGSTOP)
            time.sleep(2)
        send([checkpointer], signal.SIGCONT)

        assert machine.process.wait(WAIT_S) == 0
        control = rig.programs.run("pg_controldata", "-D", machine.disk / "data/postgresql/data")
        assert re.search(r"cluster state: +shut down\n", control)
        assert [systemd.recv(100) for _ in range(3)] == [b"READY=1", *[b"EXTEND_TIMEOUT_USEC=60000000"] * 2]
