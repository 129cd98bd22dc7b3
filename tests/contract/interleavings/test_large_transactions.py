"""Transactions that pack their locks and follow other commits wait and fail as in PostgreSQL."""

import pytest

from quorate.kernel import marks
from quorate.sqlbase.core import messages
from tests.contract.interleavings.postgres import RUNS_AGAIN
from tests.contract.interleavings.scenarios import READ_COMMITTED, written
from tests.contract.interleavings.test_interleavings import compare_seeds, kinds_of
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


@pytest.mark.parametrize(("large_row_count", "kinds"), [(3, []), (1, [RUNS_AGAIN])])
def test_after_a_wait_only_the_remaining_rows_stay_locked(postgres, monkeypatch, large_row_count, kinds):
    """If A is large too, its commit does not list its rows, and B also releases the one that no longer matches."""
    lower_limits(monkeypatch, large_row_count)
    steps = [
        "A DELETE FROM items WHERE id = 1",
        "A UPDATE items SET v = 99 WHERE id = 2",
        "B UPDATE items SET kind = 7 WHERE v < 50",
        "A COMMIT",
        "C INSERT INTO items VALUES (1, 0, 0)",
        "C SELECT id FROM items ORDER BY id FOR UPDATE SKIP LOCKED",
    ]
    assert kinds_of([written(READ_COMMITTED, "items", *steps)], postgres) == [kinds]
