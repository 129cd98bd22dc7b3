"""The clients' side of a trial: operations, the workers that perform them, their recorded history, and measurements."""

from typing import TYPE_CHECKING

from quorate.kernel import maybe_defer_imports

if TYPE_CHECKING or not maybe_defer_imports(__name__):
    from quorate.lab.load.recorder import Call, FaultSpan, Recorder, Result
    from quorate.lab.load.statistics import (
        Latencies,
        Outage,
        availability,
        latencies,
        outages,
        percentile,
        throughput,
    )
    from quorate.lab.load.workers import Worker, final_reads
    from quorate.lab.load.workload import WORKLOADS, Bucket, Intent, Workload

__all__ = [
    "WORKLOADS",
    "Bucket",
    "Call",
    "FaultSpan",
    "Intent",
    "Latencies",
    "Outage",
    "Recorder",
    "Result",
    "Worker",
    "Workload",
    "availability",
    "final_reads",
    "latencies",
    "outages",
    "percentile",
    "throughput",
]
