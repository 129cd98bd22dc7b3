"""Trials of Redis and etcd: correct systems must pass, incorrect ones must be detected."""

import dataclasses
import io
import itertools
import json
import os
import runpy
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
from rich.console import Console

from quorate.check import History
from quorate.kernel import NodeId, errors, seconds
from quorate.lab import (
    Client,
    EtcdSystem,
    Leadership,
    Links,
    RedisSystem,
    Signal,
    System,
    TrialOptions,
    TrialResult,
    run_trial,
)
from tests.bounds import check_bound
from tests.timing import expect_in_time

ROOT = Path(__file__).parents[2]

pytestmark = [
    pytest.mark.real,
    pytest.mark.slow,
]


class LyingClient:
    """Acknowledges every third write without sending it."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._writes = itertools.count(1)

    async def write(self, key: str, value: int) -> None:
        if next(self._writes) % 3 == 0 and key.startswith("register"):
            return
        await self._client.write(key, value)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)


class LyingSystem(RedisSystem):
    def client(self, process: int) -> Client:
        return LyingClient(super().client(process))  # type: ignore[return-value]


class DoublingClient(LyingClient):
    """Sends every third increment twice, as a client with silent retries does."""

    async def write(self, key: str, value: int) -> None:
        await self._client.write(key, value)

    async def increment(self, key: str) -> int:
        if next(self._writes) % 3 == 0:
            await self._client.increment(key)
        return await self._client.increment(key)


class DoublingSystem(RedisSystem):
    def client(self, process: int) -> Client:
        return DoublingClient(super().client(process))  # type: ignore[return-value]


class RefusingClient(LyingClient):
    """Refuses every change of the workload, as a server with a full disk does."""

    async def write(self, key: str, value: int) -> None:
        if key.startswith("register"):
            await self.increment(key)
        await self._client.write(key, value)

    async def increment(self, key: str, **_values: int) -> int:
        raise errors.Refused(key)

    compare_and_set = increment


class RefusingSystem(RedisSystem):
    def client(self, process: int) -> Client:
        return RefusingClient(super().client(process))  # type: ignore[return-value]


class DeadClient:
    """A client of no server."""

    async def write(self, key: str, value: int) -> None:
        raise errors.Unreachable(f"{key}: {value}")

    async def close(self) -> None: ...

    def __getattr__(self, name: str) -> Any:
        raise AssertionError("only writes are tried until the system is ready")


class DeadSystem(RedisSystem):
    """A system that does not start any process."""

    async def start(self, node: NodeId) -> None:
        del node


def tried(tmp_path: Path, system: RedisSystem, **options: Any) -> tuple[TrialResult, str]:
    console = Console(file=io.StringIO(), width=120)
    wanted = {
        "node_count": 1,
        "duration": seconds(2),
        "faults": (),
        "rate_per_second": 300,
        "output": tmp_path,
        **options,
    }
    result = run_trial(TrialOptions(**wanted), system=system, console=console)
    assert isinstance(console.file, io.StringIO)
    return result, console.file.getvalue()


def leftovers() -> list[str]:
    """Return the servers of this process that are still running."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                command = (entry / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
            except OSError:
                continue
            if "redis-server" in command and str(os.getpid()) == str(_parent(entry)):
                found.append(command)
    return found


def _parent(entry: Path) -> int:
    return int((entry / "stat").read_text().rsplit(")", 1)[1].split()[1])


@pytest.mark.bounds
def test_a_correct_server_is_valid_and_all_files_are_written(tmp_path: Path) -> None:
    result, text = tried(tmp_path, RedisSystem())
    assert result.verdict == "valid"
    assert result.exit_status == 0
    assert "VALID" in text
    history = History.from_lines((tmp_path / "history.jsonl").read_bytes().splitlines())
    assert len(history.operations) == sum(result.outcomes.values())
    assert "Trial of redis" in (tmp_path / "report.html").read_text()
    assert not leftovers()
    expect_in_time(result.outcomes["ok"] > 5, "5 operations")
    check_bound(result.outcomes["ok"] > 30, "30 operations")


