"""Throughput of a chain and of primary-backup, by the share of requests that are updates.

The production machines order the requests. Each node is a queue with the processing times of the paper.

Source      van Renesse & Schneider 2004, section 5.1 and Figure 4.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import Final

from quorate.kernel import MILLISECOND, NodeId, seconds
from quorate.lab.charts import Series, chart, colour_of, figure, fitted_axis
from quorate.lab.compare.ordered_cluster import OrderedDeployment
from quorate.lab.compare.spec import OrderedDesign
from quorate.sim import World

UPDATE_COSTS: Final = (
    "Requests per second of 25 clients. As in the paper, a query takes 5 ms, and an update takes 50 ms at the first "
    "node and 20 ms at the others. Weak: any node answers queries, possibly with old data."
)
_VARIANTS: Final = ("chain", "primary-backup", "weak chain", "weak primary-backup")
_CLIENT_COUNT: Final = 25
_WARM_UP_S: Final = 2
_SPAN_S: Final = 4


def compare_updates(percents: Sequence[int] = (0, 5, 10, 15, 25, 50), seed: int = 1) -> dict[str, dict[int, int]]:
    """Return the requests per second of three replicas, by variant and percentage of updates."""
    return {variant: {percent: _rate(variant, percent, seed) for percent in percents} for variant in _VARIANTS}


def _rate(variant: str, percent: int, seed: int) -> int:
    is_chain, timeout = variant.endswith("chain"), seconds(1)
    with World(seed) as world:
        design = OrderedDesign(protocol="chain" if is_chain else "primary-backup:witnesses=0")
        deployment = OrderedDeployment(design, world, 3, timeout)
        deployment.prepare()
        world.run_for(timeout)  # until all nodes have leases
        first, middle, last = nodes = deployment.cluster.hosts[NodeId(1)].machine.view.replicas
        busy_until, request_count, rng = dict.fromkeys(nodes, 0), 0, Random(seed)

        def work(workers: list[NodeId], cost_ms: int, then: Callable[[], None]) -> None:
            for node in workers:
                busy_until[node] = max(busy_until[node], world.now) + cost_ms * MILLISECOND
            world.at(max(busy_until[node] for node in workers), then)

        def request(_reply: object = None, error: Exception | None = None) -> None:
            nonlocal request_count
            assert error is None, "a group without faults serves every request"
            request_count += 1
            if request_count * percent % 100 < percent:
                work([first], 50, lambda: deployment.write(first, "key", 1, timeout, on_written))
            elif variant.startswith("weak"):
                work([rng.choice(nodes)], 5, request)
            else:
                reader = last if is_chain else first
                work([reader], 5, lambda: deployment.read(reader, "key", timeout, request))

        def on_written(reply: object, error: Exception | None) -> None:
            if is_chain:
                work([middle], 20, lambda: work([last], 20, lambda: request(reply, error)))
            else:
                work([middle, last], 20, lambda: request(reply, error))

        for _ in range(_CLIENT_COUNT):
            request()
        world.run_for(seconds(_WARM_UP_S))
        before = request_count
        world.run_for(seconds(_SPAN_S))
        return round((request_count - before) / _SPAN_S)


def updates_svg(rates: dict[str, dict[int, int]]) -> str:
    """Return the chart of the paper."""
    series = [
        Series(name=name, points=tuple(points.items()), colour=colour_of(number))
        for number, (name, points) in enumerate(rates.items())
    ]
    x = fitted_axis("updates, %", list(rates["chain"]))
    y = fitted_axis("requests/s", [rate for points in rates.values() for rate in points.values()])
    return figure([("three replicas", chart(series, x=x, y=y, width=600, has_names=True))], column_count=1)
