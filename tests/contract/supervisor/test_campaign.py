"""Drawn incidents, with their victims and overlaps, break no invariant of the real PostgreSQL."""

import pytest

from tests.contract.supervisor.campaign.incidents import ACTIONS
from tests.contract.supervisor.campaign.plans import KINDS, generate
from tests.contract.supervisor.campaign.rounds import run

pytestmark = [pytest.mark.real, pytest.mark.slow]

# Deleted WAL, a killed server, and an older copy that meets a standby which is behind.
QUICK_SEED = 6660


def test_each_kind_has_an_action():
    assert ACTIONS.keys() == KINDS.keys()


def test_three_rounds_break_no_invariant(programs):
    failure = run(generate(QUICK_SEED, 3), programs)

    assert not failure, failure


@pytest.mark.long
@pytest.mark.parametrize("offset", range(0, len(KINDS), 6))
def test_no_kind_of_incident_breaks_an_invariant(programs, offset):
    """Six rounds stay within the time limit of a test."""
    names = list(KINDS)[offset : offset + 6]

    failure = run(generate(offset, len(names), names), programs)

    assert not failure, failure
