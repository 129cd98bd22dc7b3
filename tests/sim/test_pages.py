"""The complete server with pages of four elements, under all faults."""

import pytest

from quorate.lab.campaigns import SimOptions
from quorate.lab.campaigns.server_run import run_loop
from tests.searches import search


@pytest.mark.slow
@pytest.mark.parametrize("seed", search(range(60), quick_count=2))
def test_paged_collections_survive_faults(seed):
    """Replies equal those of whole collections; at the end all replicas have the same rows, and no page has leaked."""
    outcome = run_loop(SimOptions(seed=seed), {"has_tiny_pages": True})
    assert not outcome.is_failed, outcome.sentence
