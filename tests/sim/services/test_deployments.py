"""The campaign that deploys, stops and kills workers under contention, and the bugs that it must find."""

import pytest

from quorate.base.common.queue_messages import Declared, Limit
from quorate.client.contention import Contender
from quorate.kernel import seconds
from quorate.lab.campaigns import SimOptions, run_one
from quorate.node.store.queues.dispatch import Dispatch
from quorate.node.store.queues.limits import Groups
from quorate.services.workflows.activation import Activation
from quorate.services.workflows.attempts import Running
from quorate.services.workflows.interpreter import Interpreter
from tests.searches import search

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", search(range(2, 62), quick_count=2))
def test_no_healthy_run_or_job_fails_is_undone_or_takes_effect_twice(seed):
    outcome = run_one(SimOptions(seed=seed, level="workers", span=seconds(4 if seed <= 3 else 0)))

    assert not outcome.is_failed, f"{outcome.options.command}: {outcome.kind}: {outcome.sentence}"
    assert outcome.operations["ok"] >= 16


def count_a_stop_as_a_crash(original, self, call, **_options):
    return original(self, call, is_interrupted=False)


async def forget_the_outcome_at_a_stop(original, self, tx, event, *, is_deferred):
    if is_deferred and event.type == "succeeded":
        event = self._interpreter.pending[event.path]._event("delayed", delay_s=0.0)
    await original(self, tx, event, is_deferred=is_deferred)


def clear_undeclared_limits(original, self, step, declared=None):
    return original(self, step, declared or Declared(Limit(), Limit()))


# Name → the method, its replacement, which also gets the original, and a part of the expected failure.
BUGS = {
    "a stop uses an attempt": (Running, "outcome", count_a_stop_as_a_crash, "undone|Interrupted"),
    "a stop repeats a step that has succeeded": (Activation, "_store", forget_the_outcome_at_a_stop, "has happened"),
    "a conflict uses an attempt": (Contender, "may_repeat", lambda *_: False, "Conflict"),
    "a typo fails the run": (Interpreter, "_report_new", lambda *_: None, "NameError|was undone|have not ended"),
    "old runs take the new path": (Interpreter, "patched", lambda *_: True, "Mismatch|have not ended"),
    "a plain worker clears the limits": (Dispatch, "step", clear_undeclared_limits, "limits allow"),
    "a group does not count its jobs": (Groups, "start", lambda *_: None, "limits allow"),
    "a cancelled job returns": (Dispatch, "is_cancelled", lambda *_: False, "cancelled"),
    "a dead worker keeps its jobs": (Dispatch, "leave", lambda *_: None, "have not ended"),
}


@pytest.mark.long
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found(name, monkeypatch):
    kind, method, replacement, expected = BUGS[name]
    original = getattr(kind, method)
    monkeypatch.setattr(kind, method, lambda *args, **options: replacement(original, *args, **options))

    outcomes = (run_one(SimOptions(seed=seed, level="workers")) for seed in (6, 9, 4, 12, 1, 2))
    sentence = next((outcome.sentence for outcome in outcomes if outcome.is_failed), "no run has failed")

    assert any(part in sentence for part in expected.split("|")), sentence
