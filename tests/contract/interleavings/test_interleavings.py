"""Interleaved transactions have the results, waits, errors and final rows that they have on a real PostgreSQL server."""

import collections

import pytest

from tests.contract.interleavings import differences
from tests.contract.interleavings.differences import Comparison
from tests.contract.interleavings.scenarios import (
    READ_COMMITTED,
    REPEATABLE_READ,
    SERIALIZABLE,
    generate,
    play,
    written,
)
from tests.contract.interleavings.simulated import play_all
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

ADD = "UPDATE items SET v = v + 1 WHERE id ="
SAME = {
    "a row that was deleted during the wait does not stay locked": written(
        READ_COMMITTED, "items", "A DELETE FROM items WHERE id = 1", f"B {ADD} 1", f"C {ADD} 1"
    ),
    "a row that no longer matches stays locked": written(
        READ_COMMITTED, "items", f"A {ADD} 1", f"B {ADD} 1 AND v = 10", "A COMMIT", f"C {ADD} 1"
    ),
    "a waiter does not overtake one that waits for its next row": written(
        READ_COMMITTED, "items", "A UPDATE items SET v = 0", f"B {ADD} 3", "C DELETE FROM items", "A ROLLBACK"
    ),
    "a statement does not wait for a key that it no longer needs": written(
        READ_COMMITTED,
        "items",
        "A DELETE FROM items WHERE id = 1",
        "B INSERT INTO items VALUES (4, 0, 0)",
        "C UPDATE items SET id = 4 WHERE id = 1",
    ),
    "a statement does not wait with the keys of a run on an old version": written(
        READ_COMMITTED,
        "items",
        f"B {ADD} 3",
        "A UPDATE items SET kind = 1 WHERE id = 1",
        "A COMMIT",
        f"C {ADD} 2",
        "B SELECT * FROM items WHERE kind = 0 ORDER BY id LIMIT 1 FOR UPDATE",
        f"C {ADD} 1",
    ),
    "an update waits for its own row before it reports a duplicate": written(
        READ_COMMITTED, "users", "A DELETE FROM users WHERE id = 1", "B UPDATE users SET code = 2 WHERE id = 1"
    ),
    "the writer of a freed value does not wait for the next holder of its former row": written(
        READ_COMMITTED,
        "users",
        "A UPDATE users SET code = 7 WHERE id = 2",
        "B UPDATE users SET v = 1 WHERE id = 2",
        "C UPDATE users SET code = 2 WHERE id = 1",
    ),
    "an upsert does not keep a row that has lost the value during the wait": written(
        READ_COMMITTED,
        "users",
        "A UPDATE users SET code = 7 WHERE id = 2",
        "B INSERT INTO users (id, code) VALUES (6, 2) ON CONFLICT (code) DO UPDATE SET v = 1",
        "A COMMIT",
        "C UPDATE users SET v = 1 WHERE id = 2",
    ),
    "a deadlock over two parents is found while a third transaction has updated them": written(
        READ_COMMITTED,
        "parents owned",
        "B INSERT INTO owned VALUES (5, 2, 0)",
        "C INSERT INTO owned VALUES (6, 3, 0)",
        "A UPDATE parents SET v = 1",
        "B DELETE FROM parents WHERE id = 3",
        "C DELETE FROM parents WHERE id = 2",
    ),
    "a waiter for a parent does not stop the inserter of a child from updating it": written(
        READ_COMMITTED,
        "parents checked",
        "A INSERT INTO checked VALUES (5, 2, 0)",
        "B SELECT * FROM parents WHERE id = 2 FOR UPDATE",
        "A UPDATE parents SET v = 1 WHERE id = 2",
    ),
    "FOR KEY SHARE returns current values": written(
        READ_COMMITTED,
        "parents",
        "A SELECT * FROM parents WHERE id = 2",
        "B UPDATE parents SET v = 1 WHERE id = 1",
        "B COMMIT",
        "A SELECT * FROM parents WHERE id = 1 FOR KEY SHARE",
    ),
    "a cascade that misses a new child can be repeated": written(
        REPEATABLE_READ, "parents owned", "A INSERT INTO owned VALUES (5, 2, 0)", "B DELETE FROM parents WHERE id = 2"
    ),
    "an insert that has looked for its key can be repeated": written(
        SERIALIZABLE,
        "items",
        *(
            f"{one} INSERT INTO items SELECT 4, 0, 0 WHERE NOT EXISTS (SELECT 1 FROM items WHERE id = 4)"
            for one in "AB"
        ),
    ),
    "what was read before ROLLBACK TO still counts": written(
        SERIALIZABLE,
        "items",
        "B SAVEPOINT s",
        "B SELECT v FROM items WHERE id = 1 FOR UPDATE",
        "B ROLLBACK TO s",
        f"B {ADD} 2",
        "A SELECT v FROM items WHERE id = 2",
        f"A {ADD} 1",
    ),
    "a result from before ROLLBACK TO may still hold": written(
        SERIALIZABLE,
        "items",
        f"B {ADD} 1",
        "B SAVEPOINT s",
        f"B {ADD} 1",
        "B SELECT v FROM items WHERE id = 1",
        "B ROLLBACK TO s",
        f"A {ADD} 2",
    ),
}
DIFFERENT = {
    differences.RUNS_AGAIN: written(
        READ_COMMITTED, "items", "A UPDATE items SET v = v + 10", "B DELETE FROM items WHERE v = 20"
    ),
    differences.FREED_KEY: written(
        REPEATABLE_READ, "items", "A DELETE FROM items WHERE id = 1", "B INSERT INTO items VALUES (1, 0, 0)"
    ),
    differences.BUSY_CHILD: written(
        READ_COMMITTED, "parents checked", "A UPDATE checked SET v = 1", "B DELETE FROM parents WHERE id = 1"
    ),
    differences.OTHER_ERROR: written(
        REPEATABLE_READ, "items", f"C {ADD} 3", f"A {ADD} 1", "A COMMIT", f"B {ADD} 1", f"C {ADD} 1"
    ),
    differences.CHANGED_RESULT: written(SERIALIZABLE, "items", "B SELECT * FROM items", f"A {ADD} 1", f"B {ADD} 2"),
    differences.NO_FALSE_ALARM: written(
        SERIALIZABLE,
        "items",
        "A SELECT sum(kind) FROM items",
        "B SELECT sum(kind) FROM items",
        f"A {ADD} 1",
        f"B {ADD} 2",
    ),
}


