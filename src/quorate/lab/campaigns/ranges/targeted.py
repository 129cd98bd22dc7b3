"""Runs without random faults, for the planted bugs that a scope of the explorer or a scripted anomaly shows."""

from collections.abc import Mapping
from typing import Any

from quorate.check import explore as x
from quorate.lab.campaigns.options import Kind, Outcome, SimOptions
from quorate.lab.campaigns.ranges.anomalies import ANOMALIES, ThreeRanges
from quorate.lab.campaigns.ranges.model import SCOPES, Transactions
from quorate.sim import FaultSchedule, World


def run_targeted(options: SimOptions, conditions: Mapping[str, Any]) -> Outcome:
    """Explore a `scope`, or try an `anomaly` at the weakest level that forbids it."""
    kind, sentence = _explore(**conditions) if "scope" in conditions else _try(options.seed, **conditions)
    return Outcome(
        options=options, node_count=3, kind=kind, sentence=sentence, applied=FaultSchedule(), fault_counts={},
        operations={}, marks={}, trace_hash=0, simulated_ns=0,
    )  # fmt: skip


def _explore(scope: str) -> tuple[Kind, str]:
    system = Transactions(SCOPES[scope])
    for name, example in x.explore(system, system.properties).counterexamples.items():
        steps = [f"{system.lane(step)}: {system.describe(step)}" for step in example.choices]
        return "invariant", "\n    ".join([f"does not hold in ranges-{scope}: {name}", *steps])
    return "", ""


def _try(seed: int, anomaly: str, time: str = "hybrid") -> tuple[Kind, str]:
    with World(seed) as world:
        cluster = ThreeRanges(world, time)
        if anomaly == "stale leader":
            is_fresh = world.run(cluster.prevents_stale_leader())
            return ("", "") if is_fresh else ("anomaly", "a deposed leader answered without an acknowledged write")
        isolation, history = ANOMALIES[anomaly]
        cluster.skew()
        is_prevented = world.run(cluster.prevents(history, isolation))
    return ("", "") if is_prevented else ("anomaly", f"{anomaly} at the level {isolation}: {history}")
