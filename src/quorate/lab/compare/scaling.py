"""`quorate lab compare scaling`: the throughput of transfers by the number of nodes, next to Amdahl's law.

The production servers run in the simulator, each with a core of its own: a node is busy for the processor time that its
callbacks take on this machine, and for the measured cost of each packet that it sends. Clients cost nothing.

Source: Amdahl 1967; Karp & Flatt 1990 (the serial fraction of a measured speedup).
"""

import asyncio
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from statistics import linear_regression, median
from typing import Any, Final, NamedTuple, cast

from rich.table import Table

from quorate.client import RangeKeyspace, RangeTransaction, RemoteExecutor
from quorate.kernel import SECOND, Duration, milliseconds, seconds
from quorate.kernel.errors import UsageError
from quorate.lab import charts
from quorate.node.server import Keyspace, Move, Placement, RangesPart, Storage, Timing
from quorate.races.cluster import SimCluster
from quorate.sim import DiskPolicy, LinkPolicy, World, make_env

WORKLOADS: Final = ("own range", "any two ranges")
"""Where the accounts of a transfer are: in the range that its gateway leads, or anywhere."""
_LATENCY_MS, _SYNC_MS = 0.1, 0.1
_CLIENTS_PER_NODE: Final = 16
_NODE_COUNT_MAX: Final = 64


class Point(NamedTuple):
    """One workload on one cluster."""

    workload: str
    node_count: int
    transfers_per_s: float
    # Per transfer, on all nodes together.
    cpu_us: float
    packet_count: float


def measure_packet_ns() -> int:
    """Return the time in which this machine sends and receives one small TCP packet."""
    spans = []
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname(), timeout=60) as sender,
        listener.accept()[0] as receiver,
    ):
        sender.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for _ in range(500):
            began = time.perf_counter_ns()
            sender.sendall(bytes(200))
            receiver.recv(200, socket.MSG_WAITALL)
            spans.append(time.perf_counter_ns() - began)
    return int(median(spans))


class _Cores:
    """Keeps the nodes of a world busy for the cost of their work."""

    def __init__(self, world: World, packet_ns: int, cpu_ns: Callable[[], int]) -> None:
        self.busy_ns = self.packet_count = self._host = self._began = 0
        self._world, self._packet_ns, self._cpu_ns = world, packet_ns, cpu_ns
        self._lives = {host.number: host.incarnation for host in world.hosts if host.incarnation}
        self._delay, vars(world.links)["delay"] = world.links.delay, self._send
        world.scheduler.before_step, world.scheduler.after_step = self._before, self._after

    def _before(self, handle: Any) -> None:
        life = self._lives.get(handle.gate.number)
        # While a node is busy, its events only fill its queues.
        self._host, self._began = life.host.number if life and not life.gate.state else 0, self._cpu_ns()

    def _after(self) -> None:
        self._charge(self._host, self._cpu_ns() - self._began)

    def _send(self, source: int, target: int, **packet: int) -> int:
        self.packet_count += 1
        self._charge(source, self._packet_ns)
        return self._delay(source, target, **packet)

    def _charge(self, host: int, span_ns: int) -> None:
        if host:
            self.busy_ns += span_ns
            self._lives[host].stall(span_ns)


def measure_scaling(
    node_counts: Sequence[int], packet_ns: int, *, round_count: int = 5, cpu_ns: Callable[[], int] = time.thread_time_ns
) -> Iterator[Point]:
    """Yield the points of all clusters. Each has one range per node, with three copies.

    Args:
        node_counts: the sizes of the clusters.
        packet_ns: the processor time of one packet.
        round_count: the measured transfers per client.
        cpu_ns: the clock of processor time.
    """
    if len(set(node_counts)) < 2 or not all(3 <= count <= _NODE_COUNT_MAX for count in node_counts):
        raise UsageError(f"--nodes needs two or more sizes from 3 to {_NODE_COUNT_MAX}, got {list(node_counts)}")
    link, sync = LinkPolicy(latency=milliseconds(_LATENCY_MS), jitter=Duration(0)), milliseconds(_SYNC_MS)
    for node_count in sorted(set(node_counts)):
        starts = tuple(f"{place:02}" for place in range(1, node_count))
        keyspaces = {"bank": Keyspace(Placement("range", split_at=starts, split_requests_per_s=10**9))}
        with World(1, link=link, disk=DiskPolicy(sync_min=sync, sync_max=sync)) as world:
            storage = Storage(reserve_bytes=0, free_bytes_min=0)
            cluster = SimCluster(world, node_count=node_count, keyspaces=keyspaces, storage=storage, timing=Timing())
            cluster.start()
            world.run(_spread(cluster), timeout=seconds(120))
            cores = _Cores(world, packet_ns, cpu_ns)
            yield from [world.run(_load(cluster, cores, workload, round_count)) for workload in WORKLOADS]


