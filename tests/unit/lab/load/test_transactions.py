"""The workload of transactions: its verdict, and its count of lost commits."""

import random

import pytest

from quorate.check import BUDGET_DEFAULT
from quorate.kernel import errors
from quorate.lab.load import WORKLOADS, Recorder


def judged(*, lost_at=None, is_acknowledged=True):
    """Run 60 transactions one after another. The first that appends after `lost_at` has no effect."""
    workload = WORKLOADS["transactions"](random.Random(1), key_count=3, operation_count_max=20)
    recorder, lists = Recorder(), {}

    def run(intent, process, *, may_be_lost=False):
        call = recorder.invoke(process=process, worker=0, f=intent.f, key=intent.key, value=intent.value)
        is_lost = may_be_lost and call.is_update
        seen, results = dict(lists) if is_lost else lists, []
        for function, key, element in intent.value:
            if function == "append":
                seen[key] = [*seen.get(key, []), element]
            results.append((function, key, seen.get(key, []) if function == "r" else element))
        if is_lost and not is_acknowledged:
            recorder.failed(call, errors.TimedOut("no answer"))
        else:
            recorder.ok(call, results)
        return is_lost

    for number in range(60):
        if run(workload.next(), number, may_be_lost=lost_at is not None and number >= lost_at):
            lost_at = None
    for key in workload.keys:
        run(workload.final_read(key), 60)
    return workload.judge(recorder.history(), BUDGET_DEFAULT)


@pytest.mark.parametrize("options", [{}, {"lost_at": 30, "is_acknowledged": False}])
def test_a_serial_history_is_valid_also_without_a_commit_whose_outcome_is_unknown(options):
    finding = judged(**options)
    assert finding.verdict == "valid"
    assert ". 0 of " in finding.explanation


@pytest.mark.parametrize("lost_at", [0, 30, 57])
def test_a_lost_commit_is_refuted_and_counted(lost_at):
    finding = judged(lost_at=lost_at)
    assert finding.verdict == "invalid"
    assert ". 1 of " in finding.explanation