def test_a_durable_server_that_is_killed_and_paused_stays_valid(tmp_path: Path) -> None:
    """appendfsync always: acknowledged writes survive kill -9, and clients classify errors correctly."""
    result, text = tried(
        tmp_path, RedisSystem(), duration=seconds(6), faults=("crash-leader", "pause-leader"), fault_duration=seconds(1)
    )
    assert result.verdict == "valid"
    assert {span.name for span in result.spans} == {"crash-leader", "pause-leader"}
    expect_in_time(result.error_codes.get("UNREACHABLE", 0) > 0, "a request while the server was down")
    assert result.recovery_ns is not None
    # The pause of one second is visible in the outages.
    assert max(outage.gap_ns for outage in result.outages) > 0.7 * seconds(1)
    assert "outage" in text


def test_a_client_that_acknowledges_without_writing_is_invalid(tmp_path: Path) -> None:
    result, text = tried(tmp_path, LyingSystem())
    assert result.verdict == "invalid"
    assert result.exit_status == 1
    assert result.finding.witness
    assert "INVALID" in text
    data = (tmp_path / "report.html").read_text()
    assert json.dumps("invalid") in data


def test_an_increment_that_is_applied_twice_is_invalid(tmp_path: Path) -> None:
    assert tried(tmp_path, DoublingSystem())[0].verdict == "invalid"


def test_a_trial_without_an_acknowledged_update_has_tested_nothing(tmp_path: Path) -> None:
    result, _ = tried(tmp_path, RefusingSystem())
    assert result.outcomes["ok"], "the keys were read"
    assert (result.verdict, result.exit_status) == ("unknown", 2)
    assert "no update" in result.reason


@pytest.mark.parametrize(
    ("options", "missing"),
    [
        ({"faults": ("crash-leader",), "fault_duration": seconds(5)}, "crash-leader"),
        ({"faults": ("crash-leader", "isolate-leader"), "fault_duration": seconds(0.1)}, "isolate-leader"),
        ({"faults": None}, "any fault"),
    ],
    ids=["too long", "one node", "default"],
)
def test_a_trial_is_refused_if_its_faults_would_not_happen(tmp_path: Path, options: Any, missing: str) -> None:
    with pytest.raises(errors.UsageError, match=f"no room for {missing};"):
        tried(tmp_path, RedisSystem(), **options)


def test_asynchronous_replication_loses_acknowledged_writes_at_failover(tmp_path: Path) -> None:
    """The old primary continues to acknowledge writes that no other node receives."""
    result, _ = tried(
        tmp_path,
        RedisSystem(),
        node_count=3,
        duration=seconds(9),
        faults=("isolate-leader",),
        fault_duration=seconds(5),
    )
    leaders = {seen.node for _, seen in result.leaders if seen.node is not None}
    expect_in_time(len(leaders) == 2, "exactly one failover")
    assert result.verdict == "invalid"


def test_a_system_that_does_not_start_is_an_error_and_leaves_no_process(tmp_path: Path) -> None:
    with pytest.raises(errors.Unreachable, match="did not become ready"):
        tried(tmp_path, DeadSystem(), recovery_timeout=seconds(0.3))
    assert not leftovers()


def test_a_server_that_exits_is_reported_with_its_last_output(tmp_path: Path) -> None:
    class Misled(RedisSystem):
        async def start(self, node: NodeId) -> None:
            self._children.start(node, ["sh", "-c", "echo the disk is on fire; exit 3"], log=tmp_path / "log")

    with pytest.raises(errors.Unreachable, match="node 1 ended with status 3: the disk is on fire"):
        tried(tmp_path, Misled())


