"""The soak of the demo's shop, and its judgement of growth."""

import pytest

from benchmarks.shop_soak.levels import levels
from benchmarks.shop_soak.run import soak
from benchmarks.shop_soak.samples import POSTGRESQL, Sample, Usage


def healthy_samples():
    """Return two hours in which a cache fills, the data grows, faults delay orders, and a process is replaced."""
    samples = []
    for number in range(240):
        heap_bytes = min(50 + number, 100) * 1_000_000
        processes = {pid: Usage("web", heap_bytes, 20, 4, 0) for pid in (1, 2 + number // 60)}
        sample = Sample(30 * number, 60 * number, processes, {"node-1": 120_000 * number}, 20, 50, 80)
        if number % 7 == 0:
            sample.median_ms = 100 * number
        if number % 50 == 0:
            sample.median_ms = sample.cpu_ms_per_order = None
        samples.append(sample)
    return samples


def grown(samples):
    return [level.name for level in levels(samples) if level.late > level.limit]


def test_caches_data_and_faults_are_not_growth():
    assert grown(healthy_samples()) == []


@pytest.mark.parametrize(("steps", "expected"), [([130], []), ([130, 170], ["node-1, process 9: MB of memory"])])
def test_the_memory_of_a_node_may_rise_for_one_snapshot_but_not_for_each(steps, expected):
    samples = healthy_samples()
    for number, sample in enumerate(samples):
        heap_bytes = sum(25_000_000 for step in steps if step <= number)
        sample.processes[9] = Usage("node-1", heap_bytes, 20, 4, 0)
    assert grown(samples) == expected


@pytest.mark.parametrize(("session_count", "expected"), [(30, []), (25, ["all nodes: open files"])])
def test_sessions_that_pass_a_second_port_are_not_growth_but_sockets_without_a_session_are(session_count, expected):
    samples = healthy_samples()
    for sample in samples[:150]:
        sample.processes[9] = Usage("node-1", 0, 15, 1, 0)
    for sample in samples[150:]:
        sample.processes[9] = Usage("node-1", 0, 75, 1, 0, session_count)
    assert grown(samples) == expected


def test_a_slow_growth_of_each_quantity_is_found():
    samples = healthy_samples()
    for number, sample in enumerate(samples):
        fault_count = number * 32 // 240
        sample.processes[1].heap_bytes += 2_000 * sample.order_count
        sample.processes[1].file_count += fault_count
        sample.processes[1].thread_count += fault_count
        sample.processes[9] = Usage("node-1", 0, fault_count, 0, 0)
        sample.processes.update({100 + pid: Usage("orphan", 0, 0, 0, 0) for pid in range(fault_count // 8)})
        sample.median_ms = sample.cpu_ms_per_order = 20 + sample.order_count / 200
        sample.disk_bytes["node-1"] += 20_000 * sample.order_count
        sample.processes.update({1_000 + pid: Usage(POSTGRESQL, 0, 0, 0, 0) for pid in range(number // 10)})
        sample.processes[2_000 + number] = Usage(POSTGRESQL, 5_000 * sample.order_count, 0, 0, 0)
        sample.wal_bytes = {"node-1": 0, "node-2": 2**24 * (fault_count // 4)}
    assert grown(samples) == [
        "web, process 1: MB of memory",
        "web, process 1: open files",
        "web, process 1: threads",
        "all nodes: open files",
        "processes",
        "PostgreSQL: connections and other processes",
        "PostgreSQL: MB of memory",
        "PostgreSQL: MB of WAL on the fullest node",
        "ms until an order is answered",
        "ms of processor time for an order",
        "node-1: MB on disk",
    ]


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.long
def test_a_short_soak_ends_with_right_books_and_an_equal_restore(tmp_path):
    """Its caches are still filling, so its judgement of growth is not checked."""
    lines = []
    soak(tmp_path, lines.append, length_s=180, orders_per_s=5)
    assert any("acknowledged orders exist" in line for line in lines), lines
    assert "The restored shop has the same books." in lines
