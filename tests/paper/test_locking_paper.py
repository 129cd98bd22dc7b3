"""Berenson et al. 1995, table 2: the duration of read locks determines the isolation level."""

from random import Random

import pytest

from quorate.check import txn
from quorate.lab.show.locking import history_of
from quorate.protocols.locking import LEVELS, Scheduler, Step, parse_schedule


@pytest.mark.parametrize("level", LEVELS)
def test_random_schedules_end_and_keep_their_level_but_no_stronger_one(level):
    kept = list(LEVELS)
    for rng in map(Random, range(100)):
        steps = [Step(rng.choice("rw"), number, rng.choice("xyz")) for number in rng.sample([1, 2, 3, 4] * 4, 16)]
        for number, place in {step.transaction: place for place, step in enumerate(steps)}.items():
            steps[place] = Step(rng.choice("ccca"), number)
        reports = Scheduler(level).run(steps)
        assert sorted(report.step.transaction for report in reports if not report.step.key) == [1, 2, 3, 4]
        _, findings = txn.judge_levels(history_of(reports), "rw-register", kept)
        kept = [name for name in kept if findings[name].is_valid]
    assert kept[-1] == level


@pytest.mark.parametrize(
    ("schedule", "executed"),
    [
        pytest.param("r1[x] r2[x] c2 c1", "r1 r2 c2 c1", id="readers share"),
        pytest.param("r1[x] w2[x] r3[x] c3 c2 c1", "r1 c1 w2 c2 r3 c3", id="a reader queues behind a writer"),
        pytest.param("r1[x] w2[x] w1[x] c1 c2", "r1 w1 c1 w2 c2", id="an upgrade does not queue"),
        pytest.param("r2[x] r1[x] w1[x] w2[x] c1 c2", "r2 r1 a1 w2 c2", id="the youngest is the victim"),
        pytest.param("w1[x] w2[y] w3[x] w1[y] w2[x] c1 c2 c3", "w1 w2 a2 w1 c1 w3 c3", id="one victim is enough"),
    ],
)
def test_steps_run_in_the_order_that_the_locks_allow(schedule, executed):
    steps = [
        report.step for report in Scheduler("serializable").run(parse_schedule(schedule)) if report.kind != "waits"
    ]
    assert " ".join(f"{step.action}{step.transaction}" for step in steps) == executed
