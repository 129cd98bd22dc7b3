"""The promises of the read port hold in scopes beyond the documented one, and each planted bug is found."""

import random

import pytest

from quorate.check.explore import explore, walk
from quorate.lab.explore import ExploreOptions, filled, make_explorable
from tests.searches import sized

pytestmark = pytest.mark.slow

STALE = "a statement sees every commit that was acknowledged before it"
WRITES = "no reader runs a statement on a promoted server"


def made(**options):
    return make_explorable(filled(ExploreOptions(name="postgresql-readers", **options)))


@pytest.mark.parametrize("node_count", [2, 3, 5])
@pytest.mark.parametrize("campaign_count", [0, 1])
def test_random_runs_with_cuts_and_lost_questions_keep_the_promises(node_count, campaign_count):
    options = {"proposal_count": 3, "repeat_count": 2, "lose_count": 2}
    explorable = made(node_count=node_count, campaign_count=campaign_count, **options)

    result = walk(
        explorable.system,
        explorable.properties,
        random.Random(1),
        walk_count=sized(quick=100, soak=20_000),
        step_count_max=200,
    )

    assert not result.counterexamples
    assert campaign_count or result.seen["a statement is answered"] > 90


@pytest.mark.parametrize(
    ("bug", "options", "broken"),
    [
        ("no-replay", {"campaign_count": 0}, STALE),
        ("old-answer", {"campaign_count": 0}, STALE),
        ("no-barrier", {"proposal_count": 0}, STALE),
        ("no-majority", {"node_count": 5, "campaign_count": 0}, "a majority has all that a reply shows"),
        ("no-cut", {"campaign_count": 0, "repeat_count": 1}, "no reply during a cut shows a commit from within it"),
        ("no-fence", {"proposal_count": 0}, WRITES),
        ("early-fence", {"proposal_count": 0}, WRITES),
    ],
)
def test_a_planted_bug_is_found(bug, options, broken):
    explorable = made(bug=bug, **options)

    assert list(explore(explorable.system, explorable.properties).counterexamples) == [broken]
