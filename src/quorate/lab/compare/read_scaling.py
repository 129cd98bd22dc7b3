"""Read throughput of chain replication and CRAQ, by the length of the chain and by the rate of writes to one key.

Simulated processors are infinitely fast, so each node gets a queue with assumed costs. The production machines decide
which reads need the tail. As in the paper, clients of a plain chain read from the tail, those of CRAQ from all nodes.

Source      Terrace & Freedman 2009, section 6.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

from quorate.kernel import MICROSECOND, SECOND, Effect, Event, NodeId, Persist, Received, milliseconds, seconds
from quorate.lab.charts import Series, chart, colour_of, figure, fitted_axis
from quorate.lab.compare.ordered_cluster import OrderedDeployment
from quorate.lab.compare.spec import OrderedDesign
from quorate.protocols.views import Version, VersionQuery
from quorate.sim import World

COSTS: Final = "Assumed processor time: 1 ms to serve a read; 0.25 ms for a write, a version query or its response."
POINTS: Final = ((3, 0), (5, 0), (7, 0), (3, 50), (3, 100), (3, 200), (3, 400))
"""Nodes and writes per second."""

_READ_NS: Final = 1_000 * MICROSECOND
_MESSAGE_NS: Final = 250 * MICROSECOND
_CLIENTS_PER_NODE: Final = 4
_SPAN: Final = milliseconds(250)


class ReadRow(NamedTuple):
    """Both designs under one load."""

    node_count: int
    write_rate: int
    # Reads per simulated second, and CRAQ's queries to the tail.
    chain_rate: int
    craq_rate: int
    query_rate: int


def compare_reads(points: Sequence[tuple[int, int]] = POINTS, seed: int = 1) -> list[ReadRow]:
    """Measure both designs with saturated nodes."""
    return [ReadRow(*point, _rates("chain", *point, seed)[0], *_rates("craq", *point, seed)) for point in points]


def _rates(protocol: str, node_count: int, write_rate: int, seed: int) -> tuple[int, int]:
    """Return reads and version queries per second."""
    with World(seed) as world:
        deployment = OrderedDeployment(OrderedDesign(protocol=protocol), world, node_count, seconds(1))
        deployment.prepare()
        world.run_for(_SPAN)  # until all nodes have leases
        hosts, end = deployment.cluster.hosts, world.now + _SPAN
        busy_until = dict.fromkeys(hosts, 0)
        read_count = 0

        def work(node: NodeId, cost_ns: int) -> int:
            busy_until[node] = max(busy_until[node], world.now) + cost_ns
            return busy_until[node]

        def on_step(node: NodeId, event: Event, effects: list[Effect]) -> None:
            is_query = isinstance(event, Received) and isinstance(event.message, VersionQuery | Version)
            work(node, _MESSAGE_NS * (is_query + sum(isinstance(effect, Persist) for effect in effects)))

        def read(node: NodeId) -> None:
            deployment.read(node, "key", seconds(1), partial(on_read, node))

        def on_read(node: NodeId, _value: object, error: Exception | None) -> None:
            nonlocal read_count
            done_at = work(node, _READ_NS)
            read_count += error is None and done_at <= end
            world.at(done_at, partial(read, node))

        for node, host in hosts.items():
            host.on_step = partial(on_step, node)
        chain = hosts[NodeId(1)].machine.view.replicas
        for node in (chain if protocol == "craq" else chain[-1:]) * _CLIENTS_PER_NODE:
            read(node)
        for at in range(world.now, end, SECOND // write_rate) if write_rate else ():
            world.at(at, partial(deployment.write, 1, "key", at, seconds(1), lambda _reply, _error: None))
        world.run_for(_SPAN)
        return read_count * SECOND // _SPAN, deployment.meter.kinds.get("VersionQuery", 0) * SECOND // _SPAN


def reads_svg(rows: Sequence[ReadRow]) -> str:
    """Return the two charts of the paper."""
    panels = []
    for title, axis, found in (
        ("without writes", "nodes", {row.node_count: row for row in rows if not row.write_rate}),
        ("three nodes", "writes/s", {row.write_rate: row for row in rows if row.node_count == 3}),
    ):
        series = [
            Series(name=name, points=tuple((x, getattr(found[x], field)) for x in found), colour=colour_of(number))
            for number, (name, field) in enumerate((("chain", "chain_rate"), ("CRAQ", "craq_rate")))
        ]
        y = fitted_axis("reads/s", [row.craq_rate for row in found.values()])
        panels.append((title, chart(series, x=fitted_axis(axis, list(found)), y=y, width=400, has_names=True)))
    return figure(panels, column_count=2)