def kinds_of(scenarios, postgres, keyspace="", dialect="sqlite"):
    """Return the kinds of differences in each scenario. Raise AssertionError for one that is not documented."""
    pairs = zip(scenarios, play_all(scenarios, keyspace, dialect), strict=True)
    return [Comparison(scenario, moves, postgres).kinds() for scenario, moves in pairs]


def compare_seeds(postgres, first, count=100, keyspace=""):
    found = kinds_of([generate(seed) for seed in range(first, first + count)], postgres, keyspace)
    print(dict(collections.Counter(kind for kinds in found for kind in set(kinds) or ["same"])))
    assert found.count([]) >= 0.8 * count, "documented differences are rare"


@pytest.mark.parametrize("first", search(range(0, 2_500, 100), quick_count=2))
def test_random_interleavings_differ_only_as_documented(postgres, first):
    compare_seeds(postgres, first)


@pytest.mark.parametrize("first", search(range(10_000, 10_500, 50), quick_count=1))
def test_that_holds_in_ranges_too(postgres, first):
    compare_seeds(postgres, first, 50, "shop")


@pytest.mark.parametrize("name", SAME)
def test_a_rare_interleaving_has_no_difference(postgres, name):
    assert kinds_of([SAME[name]], postgres) == [[]]


def test_an_example_of_a_documented_difference_gets_its_kind(postgres):
    assert kinds_of(DIFFERENT.values(), postgres) == [[kind] for kind in DIFFERENT]


def test_postgresql_agrees_with_itself(postgres):
    for scenario in map(generate, range(30)):
        assert not Comparison(scenario, play(scenario, postgres), postgres).kinds()
