"""The league: its verdicts and page, and the adapters whose servers only `--long` needs."""

import subprocess
import sys
from types import SimpleNamespace

import pytest
from rich.console import Console

from quorate.lab.league import matches, run_league
from quorate.lab.league.entrants import Entrant
from quorate.lab.load import Outage
from quorate.lab.processes import supervised


def league(name, output):
    return run_league([name], output, seed=1, fault_s=12, rate=30, console=Console(quiet=True))


def test_only_a_refuted_promise_fails_the_league(tmp_path, monkeypatch):
    def refute_registers(options, console):
        options.output.mkdir()
        verdict = "invalid" if options.workload == "registers" else "valid"
        outage = Outage("pause-leader", "", 0, 0, 2_500_000_000, recovered=False)
        return SimpleNamespace(verdict=verdict, reason="1 < 2", outages=[outage])

    monkeypatch.setattr(matches, "run_trial", refute_registers)
    monkeypatch.setattr(Entrant, "version", lambda _: "9.9")
    assert [league(name, tmp_path) for name in ("nats", "etcd")] == [0, 1]
    for text in (
        "etcd 9.9, registers: PROMISE REFUTED", "nats 9.9, registers: refuted, not promised", "over 2.5 s", "1 &lt; 2",
        'href="etcd-inserts/history.jsonl"', "quorate lab trial --system etcd --workload inserts --nodes 3",
    ):  # fmt: skip
        assert text in (tmp_path / "index.html").read_text()


@pytest.mark.real
def test_a_daemon_does_not_outlive_a_killed_trial():
    """The pipe ends only when the daemon has ended."""
    command = supervised(["sh", "-c", "(setsid sleep 200 &); echo started; sleep 200"])
    code = f"import subprocess; subprocess.run({command!r})"
    with subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE) as trial:
        assert trial.stdout.readline() == b"started\n"
        trial.kill()
        assert trial.communicate(timeout=120)[0] == b""


@pytest.mark.long
@pytest.mark.real
@pytest.mark.parametrize("name", ["valkey", "patroni", "galera", "rabbitmq"])
def test_a_system_plays_with_the_expected_result(name, tmp_path):
    """The verdict of Patroni depends on timing; see docs/lab/trials.md."""
    status, page = league(name, tmp_path), (tmp_path / "index.html").read_text()
    assert f"{name}-inserts/history.jsonl" in page
    if name != "patroni":
        assert (status, "inserts: refuted" in page) == (0, name == "valkey")
