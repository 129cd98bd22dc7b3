"""The rule for the number of worker processes."""

import itertools
import math
import random

import pytest

from quorate.services.backlog import Backlog
from quorate.workers.scaling import Scaling

RULE = Scaling(0, 8, idle_s=60)


def counts(readings, rule=RULE):
    """Return the number of processes in each second, if each has started by the next one."""
    needed_at, found = (), []
    for now_s, backlogs in enumerate(readings):
        needed_at = rule.next(needed_at, backlogs, ready_count=len(needed_at), now_s=now_s)
        found.append(len(needed_at))
    return found


def test_processes_double_up_to_the_largest_need_and_stop_after_the_idle_time():
    busy = [[Backlog(101, 20), Backlog(3, 1)]] * 5
    assert counts(busy + [[Backlog(1, 20)]] * 61 + [[]] * 60) == [1, 2, 4, 6, 6] + [6] * 59 + [1] * 61 + [0]


def test_no_more_are_started_while_the_last_ones_start():
    assert len(RULE.next((0, 0), [Backlog(100)], ready_count=1, now_s=1)) == 2


@pytest.mark.parametrize(("due_in_s", "count"), [(-1, 1), (5, 1), (6, 0), (math.inf, 0)])
def test_delayed_work_starts_a_process_shortly_before_it_is_due(due_in_s, count):
    assert counts([[Backlog(0, due_in_s=due_in_s)]]) == [count]


@pytest.mark.parametrize(("period_s", "sleeps"), [(70, False), (120, False), (600, True)])
def test_the_last_process_stops_only_for_a_long_pause(period_s, sleeps):
    found = counts([Backlog(0, due_in_s=-now_s % period_s)] for now_s in range(1_200))
    assert (found.count(0) > 1_000, 0 in found) == (sleeps, sleeps)


def test_without_a_reading_one_process_runs_and_none_stops():
    assert counts([[], None]) == [0, 1]
    assert counts([[Backlog(2)]] * 2 + [None] * 200)[-1] == 2


@pytest.mark.parametrize("seed", range(5))
def test_any_load_keeps_the_bounds_has_a_process_and_does_not_flap(seed):
    rng = random.Random(seed)
    loads = [load for _ in range(40) for load in [rng.choice([0, 0, 1, 3, 50])] * rng.choice([1, 5, 59, 90])]
    found = counts(([Backlog(load)] for load in loads), Scaling(seed % 2, 8, 60))
    assert all(max(seed % 2, load > 0) <= count <= 8 for load, count in zip(loads, found, strict=True))
    drops = [at for at, (old, new) in enumerate(itertools.pairwise(found), 1) if new < old]
    assert drops
    assert all(min(found[at - 60 : at]) > found[at] >= max(loads[at - 59 : at + 1]) for at in drops)
