"""The time of lookups in every placement, compared with uhashring. Other figures: `quorate lab placement compare`."""

import importlib

from benchmarks.timing import BenchRow, time_each
from quorate.lab.compare import lookup_ns, placements


def run(*, node_count: int = 100, key_count: int = 1_000_000) -> list[BenchRow]:
    """Time single and batch lookups of every placement, and of uhashring if it is installed."""
    rival_ns = _uhashring_ns(node_count)
    rival = "" if rival_ns is None else "uhashring"
    rows = []
    for name, placement in placements(node_count):
        single_ns, batch_ns = lookup_ns(placement, key_count)
        rows.append(BenchRow(f"{name}, one", single_ns, rival, rival_ns))
        rows.append(BenchRow(f"{name}, batch", batch_ns, rival, rival_ns))
    return rows


def _uhashring_ns(node_count: int) -> float | None:
    try:
        uhashring = importlib.import_module("uhashring")
    except ImportError:
        return None
    ring = uhashring.HashRing(nodes=[str(node) for node in range(1, node_count + 1)])
    return time_each(ring.get_node, [f"key {number}" for number in range(5_000)])
