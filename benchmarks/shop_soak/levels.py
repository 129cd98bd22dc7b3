"""Decides whether anything has grown: compares the last quarter of the samples with the second.

The first quarter fills the caches and the repository. Medians hide the samples that a fault has disturbed.
"""

import statistics
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from benchmarks.shop_soak.samples import POSTGRESQL, Sample, Usage

_MB = 1_000_000
# Not a factor, because a leak adds the same to a small and to a large process.
_HEAP_GROWTH_MB_MAX = 10
_SNAPSHOT_MB_MAX = 45
# A web process starts its threads and their connections only when it needs them.
_COUNT_GROWTH_MAX = 8
# The speed of a shared machine varies. A cost in proportion to the orders so far would grow by 7 / 3.
_TIME_FACTOR_MAX = 1.5
# An order leaves two rows, the result of its task, and the record of its workflow.
_ORDER_BYTES = 4_000
# A node that installs a snapshot has two copies for a moment, and its state file keeps that size.
_NODE_BYTES_PER_ORDER_MAX = 3 * _ORDER_BYTES
# The log is trimmed only at checkpoints.
_DISK_SWING_MB = 10
# Three segments. PostgreSQL removes or recycles them at checkpoints.
_WAL_SWING_MB = 51
# Of all its processes. Each session fills its own caches.
_POSTGRESQL_GROWTH_MB_MAX = 30

_Measure = Callable[[Sample], float | None]


class Level(NamedTuple):
    """One quantity in the second and in the last quarter, and the most that it may be in the last."""

    name: str
    early: float
    late: float
    limit: float


def lasting_pids(samples: Sequence[Sample]) -> list[int]:
    """Return the processes that lived from the second quarter to the end."""
    judged = samples[len(samples) // 4 :]
    return [pid for pid in judged[0].processes if all(pid in sample.processes for sample in judged)]


def levels(samples: Sequence[Sample]) -> Iterator[Level]:
    """Yield each quantity that must stay level, or follow the data."""
    for pid in lasting_pids(samples):
        yield from _process_levels(samples, pid)
    early, late = _medians(samples, _node_file_count)
    yield Level("all nodes: open files", early, late, early + _COUNT_GROWTH_MAX)
    early, late = _medians(samples, lambda one: len(one.processes) - len(_postgresql_usages(one)))
    yield Level("processes", early, late, early + 1)
    yield from _postgresql_levels(samples)
    early, late = _medians(samples, lambda one: one.median_ms)
    yield Level("ms until an order is answered", early, late, early * _TIME_FACTOR_MAX)
    early, late = _medians(samples, lambda one: one.cpu_ms_per_order)
    yield Level("ms of processor time for an order", early, late, early * _TIME_FACTOR_MAX)
    for folder in samples[0].disk_bytes:
        yield _disk_level(samples, folder)


def _postgresql_levels(samples: Sequence[Sample]) -> Iterator[Level]:
    """Judge its processes together, because failovers replace them. Each connection has one."""
    early, late = _medians(samples, lambda sample: len(_postgresql_usages(sample)))
    yield Level("PostgreSQL: connections and other processes", early, late, early + _COUNT_GROWTH_MAX)
    early, late = _medians(samples, lambda sample: sum(usage.heap_bytes for usage in _postgresql_usages(sample)) / _MB)
    yield Level("PostgreSQL: MB of memory", early, late, early + _POSTGRESQL_GROWTH_MB_MAX)
    early, late = _medians(samples, lambda sample: max(sample.wal_bytes.values(), default=0) / _MB)
    yield Level("PostgreSQL: MB of WAL on the fullest node", early, late, early + _WAL_SWING_MB)


def _postgresql_usages(sample: Sample) -> list[Usage]:
    return [usage for usage in sample.processes.values() if usage.name == POSTGRESQL]


def _process_levels(samples: Sequence[Sample], pid: int) -> Iterator[Level]:
    name = f"{samples[-1].processes[pid].name}, process {pid}"
    early, late = _medians(samples, lambda one: one.processes[pid].heap_bytes / _MB)
    yield Level(f"{name}: MB of memory", early, late, early + _HEAP_GROWTH_MB_MAX + _snapshot_mb(samples, pid))
    if not _is_node(samples[-1].processes[pid]):
        early, late = _medians(samples, lambda one: one.processes[pid].file_count)
        yield Level(f"{name}: open files", early, late, early + _COUNT_GROWTH_MAX)
    early, late = _medians(samples, lambda one: one.processes[pid].thread_count)
    yield Level(f"{name}: threads", early, late, early + _COUNT_GROWTH_MAX)


def _is_node(usage: Usage) -> bool:
    return usage.name.startswith("node")


def _node_file_count(sample: Sample) -> int:
    """Count them for all nodes together, because each fault moves clients from one to another.

    A session of PostgreSQL takes two sockets in each port that it passes, and it passes one or two, depending on where
    the primary is. Those are left out here; the number of sessions has a limit of its own.
    """
    return sum(usage.file_count - 2 * usage.session_count for usage in sample.processes.values() if _is_node(usage))


def _snapshot_mb(samples: Sequence[Sample], pid: int) -> float:
    """Return the largest step in the memory of a node. The allocators keep the buffers of a snapshot for later use."""
    if not _is_node(samples[-1].processes[pid]):
        return 0
    sizes = [one.processes[pid].heap_bytes / _MB for one in samples[len(samples) // 4 :]]
    return min(_SNAPSHOT_MB_MAX, max(after - before for before, after in pairwise(sizes)))


def _disk_level(samples: Sequence[Sample], folder: str) -> Level:
    early_count, late_count = _medians(samples, lambda one: one.order_count)
    order_bytes = _ORDER_BYTES if folder == "backups" else _NODE_BYTES_PER_ORDER_MAX
    data_mb = (late_count - early_count) * order_bytes / _MB
    early, late = _medians(samples, lambda one: one.disk_bytes[folder] / _MB)
    return Level(f"{folder}: MB on disk", early, late, early + data_mb + _DISK_SWING_MB)


def _medians(samples: Sequence[Sample], measure: _Measure) -> tuple[float, float]:
    def median(part: Sequence[Sample]) -> float:
        return statistics.median(value for value in map(measure, part) if value is not None)

    quarter = len(samples) // 4
    return median(samples[quarter : 2 * quarter]), median(samples[-quarter:])
