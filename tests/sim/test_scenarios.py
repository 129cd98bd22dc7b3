"""The soak's search over the scenarios reaches each of them, and hides no failure."""

import logging

import pytest

from tests.sim import scenarios
from tests.sim.sql.row_campaign import CLUSTERS


def test_consecutive_seeds_reach_every_scenario_on_every_cluster():
    pairs = {(scenarios.scenario_of(seed), seed % len(CLUSTERS)) for seed in range(2_000)}
    assert len(pairs) == len(scenarios.SCENARIOS) * len(CLUSTERS)


def test_a_copy_that_differs_fails_its_seed_although_it_is_repaired(monkeypatch):
    def scrub(_seed, _monkeypatch):
        logging.getLogger("quorate.healing").error("its copy of group 1 differs from that of the majority")

    monkeypatch.setitem(scenarios.SCENARIOS, "healing", scrub)
    with pytest.raises(AssertionError, match="group 1 differs"):
        scenarios.run_seed("healing", 1)


@pytest.mark.real
@pytest.mark.slow
def test_a_search_continues_and_names_the_seed_that_fails(tmp_path, monkeypatch, capsys):
    results = tmp_path / "results"
    options = ["--first=1", "--on=local:1", f"--results={results}"]
    assert scenarios.main([*options, "--only=founding"]) == 0
    # The worker does not know the second scenario.
    monkeypatch.setattr(scenarios, "scenario_of", {1: "founding", 2: "absent"}.get)
    assert scenarios.main([*options, "--seeds=2"]) == 1
    assert "--only absent --first 2\n\n1 seeds passed, 1 failed" in capsys.readouterr().out
    assert results.read_text().count("founding") == 1
