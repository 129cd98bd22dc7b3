"""Durable writes of every ordered protocol against Raft, and reads of CRAQ against those of a plain chain.

All nodes share this machine's cores, which limits the rates. So each line also gives the CPU time per request of every
node. With one machine per node, the busiest node would set the limit; "by CPU" is the ratio of those limits.
"""

import asyncio
import contextlib
from collections.abc import Sequence
from statistics import median
from typing import NamedTuple

from quorate.kernel import NodeId
from quorate.kernel.errors import Unreachable
from quorate.lab.bench import BenchOptions
from quorate.lab.bench.comparison import measure, start_cluster
from quorate.lab.systems import QuorateSystem


class _Round(NamedTuple):
    rate: float
    # CPU time per request of each node, the busiest first.
    costs_us: list[float]


async def compare_protocols(designs: Sequence[str], clients: int, rounds: int, seconds: float) -> list[str]:
    """Measure each design in turn with its reference; return the medians as lines."""
    options = BenchOptions(measure_s=seconds)
    lines = [f"{'':<38}{'per s':>8}{'ratio':>7}{'by CPU':>8}  CPU per request at each node, µs"]
    for kind, names in (("write", ["raft", *designs]), ("read", ["chain", "craq"] if "craq" in designs else [])):
        found: dict[str, list[_Round]] = {name: [] for name in names}
        async with contextlib.AsyncExitStack() as stack:
            systems = {name: QuorateSystem(design=name) for name in found}
            for system in systems.values():
                await start_cluster("quorate", stack, system)
                if kind == "read":
                    await measure(system, "quorate", "fill", clients, 0, options)
            for _ in range(rounds):
                for name, system in systems.items():
                    found[name].append(await _measure(system, kind, clients, options))
                    if (kind, name) == ("read", "craq"):
                        found.setdefault("craq, sum of single nodes", []).append(
                            await _in_turn(system, clients, options)
                        )
        lines += [_line(f"{kind}s, {name}", found[name], found[names[0]]) for name in found]
    return lines


async def _measure(system: QuorateSystem, kind: str, clients: int, options: BenchOptions) -> _Round:
    """Write at the leader; read at the tail of a chain, or at all nodes of CRAQ."""
    nodes: Sequence[NodeId | None] = [None]
    if kind == "read":
        chain = await system.replicas_in_sync()
        nodes = chain if system.design.name == "craq" else chain[-1:]
    runs = await asyncio.gather(*(measure(system, "quorate", kind, clients, 0, options, node=node) for node in nodes))
    rate = sum(run.load.per_second for run in runs)
    if not rate or any(run.load.error_count for run in runs):
        raise Unreachable(f"{system.design} did not serve all requests: {[run.load.first_error for run in runs]}")
    # Generators do not start at the same moment, so a node's share is taken from the run that loads it.
    shares = runs[0].node_cpu | {node: run.node_cpu[node] for node, run in zip(nodes, runs, strict=True) if node}
    return _Round(rate, sorted((1e6 * share / rate for share in shares.values()), reverse=True))


async def _in_turn(system: QuorateSystem, clients: int, options: BenchOptions) -> _Round:
    """Read at one node after the other. Clean reads send no messages, so on separate machines the rates add up."""
    nodes = await system.replicas_in_sync()
    runs = {node: await measure(system, "quorate", "read", clients, 0, options, node=node) for node in nodes}
    rate = sum(run.load.per_second for run in runs.values())
    return _Round(rate, sorted((1e6 * run.node_cpu[node] / rate for node, run in runs.items()), reverse=True))


def _line(name: str, rounds: list[_Round], reference: list[_Round]) -> str:
    pairs = list(zip(rounds, reference, strict=True))
    ratio = median(one.rate / other.rate for one, other in pairs)
    by_cpu = median(other.costs_us[0] / one.costs_us[0] for one, other in pairs)
    costs = " ".join(f"{median(costs):.1f}" for costs in zip(*(one.costs_us for one in rounds), strict=True))
    return f"{name:<38}{median(one.rate for one in rounds):>8,.0f}{ratio:>7.2f}{by_cpu:>8.2f}  {costs}"