async def _spread(cluster: SimCluster) -> None:
    """Put range i on nodes i, i + 1 and i + 2, with the first as its leader. The balancer would take longer."""
    nodes, placed_count = [host.node for host in cluster.hosts], 0
    while placed_count < len(nodes):
        await asyncio.sleep(0.1)
        placed_count = 0
        for node, server in cluster.live().items():
            part, life = cast("RangesPart", server.node.keyspaces["bank"]), cluster.host_of(node).incarnation
            for upkeep in part.upkeeps.values():
                if life and upkeep.replica.is_leader and len(part.shared.directory.reports) == len(nodes):
                    place, current = int(upkeep.replica.state.start or 0), upkeep.replica.raft.configuration
                    wanted = tuple(sorted((nodes * 2)[place : place + 3]))
                    if current.members != wanted or current.voters != wanted:
                        life.enter(upkeep.order, Move(current.voters, wanted))
                    elif node != nodes[place]:
                        life.enter(upkeep.order, Move(wanted, wanted, nodes[place]))
                    else:
                        placed_count += 1
    await asyncio.sleep(0.5)  # until the old copies are removed


async def _load(cluster: SimCluster, cores: _Cores, workload: str, round_count: int) -> Point:
    world, places = cluster.world, range(len(cluster.hosts))
    rng, env, client_count = world.choices.random(workload), make_env(world.lab), len(places) * _CLIENTS_PER_NODE
    # The counters after each transfer; the first two rounds warm up.
    samples: list[tuple[int, int, int]] = []
    first, last = 2 * client_count, (2 + round_count) * client_count

    async def client(bank: RangeKeyspace, place: int) -> None:
        while len(samples) <= last:
            pair = (place, place) if workload == WORKLOADS[0] else rng.sample(places, 2)
            await bank.run(partial(_transfer, [f"{one:02}:{rng.getrandbits(32)}" for one in pair]))
            samples.append((world.now, cores.busy_ns, cores.packet_count))

    banks = [RangeKeyspace(RemoteExecutor(env, [cluster.address_of(place)]), "bank") for place in places]
    await asyncio.gather(*(client(banks[place], place) for place in places for _ in range(_CLIENTS_PER_NODE)))
    span_ns, busy_ns, packets = ((b - a) / (last - first) for a, b in zip(samples[first], samples[last], strict=True))
    return Point(workload, len(places), SECOND / span_ns, busy_ns / 1_000, packets)


async def _transfer(keys: list[str], tx: RangeTransaction) -> None:
    for key, value, amount in zip(keys, await tx.get_many(keys), (1, -1), strict=True):
        tx.put(key, int(value or 0) + amount)


def fit_amdahl(points: Sequence[Point]) -> tuple[float, list[float]]:
    """Return the serial fraction s that fits best, and its speedups n / (1 + s (n - 1)) over the first point."""
    sizes = [point.node_count / points[0].node_count for point in points]
    losses = [n * points[0].transfers_per_s / point.transfers_per_s - 1 for n, point in zip(sizes, points, strict=True)]
    serial = max(0.0, linear_regression([n - 1 for n in sizes], losses, proportional=True).slope)
    return serial, [n / (1 + serial * (n - 1)) for n in sizes]


def _curves(points: Sequence[Point]) -> Iterator[tuple[str, float, list[tuple[Point, float, float]]]]:
    """Yield each workload, its serial fraction, and its points with their measured and fitted speedups."""
    for workload in WORKLOADS:
        own = [point for point in points if point.workload == workload]
        serial, fitted = fit_amdahl(own)
        speedups = [point.transfers_per_s / own[0].transfers_per_s for point in own]
        yield workload, serial, list(zip(own, speedups, fitted, strict=True))


def scaling_tables(points: Sequence[Point]) -> Iterator[Table]:
    """Yield one table per workload. Its bars show the speedup, and the dots what linear scaling would add."""
    unit = 24 * points[0].node_count / points[-1].node_count
    for workload, serial, curve in _curves(points):
        title = f"transfers in {workload}: Amdahl's law fits best with {serial:.1%} serial work"
        table = Table("nodes", "per s", "CPU µs", "packets", "speedup", "Amdahl", "", title=title, box=None)
        for point, speedup, fitted in curve:
            bar = ("█" * round(unit * speedup)).ljust(round(unit * point.node_count / points[0].node_count), "·")
            counts = (f"{number:,.0f}" for number in (point.node_count, point.transfers_per_s, point.cpu_us))
            table.add_row(*counts, *(f"{number:.1f}" for number in (point.packet_count, speedup, fitted)), bar)
        yield table


def scaling_svg(points: Sequence[Point]) -> str:
    """Return a chart of the speedups."""
    linear = tuple((point.node_count, point.node_count / points[0].node_count) for point in points)
    series = [charts.Series(name="linear", points=linear, colour=charts.COLOURS[-1], is_dashed=True)]
    for colour, (workload, serial, curve) in zip(charts.COLOURS, _curves(points), strict=False):
        measured = tuple((point.node_count, speedup) for point, speedup, _ in curve)
        fitted = tuple((point.node_count, speedup) for point, _, speedup in curve)
        series.append(charts.Series(name=workload, points=measured, colour=colour, has_dots=True))
        series.append(charts.Series(name=f"Amdahl, {serial:.1%} serial", points=fitted, colour=colour, is_dashed=True))
    nodes, speedups = zip(*(point for one in series for point in one.points), strict=True)
    x, y = charts.fitted_axis("nodes", nodes), charts.fitted_axis("speedup", speedups)
    return charts.figure([("Transfers by the number of nodes", charts.chart(series, x=x, y=y, has_names=True))])