def test_invalid_options_are_refused(tmp_path: Path) -> None:
    for options in ({"node_count": 0}, {"duration": 0}, {"rate_per_second": 0.0}, {"faults": ("rain",)}):
        with pytest.raises(errors.UsageError):
            tried(tmp_path, RedisSystem(), **options)


_SCRIPT = """
import sys
from pathlib import Path
from quorate.kernel import seconds
from quorate.lab import RedisSystem, TrialOptions, run_trial
class Told(RedisSystem):
    async def start(self, node):
        await super().start(node)
        print("pid", self._children.pid(node), flush=True)
run_trial(TrialOptions(node_count=1, duration=seconds(30), faults=(), output=Path(sys.argv[1])), system=Told())
"""


@pytest.mark.parametrize("signal_number", [signal.SIGINT, signal.SIGKILL])
def test_servers_die_with_the_trial(tmp_path: Path, signal_number: signal.Signals) -> None:
    """Ctrl-C cleans up. After kill -9 of the trial, the kernel kills the servers (Linux)."""
    with subprocess.Popen(
        [sys.executable, "-c", _SCRIPT, str(tmp_path)], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
    ) as trial:
        assert trial.stdout is not None
        pid = next(int(line.split()[1]) for line in trial.stdout if line.startswith("pid"))
        assert Path(f"/proc/{pid}").exists()
        trial.send_signal(signal_number)
        trial.wait(10)
    deadline = time.monotonic() + 5
    while Path(f"/proc/{pid}").exists() and _state(pid) not in {"Z", ""}:
        assert time.monotonic() < deadline, "the server outlived its trial"


def _state(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0]
    except OSError:
        return ""


def test_an_adapter_needs_five_methods(tmp_path: Path) -> None:
    """The others have defaults, so that the trial can call them."""

    class Five(System):
        name = "five"

        async def setup(self, directory: Path, nodes: Sequence[NodeId], links: Links) -> None: ...
        async def start(self, node: NodeId) -> None: ...
        async def stop(self, node: NodeId, how: Signal) -> None: ...
        async def leader(self) -> Leadership:
            return Leadership()

        def client(self, process: int) -> Client:
            return DeadClient()

    options = TrialOptions(output=tmp_path, recovery_timeout=seconds(0.2), faults=("skew",))
    with pytest.raises(errors.UsageError, match="skew is not available for five"):
        run_trial(options, system=Five())
    with pytest.raises(errors.Unreachable, match="did not become ready"):
        run_trial(dataclasses.replace(options, faults=()), system=Five())


def test_the_example_adapter_passes_the_correct_server_and_detects_the_incorrect_one(tmp_path: Path) -> None:
    """docs/lab/trials.md refers to this example."""
    example = runpy.run_path(str(ROOT / "examples" / "trial_of_own_server" / "adapter.py"), run_name="example")
    careful = example["try_it"](tmp_path / "careful", duration_s=3.0)
    assert careful.verdict == "valid"
    assert "crash-leader" in {span.name for span in careful.spans}
    assert example["try_it"](tmp_path / "careless", "--careless", duration_s=3.0).verdict == "invalid"


def test_etcd_stays_valid_while_its_leader_is_isolated_and_killed(tmp_path: Path) -> None:
    result, _ = tried(
        tmp_path,
        EtcdSystem(),
        node_count=3,
        duration=seconds(9),
        faults=("isolate-leader", "crash-leader"),
        rate_per_second=150,
    )
    assert result.verdict == "valid"
    # The fault had an effect: the leader was replaced.
    expect_in_time(len({seen.node for _, seen in result.leaders if seen.node is not None}) > 1, "an election")


def test_serializable_reads_of_etcd_are_stale_on_an_isolated_follower(tmp_path: Path) -> None:
    result, _ = tried(
        tmp_path,
        EtcdSystem(is_serializable=True),
        node_count=3,
        duration=seconds(6),
        faults=("partition-halves",),
        rate_per_second=150,
    )
    assert result.verdict == "invalid"
