"""A locking clause on a view locks the same rows as on PostgreSQL."""

import random

import pytest

from quorate.sql.concurrent.plans import Planner
from tests.contract.interleavings.scenarios import READ_COMMITTED, REPEATABLE_READ, Scenario, filled, interleaved
from tests.contract.interleavings.test_interleavings import kinds_of
from tests.searches import search
from tests.sim.sql.test_planted_bugs import plant

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

VIEWS = {
    "whole": "AS SELECT * FROM items",
    "renamed": "(v, id) AS SELECT v + 1, id FROM items WHERE id > 1",
    "nested": "AS SELECT r.id, 2 * r.v AS v FROM renamed r",
    "joined": "AS SELECT a.id, b.v FROM items a JOIN whole b ON b.id = a.id",
}
# PostgreSQL locks all rows of such a view if the query sorts them again.
SORTED = {"sorted": "AS SELECT id, v FROM items ORDER BY id DESC"}
STATEMENTS = [
    "SELECT * FROM sorted LIMIT 1 FOR UPDATE SKIP LOCKED",
    "UPDATE items SET v = v + {n} WHERE id = {id}",
    "UPDATE items SET v = {n} WHERE id = {id} RETURNING v",
    "SELECT * FROM {view} WHERE id = {id} {lock} {wait}",
    "SELECT {view}.v FROM {view} WHERE id = {id} FOR UPDATE OF {view}",
    "SELECT s.id FROM {view} AS s ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED",
    "SELECT s.v FROM {view} s, items i WHERE s.id = {id} AND i.id = 1 FOR SHARE OF s",
    "UPDATE items SET v = {n} WHERE id IN (SELECT id FROM {view} WHERE id = {id} FOR UPDATE {wait}) RETURNING v",
]


class WithViews(Scenario):
    def session_setup(self, *, is_postgresql):
        drops = [f"DROP VIEW IF EXISTS {name}" for name in reversed(VIEWS | SORTED)]
        return [*drops, *(f"CREATE TEMP VIEW {name} {rest}" for name, rest in (VIEWS | SORTED).items())]


def generate(seed):
    rng = random.Random(seed)
    numbers = iter(range(5, 100))
    programs = [
        [filled(form, rng, n=next(numbers), view=rng.choice(list(VIEWS))) for form in rng.choices(STATEMENTS, k=count)]
        for count in (4, 3)
    ]
    return WithViews(
        f"seed {seed}", rng.choice([READ_COMMITTED, REPEATABLE_READ]), ["items"], interleaved(programs, rng)
    )


@pytest.mark.parametrize("dialect", search(["postgresql", "sqlite"], quick_count=1))
@pytest.mark.parametrize("first", search(range(0, 300, 15), quick_count=1))
def test_random_interleavings_differ_only_as_documented(postgres, first, dialect):
    assert kinds_of([*map(generate, range(first, first + 15))], postgres, "", dialect).count([]) >= 11


@pytest.mark.long
def test_the_generator_finds_a_view_that_locks_nothing(postgres, monkeypatch):
    plant(monkeypatch, Planner._new_plan, "if rewrite.views:", "if False:")
    with pytest.raises(AssertionError, match="differs"):
        test_random_interleavings_differ_only_as_documented(postgres, 0, "sqlite")
