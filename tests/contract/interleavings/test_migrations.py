"""Transactions beside an open migration have the results and waits that they have on PostgreSQL."""

import pytest

from tests.contract.interleavings.migrations import MigrationComparison, generate
from tests.contract.interleavings.test_through_port import play_all
from tests.searches import search
from tests.sim.sql.small_limits import lower_limits

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.usefixtures("patched_once")]


def kinds_of(seeds, postgres):
    scenarios = list(map(generate, seeds))
    pairs = zip(scenarios, play_all(scenarios), strict=True)
    return [MigrationComparison(scenario, moves, postgres).kinds() for scenario, moves in pairs]


@pytest.mark.parametrize("first", search(range(0, 600, 30), quick_count=1))
def test_random_migrations_differ_only_as_documented(postgres, monkeypatch, first):
    if first % 60 == 0:
        lower_limits(monkeypatch)
    assert kinds_of(range(first, first + 30), postgres).count([]) >= 22
