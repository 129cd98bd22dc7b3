"""The depth of pipelines follows the time that applying takes."""

import pytest

from quorate.kernel import milliseconds
from quorate.node.replication.pace import DEPTH_MIN, UNLIMITED, WORK_TIME, Pace


def load(pace, *, cost_us, replication_ms=1, client_count=8, batch_count=200):
    """Apply the batches of clients that have 1,000 writes each; return the work of the last batch."""
    for _ in range(batch_count):
        callers = [*range(client_count)] * min(pace.depth, 1_000)
        pace.note(callers, milliseconds(replication_ms), work_ns := len(callers) * cost_us * 1_000)
    return work_ns


@pytest.mark.parametrize(("cost_us", "client_count"), [(20, 1), (20, 8), (200, 1), (100, 8)])
def test_a_batch_takes_about_the_work_time(cost_us, client_count):
    assert 0.7 < load(Pace(), cost_us=cost_us, client_count=client_count) / WORK_TIME <= 1


def test_one_slow_batch_is_enough_and_the_depth_has_a_minimum():
    load(pace := Pace(), cost_us=5_000, batch_count=1)
    assert pace.depth == DEPTH_MIN


def test_a_distant_majority_allows_larger_batches():
    assert load(Pace(), cost_us=20, replication_ms=100) == pytest.approx(milliseconds(50), rel=0.05)


def test_the_depth_grows_slowly_unless_writes_have_become_much_cheaper():
    load(pace := Pace(), cost_us=100)
    depth = pace.depth
    load(pace, cost_us=50, batch_count=50)
    assert depth <= pace.depth < 1.2 * depth
    load(pace, cost_us=1)
    assert pace.depth >= 25 * depth


def test_clients_without_pipelines_change_nothing_and_a_quiet_second_lifts_the_limit():
    pace = Pace()
    pace.note(range(500), 0, milliseconds(500))
    assert pace.depth == UNLIMITED
    load(pace, cost_us=100)
    depths = [pace.look() or pace.depth for _ in range(5)]
    assert depths == [10, 10, 10, 10, UNLIMITED]
