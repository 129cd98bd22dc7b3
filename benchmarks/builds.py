"""Clusters that run from different source trees, in alternating measurements: before and after a change."""

import contextlib
import os
import statistics
from collections.abc import Sequence
from pathlib import Path
from unittest import mock

from quorate.lab.bench.comparison import BenchOptions, Measurement, measure, start_cluster
from quorate.lab.systems import QuorateSystem


async def compare_builds(trees: Sequence[Path], options: BenchOptions) -> list[str]:
    """Return a line for each tree after the first and each load, with the medians of its ratios to the first tree."""
    lines = []
    async with contextlib.AsyncExitStack() as stack:
        clusters = []
        for tree in trees:
            with mock.patch.dict(os.environ, PYTHONPATH=str(tree / "src")):
                clusters.append(await start_cluster("quorate", stack, QuorateSystem(has_admin=False)))
            await measure(clusters[-1], "quorate", "fill", 64, 0, options)
        for kind in options.kinds:
            for count in options.client_counts:
                rounds = [
                    [await measure(cluster, "quorate", kind, count, number, options) for cluster in clusters]
                    for number in range(options.round_count)
                ]
                for place, tree in enumerate(trees[1:], 1):
                    rate = statistics.median(one[place].load.per_second / one[0].load.per_second for one in rounds)
                    cost = statistics.median(_cost_s(one[place]) / _cost_s(one[0]) for one in rounds)
                    p99 = statistics.median(one[place].load.p99_ns / one[0].load.p99_ns for one in rounds)
                    ratios = f"rate × {rate:.2f}, CPU per request × {cost:.2f}, p99 × {p99:.2f}"
                    lines.append(f"{kind}s, {count} clients, {tree}: {ratios}")
    return lines


def _cost_s(measurement: Measurement) -> float:
    return measurement.server_cpu / measurement.load.per_second
