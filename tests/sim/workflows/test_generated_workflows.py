"""Generated workflows under pairs of faults, judged by a model of the manual."""

import json

import pytest

from tests.releases.trees import ROOT, SEVENTH, run_python, source_tree
from tests.searches import search
from tests.sim.workflows.plans import FEATURES, PAIRS
from tests.sim.workflows.trial import run_trial

pytestmark = pytest.mark.slow

# The rules that release 0.6.0 breaks, each with a seed that shows it.
KNOWN_FAULTS = {
    "receipt": 1,
    "cancel of a paused run": 44,
    "cancel": 43,
    "patch": 130,
    "deadline": 119,
    "signal": 89,
    "outage": 23,
    "typo": 152,
}


@pytest.mark.parametrize("seed", search(range(1, 1 + len(PAIRS) * len(FEATURES)), quick_count=1))
def test_generated_runs_keep_the_rules(seed):
    assert run_trial(seed) == []


@pytest.mark.long
@pytest.mark.parametrize("rule", KNOWN_FAULTS)
def test_a_seed_that_breaks_a_rule_on_the_last_release_keeps_it_now(rule):
    arguments = ("-m", "tests.sim.workflows.trial", str(KNOWN_FAULTS[rule]))
    _, broken = json.loads(run_python(source_tree(SEVENTH), *arguments, cwd=ROOT, timeout=300))
    assert rule in dict(broken)
    assert run_trial(KNOWN_FAULTS[rule]) == []
