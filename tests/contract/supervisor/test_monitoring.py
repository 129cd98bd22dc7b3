"""What `status`, the metrics and the console show of a real PostgreSQL, and the commands of its runbook."""

import base64
import contextlib
import re
import signal
import ssl
import subprocess
import threading
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest

from quorate.lab.processes.programs import program
from tests.contract.supervisor.mistakes import pause_supervisor
from tests.contract.supervisor.network import host_of
from tests.contract.supervisor.rig import send, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

RUNBOOK = (Path(__file__).parents[3] / "docs/operations/runbook.md").read_text("utf-8")
STEPS = dict(re.findall(r"(?s)## QuoratePostgresql(\w+)\n.*?```sh\n(.*?)```", RUNBOOK))


def metrics_of(machine):
    directory = machine.rig.directory
    headers = {"Authorization": f"Bearer {(directory / 'http-password').read_text()}"}
    context = ssl.create_default_context(cafile=directory / "ca.pem")
    url = f"https://{machine.host.address}:7180/metrics"
    return httpx.get(url, headers=headers, verify=context, trust_env=False, timeout=30).text


def numbers_of(machine):
    lines = re.findall(r"(?m)^quorate_postgresql_(\S+) (\S+)$", metrics_of(machine))
    return {name: float(value) for name, value in lines}


@contextlib.contextmanager
def blocked_query(rig):
    """Yield the process that holds the lock."""

    def wait():
        with rig.connect() as sql:
            sql.execute("SELECT pg_advisory_xact_lock(7)")

    waiter = threading.Thread(target=wait)
    with contextlib.closing(rig.connect()) as holder:
        holder.execute("BEGIN; SELECT pg_advisory_xact_lock(7)")
        waiter.start()
        yield holder.info.backend_pid
    waiter.join(60)


def test_every_member_shows_the_load_of_the_primary(rig, primary):
    standby, other = rig.others(primary)
    with blocked_query(rig) as pid:
        wait_until(lambda: numbers_of(standby).get("longest_block_seconds", 0) > 1)
        numbers, load = numbers_of(standby), standby.info().load
        printed = [rig.cli(command) for command in ("quorate status", "quorate postgresql status")]
        sessions = rig.cli("COLUMNS=200 quorate postgresql sessions")

    own = re.escape(host_of(100))
    assert re.search(rf"the longest wait is behind: process {pid}, from {own}\n", printed[1])
    assert re.search(rf"\n{pid} +{own} +app +app +idle in transaction +\d+ s +BEGIN; SELECT", sessions)
    assert re.search(rf"\n\d+ +{own} +app +app +active +\d+ s +{pid} +SELECT", sessions)
    assert (load.blocker_pid, load.oldest_transaction_pid) == (pid, pid)
    expected = {"is_serving": 1, "primary_id": primary.node, "connections": 2, "connections_max": 200}
    assert numbers.items() >= (expected | {"blocked_queries": 1, "standbys_missing": 0, "problems": 0}).items()
    assert numbers["oldest_transaction_seconds"] >= numbers["longest_block_seconds"] > 1
    assert 0 < numbers["transaction_id_age"] < 100_000
    assert f'standby_lag_bytes{{standby="{other.node}"}}' in numbers
    for text in printed:
        print(text)
        assert re.search(r"connections: 2 of 200; oldest transaction: \d+ s; blocked queries: 1, for up to", text)
        assert len(re.findall(r"B, [\d.]+ s", text)) == 2
    check = [program("promtool", package="prometheus"), "check", "metrics"]
    subprocess.run(check, input=metrics_of(standby), text=True, check=True)


def test_the_commands_of_the_runbook_work(rig, primary):
    lines = {
        line for name, steps in STEPS.items() for line in steps.splitlines() if re.search("shell|sessions|cancel", line)
    }
    with blocked_query(rig) as pid:
        [session_id] = re.findall(rf"{pid}-\S+", rig.cli("quorate postgresql sessions"))
        printed = rig.cli(f"set -e; ID={session_id} DATABASE=app\n" + "\n".join(sorted(lines)), timeout_s=300)

        with primary.superuser() as sql:
            wait_until(lambda: not sql.execute("SELECT FROM pg_stat_activity WHERE pid = %s", [pid]).fetchall())
    assert len(STEPS) == 11
    assert "VACUUM" in printed


def test_a_primary_whose_standbys_are_gone_is_reported_as_down(rig, primary):
    with rig.connect() as sql:
        sql.execute("SELECT 1")
    for standby in rig.others(primary):
        standby.kill()

    assert wait_until(lambda: numbers_of(primary).get("standbys_missing") == 2)
    assert numbers_of(primary)["is_serving"] == 0
    assert "too few standbys replicate [QuoratePostgresqlDown]" in rig.cli("quorate postgresql status", status=1)


def test_a_standby_that_alone_survives_does_not_report_a_primary_that_serves(rig, primary):
    """Without a majority, its record names the dead primary forever."""
    survivor, other = rig.others(primary)
    for machine in (other, primary):
        machine.kill()
    wait_until(lambda: "no majority" in survivor.problems())

    for command in ("quorate postgresql status", "quorate status"):
        printed = rig.cli(command, status=1)
        assert "PostgreSQL does not serve\n" in printed
        assert "is reachable [QuoratePostgresqlDown]" in printed


def test_a_frozen_supervisor_is_named_until_it_answers_again(rig, primary):
    standby = rig.others(primary)[0]

    supervisor = pause_supervisor(standby)

    assert wait_until(lambda: "its supervisor does not answer" in standby.problems(), timeout_s=30)
    assert not standby.info().is_listening
    send(supervisor, signal.SIGCONT)
    assert wait_until(lambda: standby.info().activity == "standby" and "supervisor" not in standby.problems())
    assert standby.processes("postgresql.supervisor") == supervisor


@pytest.mark.long
def test_the_console_of_a_standby_shows_problems_first_and_drills_last(rig, primary, tmp_path):
    """The screenshots are in pytest's `--basetemp`."""
    from tests.acceptance.monitoring.browser import browser_page

    standby, other = rig.others(primary)
    other.kill()
    cluster = SimpleNamespace(directory=tmp_path, wait=wait_until)
    with (
        httpx.Client(trust_env=False, timeout=60) as http,
        browser_page(cluster, http) as page,
        blocked_query(rig) as pid,
    ):
        page.call("Security.setIgnoreCertificateErrors", ignore=True)
        page.call("Runtime.enable")
        page.call("Page.navigate", url=f"https://{standby.host.address}:7180/")
        page.see("body", "sign in to see")
        page.sign_in((rig.directory / "http-password").read_text())
        page.see("#postgresql-load", f"behind process {pid}")
        page.see("#postgresql-nodes", "not replicating")
        page.see("#alerts", f"node {other.node} does not replicate")

        headings = page.run("[...byId('node').querySelectorAll('h2')].map(heading => heading.firstChild.data.trim())")
        assert [*headings[:4], headings[-1]] == ["Alerts", "Queues", "Workflows", "PostgreSQL", "Failure drills"]
        for width in (1280, 360):
            page.call("Emulation.setDeviceMetricsOverride", width=width, height=1700, deviceScaleFactor=1, mobile=False)
            (tmp_path / f"{width}.png").write_bytes(base64.b64decode(page.call("Page.captureScreenshot")["data"]))
            assert page.run("document.documentElement.scrollWidth") == width
        assert [event for event in page.events if event["method"] == "Runtime.exceptionThrown"] == []
