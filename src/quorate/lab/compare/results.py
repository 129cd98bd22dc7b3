"""Results of one run, as plain data for other processes and JSON. Times are in nanoseconds."""

import msgspec

from quorate.kernel import MILLISECOND
from quorate.lab.compare.plan import RunPlan

STRIP_STEP_NS = 250 * MILLISECOND


class Observed(msgspec.Struct, kw_only=True):
    """Observations of the cluster itself, in addition to the clients' history."""

    # When the load began.
    began_ns: int = 0
    # Traffic without load, per second.
    idle_messages: float = 0.0
    idle_bytes: float = 0.0
    # Traffic under load, total.
    messages: int = 0
    bytes: int = 0
    # Kind of message → count since the start.
    kinds: dict[str, int] = msgspec.field(default_factory=dict)
    # Time from healing until all replicas had all data known at healing; None if the time limit was exceeded.
    converged_ns: int | None = None
    # Node → number of keys that it holds at the end.
    copies: dict[int, int] = msgspec.field(default_factory=dict)
    # Sampled message delays without a fault.
    delays_ns: list[int] = msgspec.field(default_factory=list)


class Service(msgspec.Struct, frozen=True, kw_only=True):
    """Service for the reads or the writes of one side's clients during the fault."""

    asked: int = 0
    served: int = 0
    # The same for the last third of the fault: the state after failover.
    late_asked: int = 0
    late_served: int = 0
    # Latency of served operations.
    p50_ns: int = 0
    p99_ns: int = 0
    # Longest time between two successful answers, from the start of the fault to the end of the load.
    gap_ns: int = 0

    @property
    def late_share(self) -> float:
        """Share served in the last third of the fault; 1 if there were no operations."""
        return self.late_served / self.late_asked if self.late_asked else 1.0


class Side(msgspec.Struct, frozen=True, kw_only=True):
    """One side of a fault: the clients of some nodes."""

    name: str
    nodes: tuple[int, ...]
    reads: Service
    writes: Service
    # Share served in each time step of the run; None for steps without operations.
    read_strip: list[float | None]
    write_strip: list[float | None]


class Staleness(msgspec.Struct, frozen=True, kw_only=True):
    """Staleness of reads of registers. Only provably stale reads count."""

    read_count: int = 0
    stale_count: int = 0
    # For stale reads: the number of newer versions that were acknowledged before the read began.
    versions_p50: int = 0
    versions_max: int = 0
    # Time between the acknowledgement of the first of these versions and the read.
    age_p50_ns: int = 0
    age_max_ns: int = 0

    @property
    def share(self) -> float:
        """Share of reads that were stale."""
        return self.stale_count / self.read_count if self.read_count else 0.0


class Moment(msgspec.Struct, frozen=True):
    """One read without a fault: its delay after the last acknowledged write, and whether it saw that write."""

    after_ms: float
    is_consistent: bool


class Judgement(msgspec.Struct, frozen=True, kw_only=True):
    """Which consistency models the history refutes."""

    # Model → valid (not refuted), invalid (refuted), unknown; the strongest first.
    verdicts: dict[str, str]
    # The strongest model that is not refuted and the weakest that is; empty if there is none.
    strongest: str
    weakest: str
    # For the weakest refuted model: the reason, and the operations that prove it.
    explanation: str = ""
    witness: tuple[str, ...] = ()
    # Number of operations in the full witness, which may be truncated above.
    witness_count: int = 0


class RunResult(msgspec.Struct, frozen=True, kw_only=True):
    """Result of one run."""

    plan: RunPlan
    sides: list[Side]
    # All clients together.
    reads: Service
    writes: Service
    staleness: Staleness
    moments: list[Moment]
    judgement: Judgement
    outcomes: dict[str, int]
    errors: dict[str, int]
    # Operations invoked under load.
    operation_count: int
    observed: Observed
    # Acknowledged inserts, and the keys among them that are missing at the end.
    acknowledged_count: int
    lost: list[str]
    # Acknowledged register writes that are newer than the register's final value.
    undone_count: int
    # The time that one value of a strip covers.
    strip_step_ns: int = STRIP_STEP_NS
    # Whether real processes ran. Then times include this machine's delays, and messages are not counted.
    is_real: bool = False
