"""Transactions that pack their locks and follow other commits wait and fail as in PostgreSQL."""

import pytest

from quorate.kernel import marks
from quorate.sqlcore import messages
from tests.contract.interleavings.test_interleavings import compare_seeds
from tests.searches import search
from tests.sim.sql.small_limits import lower_limits

pytestmark = [pytest.mark.real, pytest.mark.usefixtures("patched_once")]


@pytest.mark.parametrize("first", search(range(0, 600, 50), quick_count=1))
def test_random_interleavings_differ_only_as_documented(postgres, monkeypatch, first):
    row_count_max = messages.ROW_COUNT_MAX
    lower_limits(monkeypatch)
    monkeypatch.setattr(messages, "ROW_COUNT_MAX", row_count_max)  # it also limits the search for rows in the way
    with marks.expect("sql: locks were packed"), marks.expect("sql: a long transaction followed other commits"):
        compare_seeds(postgres, first, 50)
