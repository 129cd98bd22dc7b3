"""Transfers in ranges on real nodes, each with the same share of a processor, beside `quorate lab compare scaling`.

The workloads are those of the simulation: one range with three copies per node, and 16 clients per node. The nodes
share one disk and the loopback interface, so this measures how their processor time scales, not that of a network.
"""

import asyncio
import contextlib
import random
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from rich.table import Table

import quorate
from benchmarks.shares import cpu_s, held_to
from quorate.client import RangeKeyspace
from quorate.kernel import NodeId
from quorate.kernel.errors import Unreachable
from quorate.lab.bench.comparison import DirectLinks
from quorate.lab.compare.scaling import _CLIENTS_PER_NODE, WORKLOADS, Point, _transfer
from quorate.lab.systems.quorate import QuorateSystem

# Slower nodes get slower timers. Otherwise heartbeats would take a much larger part of their time than in production.
_CONFIGURATION: Final = """
[timing]
election_timeout_ms = 2400
heartbeat_interval_ms = 800
request_timeout_ms = 20000
[keyspaces.bank]
placement = { by = "range", split_at = %s, split_requests_per_s = 1000000000 }
"""
_SPREAD_S_MAX: Final = 45
_WARM_UP_S: Final = 2


class Measured(NamedTuple):
    """One workload on one real cluster."""

    workload: str
    node_count: int
    transfers_per_s: float
    # Per transfer, on all nodes together.
    cpu_us: float
    # How much of its share the average node has used, and how much of a core the clients have.
    busy: float
    client_share: float


class _PlacedSystem(QuorateSystem):
    async def start(self, node: NodeId) -> None:
        config = str(self._directory / f"node-{node}.toml")
        command = [sys.executable, "-m", "benchmarks.placed_node", "serve", "--config", config]
        self._children.start(node, command, log=self._log(node))


async def measure_cluster(
    node_count: int, share: float, measure_s: float, *, may_use_cgroups: bool, log: Callable[[str], None]
) -> list[Measured]:
    """Start a cluster, wait until its ranges are spread, and then limit its nodes and run each workload."""
    nodes, began = [NodeId(node) for node in range(1, node_count + 1)], time.monotonic()
    system = _PlacedSystem(extra=_CONFIGURATION % [f"{place:02}" for place in range(1, node_count)])
    async with contextlib.AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-scaling-")))
        stack.push_async_callback(system.close)
        await system.setup(directory, nodes, DirectLinks(nodes, rng=random.Random(0)))
        for node in nodes:
            await system.start(node)
        urls = [f"quorate://{system.door(node)}" for node in nodes]
        banks = [(await stack.enter_async_context(quorate.connect(url, timeout=60))).ranges("bank") for url in urls]
        await _wait_for_spread(system, banks[0], nodes)
        process_ids = list(system._children.pids().values())
        with held_to(share, process_ids, may_use_cgroups=may_use_cgroups) as method:
            log(f"{node_count} nodes were ready after {time.monotonic() - began:.0f} s; limited by {method}")
            return [await _load(banks, process_ids, workload, share, measure_s) for workload in WORKLOADS]


async def _wait_for_spread(system: QuorateSystem, bank: RangeKeyspace, nodes: list[NodeId]) -> None:
    """Wait until the ranges are where `placed_node` puts them."""
    wanted = [(node, sorted((nodes * 2)[place : place + 3])) for place, node in enumerate(nodes)]
    ends_at = time.monotonic() + _SPREAD_S_MAX
    while time.monotonic() < ends_at and not system.trouble():
        await asyncio.sleep(0.5)
        if len((await system.leader()).answered) < len(nodes):
            continue  # a client whose node does not answer yet would move to another one
        if [(one.leader, sorted(one.nodes)) for one in await bank.ranges() if not one.moving_to] == wanted:
            await asyncio.sleep(1)  # until the old copies are removed
            return
    raise Unreachable(system.trouble() or f"the ranges were not spread after {_SPREAD_S_MAX} s")


async def _load(
    banks: Sequence[RangeKeyspace], process_ids: Sequence[int], workload: str, share: float, measure_s: float
) -> Measured:
    places, rng, done_count, is_running = range(len(banks)), random.Random(1), 0, True

    async def client(place: int) -> None:
        nonlocal done_count
        while is_running:
            pair = (place, place) if workload == WORKLOADS[0] else rng.sample(places, 2)
            await banks[place].run(partial(_transfer, [f"{one:02}:{rng.getrandbits(32)}" for one in pair]))
            done_count += 1

    async def sample_after(wait_s: float) -> tuple[float, ...]:
        await asyncio.sleep(wait_s)
        return time.monotonic(), done_count, sum(map(cpu_s, process_ids)), time.process_time()

    async with asyncio.TaskGroup() as clients:
        for place in list(places) * _CLIENTS_PER_NODE:
            clients.create_task(client(place))
        samples, is_running = (await sample_after(_WARM_UP_S), await sample_after(measure_s)), False
    span_s, count, nodes_s, clients_s = (after - before for before, after in zip(*samples, strict=True))
    if not count:
        raise Unreachable(f"no transfer has ended in {measure_s:g} s; raise --seconds or --share")
    busy = nodes_s / (span_s * share * len(banks))
    return Measured(workload, len(banks), count / span_s, 1e6 * nodes_s / count, busy, clients_s / span_s)


def scaling_table(real: Sequence[Measured], simulated: Sequence[Point], workload: str) -> Table:
    """Return the real and the simulated speedups of a workload over its smallest cluster."""
    heads = ("nodes", "per s", "CPU µs", "nodes busy", "client CPU", "speedup", "simulated")
    table = Table(*heads, title=f"transfers in {workload}", box=None)
    pairs = [
        (one, point)
        for one in real
        for point in simulated
        if (one.workload, point.workload, one.node_count) == (workload, workload, point.node_count)
    ]
    for one, point in pairs:
        counts = (f"{number:,.0f}" for number in (one.node_count, one.transfers_per_s, one.cpu_us))
        speedups = (
            one.transfers_per_s / pairs[0][0].transfers_per_s,
            point.transfers_per_s / pairs[0][1].transfers_per_s,
        )
        table.add_row(*counts, f"{one.busy:.0%}", f"{one.client_share:.0%}", *(f"{each:.2f}" for each in speedups))
    return table
