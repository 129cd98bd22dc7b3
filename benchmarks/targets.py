"""One table of Quorate beside what users would pick instead, with a target for each row."""

import contextlib
import os
import platform
import statistics
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.bare import BareSystem
from benchmarks.distance import start_cluster
from benchmarks.etcd import etcd_rows
from benchmarks.felt import compare_single_workflows, compare_sync_calls
from benchmarks.hot_keys import compare_hot_keys
from benchmarks.services import measure_jobs, measure_locks
from benchmarks.timing import Paired
from quorate.lab.bench.comparison import BenchOptions, BenchResult, measure
from quorate.lab.processes import NotInstalled, program

Comparison = Callable[[], Awaitable[Sequence[Paired | str]]]
"""Returns its rows; a text says why a row is left out."""

_HEADER: Final = (
    "| work | peer | ratio | target | Quorate per s | peer per s | p99 ms, Quorate | p99 ms, peer |\n"
    "|---|---|--:|--:|--:|--:|--:|--:|"
)
_PEERS: Final = {"etcd": ("etcd", "etcd"), "redis": ("redis-server", "Redis, `WAIT 1`")}
"""The program and the title of each."""


async def _compare_redis_port(
    peer: str, kind: str, client_counts: Sequence[int], round_count: int, *, is_bare: bool
) -> list[Paired]:
    server, title = _PEERS[peer]
    program(server, package=f"{peer}-server")
    options, names = BenchOptions(measure_s=1.2), ("quorate", peer)
    result = BenchResult(options=options, systems=names)
    async with contextlib.AsyncExitStack() as stack:
        ours = await start_cluster("quorate", stack, BareSystem() if is_bare else None)
        clusters = {"quorate": ours, peer: await start_cluster(peer, stack)}
        for name in names:
            await measure(clusters[name], name, "fill", 64, 0, options)
        for count in client_counts:
            for number in range(round_count):
                for name in names:
                    result.measurements.append(await measure(clusters[name], name, kind, count, number, options))
    rows = []
    for count in client_counts:
        sides = [[one.load for one in result.of(name, kind, count)] for name in names]
        our_rate, their_rate = (statistics.median(load.per_second for load in side) for side in sides)
        our_p99, their_p99 = (statistics.median(load.p99_ns / 1e6 for load in side) for side in sides)
        work = f"{'writes' if kind == 'write' else 'linearizable reads'}, {count} client{'s' * (count > 1)}"
        work += ", bare nodes" * is_bare
        ratio = statistics.median(result.ratios(peer, kind, count))
        rows.append(Paired(work, title, ratio, (our_rate, their_rate), (our_p99, their_p99)))
    return rows


async def _compare_etcd_port(round_count: int) -> list[Paired]:
    return [
        Paired(
            f"etcd port, {row.method}, {row.depth} calls",
            "etcd",
            row.ratio,
            (row.ours.per_second, row.theirs.per_second),
            (row.ours.p99_ms, row.theirs.p99_ms),
        )
        for row in await etcd_rows(round_count)
    ]


async def _compare_hot_key(round_count: int) -> list[Paired]:
    [row] = await compare_hot_keys(round_count=round_count)
    rates, p99_ms = (row.ranges.per_second, row.default.per_second), (row.ranges.p99_ms, row.default.p99_ms)
    return [Paired("`INCR` on one key in ranges, processor time", "the default keyspace", row.ratio, rates, p99_ms)]


def port_comparisons(round_count: int, *, is_bare: bool = False) -> dict[str, tuple[Comparison, Sequence[str]]]:
    """Return the comparisons of the Redis port. With `is_bare`, the nodes of `bare.py` stand in for Quorate."""
    port = partial(_compare_redis_port, round_count=round_count, is_bare=is_bare)
    return {
        "writes-redis": (partial(port, "redis", "write", (1, 64, 256)), ["1.0", "1.4", "1.4"]),
        "writes-etcd": (partial(port, "etcd", "write", (64, 256)), ["4.5", "4.5"]),
        "reads-etcd": (partial(port, "etcd", "read", (64, 256)), ["4.5", "4.5"]),
    }


def comparisons(round_count: int, dbos: Path | None) -> dict[str, tuple[Comparison, Sequence[str]]]:
    """Return each comparison by its name, with the targets of its rows."""
    return {
        "sync": (partial(compare_sync_calls, round_count), ["1.0", "1.0"]),
        **port_comparisons(round_count),
        "etcd-port": (partial(_compare_etcd_port, round_count), ["1.0", "1.0"]),
        "jobs": (partial(measure_jobs, round_count), ["0.6", "1.5"]),
        "locks": (partial(measure_locks, round_count), ["1.0"]),
        "workflows": (partial(compare_single_workflows, dbos, round_count), ["2.5"]),
        "hot-key": (partial(_compare_hot_key, round_count), ["at most 5"]),
    }


def to_line(row: Paired, target: str) -> str:
    """Return a row of the table. The target is marked if the ratio, as it is shown, misses it."""
    ratio, bound = round(row.ratio, 2), float(target.rsplit(maxsplit=1)[-1])
    is_met = ratio <= bound if target.startswith("at most") else ratio >= bound
    rates = [f"{rate:,.0f}" for rate in row.per_second]
    p99s = [f"{ms:.2f}" if ms < 1 else f"{ms:.1f}" for ms in row.p99_ms] if row.p99_ms else ["", ""]
    cells = [row.work, row.peer, f"{ratio:.2f}", target if is_met else f"{target}, missed", *rates, *p99s]
    return f"| {' | '.join(cells)} |"


async def measure_targets(chosen: dict[str, tuple[Comparison, Sequence[str]]]) -> AsyncIterator[str]:
    """Yield the lines of a Markdown table, and then why comparisons were left out."""
    machine = f"{platform.system()} on {platform.machine()}, {os.cpu_count()} cores"
    yield f"{machine}, Python {platform.python_version()}\n\n{_HEADER}"
    left_out = []
    for name, (compare, targets) in chosen.items():
        try:
            rows = await compare()
        except (NotInstalled, ModuleNotFoundError) as cause:
            rows = [f"{name} is left out: {cause}"]
        for row, target in zip(rows, targets, strict=False):
            if isinstance(row, str):
                left_out.append(row)
            else:
                yield to_line(row, target)
    for line in left_out:
        yield f"\n{line}"
