"""Byzantine nodes in campaigns and in the explorer."""

import pytest

from quorate.check.explore import explore
from quorate.kernel import seconds
from quorate.kernel.errors import UsageError
from quorate.lab.campaigns import SimOptions, check_design, run_one
from quorate.lab.explore import ExploreOptions, filled, make_explorable
from tests.searches import sized


def kind_of(design, node_count, liar_count, seed):
    counts = {"node_count": node_count, "liar_count": liar_count}
    return run_one(SimOptions(seed=seed, level="core", design=design, span=seconds(3), **counts)).kind


@pytest.mark.slow
@pytest.mark.parametrize(
    ("design", "seeds"), [("pbft:checkpoint=2", range(1, sized(quick=3, soak=6))), ("honeybadger:checkpoint=2", [3])]
)
def test_one_liar_of_four_harms_neither_safety_nor_progress(design, seeds):
    assert {kind_of(design, 4, 1, seed) for seed in seeds} == {""}


@pytest.mark.slow
@pytest.mark.parametrize(("design", "node_count", "liar_count", "first"), [("raft", 3, 1, 5), ("pbft", 4, 2, 3)])
def test_one_liar_too_many_breaks_agreement(design, node_count, liar_count, first):
    assert "invariant" in (kind_of(design, node_count, liar_count, seed) for seed in range(first, 40))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("design", "node_count", "liar_count"), [("pbft", 4, 2), pytest.param("raft", 3, 1, marks=pytest.mark.long)]
)
def test_the_explorer_finds_the_fork(design, node_count, liar_count):
    options = ExploreOptions(
        name=design, node_count=node_count, liar_count=liar_count, lies="equivocation", proposal_count=2, quiet=(2, 3)
    )
    found = make_explorable(filled(options))
    agreement = [one for one in found.properties if one.name == "one entry per index"]
    assert explore(found.system, agreement, order="depth").counterexamples


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("pbft", ("core",), 3, None), r"3f\+1 nodes, so at least 4, got 3"),
        (("pbft:checkpoint=0", ("core",), 4, None), "between 1 and 64"),
        (("pbft", ("loop",), 4, None, 1), "needs --level core"),
        (("raft", ("core",), 3, None, 2), "two honest nodes"),
    ],
)
def test_impossible_runs_are_refused(arguments, message):
    with pytest.raises(UsageError, match=message):
        check_design(*arguments)
