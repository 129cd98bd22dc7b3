"""Options and results of a trial."""

from dataclasses import dataclass, field
from pathlib import Path

from quorate.check import Finding, Verdict
from quorate.kernel import SECOND, Duration
from quorate.lab.load import Call, FaultSpan, Latencies, Outage
from quorate.lab.systems import Leadership
from quorate.lab.trials.faults import PlannedFault
from quorate.lab.trials.partition_act import ActResult

_DURATION = Duration(30 * SECOND)
_FAULT_DURATION = Duration(19 * SECOND // 10)
_RECOVERY_TIMEOUT = Duration(20 * SECOND)


@dataclass(frozen=True, kw_only=True)
class TrialOptions:
    """All settings of a trial."""

    # A name in `lab.SYSTEM_NAMES`; ignored if `run_trial` receives a system.
    system: str = "quorate"
    # A name in `lab.load.WORKLOADS`.
    workload: str = "registers"
    # Node processes, 1 to 9.
    node_count: int = 5
    # Duration of the load, without the final reads and the check.
    duration: Duration = _DURATION
    # Determines the schedule of faults and the operations. The outcome still varies, because real processes are not
    # deterministic.
    seed: int = 1
    # Maximum operations per second over all clients.
    rate_per_second: float = 400.0
    # Number of clients, distributed over all nodes.
    worker_count: int = 20
    # Number of keys in use at the same time, and operations per key before a new key replaces it. Larger values make
    # the check slower.
    key_count: int = 16
    key_operation_count: int = 120
    # Client timeout.
    timeout: Duration = SECOND
    # Names in `lab.FAULT_NAMES`. None: the default schedule. Empty: no faults.
    faults: tuple[str, ...] | None = None
    # Approximate duration of each fault. The pause between faults is about half as long.
    fault_duration: Duration = _FAULT_DURATION
    # Time limit for the cluster to become ready, at the start and after the last fault.
    recovery_timeout: Duration = _RECOVERY_TIMEOUT
    # 2: run the second act too (see `partition_act`). It requires Quorate with at least three nodes.
    act_count: int = 1
    # Directory for report.html, history.jsonl and the nodes' logs.
    output: Path = field(default_factory=lambda: Path("trial"))
    # Search steps of the checker over all keys; None for the default.
    budget: int | None = None


@dataclass(kw_only=True)
class TrialResult:
    """Result of a trial."""

    options: TrialOptions
    system: str
    verdict: Verdict
    # The reason for the verdict, in one sentence.
    reason: str
    finding: Finding
    planned: list[PlannedFault]
    spans: list[FaultSpan]
    calls: list[Call]
    outcomes: dict[str, int]
    error_codes: dict[str, int]
    key_count: int
    # End of the load and end of the final reads, ns since the start of the load.
    load_end_ns: int
    end_ns: int
    # Time from the end of the last fault to the next acknowledged write; None if the cluster did not recover.
    recovery_ns: int | None
    availability: list[float | None]
    throughput: list[int]
    outages: list[Outage]
    reads: Latencies
    updates: Latencies
    # (time in ns, leadership) for each observed change of leader or term.
    leaders: list[tuple[int, Leadership]]
    # CPU usage under load, in cores: clients and proxies, and servers.
    generator_cpu: float
    server_cpu: float
    # Label of each client's node; empty if the client changes nodes.
    where: list[str]
    # Duration of the check.
    judge_ns: int
    # Result of the second act; None if it did not run.
    act: ActResult | None
    report: Path
    history: Path

    @property
    def exit_status(self) -> int:
        """0 if all acts are valid, 1 if any is invalid, otherwise 2."""
        verdicts = [self.verdict, *([] if self.act is None else [self.act.verdict])]
        if "invalid" in verdicts:
            return 1
        return 2 if "unknown" in verdicts else 0
