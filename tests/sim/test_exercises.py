"""Clients of a campaign that check their own keys: they make progress, and the correct system passes."""

import pytest

from quorate.lab.campaigns.exercises import NAMES
from quorate.lab.campaigns.options import SimOptions
from quorate.lab.campaigns.server_run import run_loop
from tests.searches import search


@pytest.mark.slow
@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize("seed", search(range(1, 4), quick_count=1))
def test_the_correct_system_passes_an_exercise_under_faults(name: str, seed: int) -> None:
    """The bugs that each of them must catch are in the museum (`derived.py`)."""
    outcome = run_loop(SimOptions(seed=seed), {"exercises": (name,), "has_chores": False})

    assert not outcome.is_failed, f"seed {seed}: {outcome.kind}: {outcome.sentence}"
