"""A statement locks the rows that it locks in PostgreSQL, also those that it neither changes nor returns."""

import random

import pytest

from tests.contract.interleavings import unchanged_rows
from tests.contract.interleavings.scenarios import READ_COMMITTED, REPEATABLE_READ, filled, generate, written
from tests.contract.interleavings.test_interleavings import kinds_of
from tests.searches import search

pytestmark = [
    pytest.mark.real,
    pytest.mark.slow,
    pytest.mark.usefixtures("patched_once"),
    pytest.mark.parametrize("dialect", ["sqlite", "postgresql"]),
]

# Together these show the strength of the lock on each row.
PROBES = [
    "B SELECT id FROM parents ORDER BY id FOR KEY SHARE SKIP LOCKED",
    "B SELECT id FROM parents ORDER BY id FOR UPDATE SKIP LOCKED",
    "B SELECT id FROM items ORDER BY id FOR SHARE SKIP LOCKED",
    "B SELECT id FROM items ORDER BY id FOR UPDATE SKIP LOCKED",
]
FORMS = unchanged_rows.UPSERTS + unchanged_rows.KEYS + unchanged_rows.OFFSETS + unchanged_rows.SUBQUERIES


def probed(seed):
    rng = random.Random(seed)
    return [written(READ_COMMITTED, "items parents", f"A {filled(form, rng, n=5)}", *PROBES) for form in FORMS]


@pytest.mark.parametrize("seed", search(range(10), quick_count=1))
def test_each_form_locks_the_same_rows(postgres, dialect, seed):
    assert not any(kinds_of(probed(seed), postgres, dialect=dialect))


@pytest.mark.parametrize("first", search(range(0, 600, 60), quick_count=1))
def test_random_interleavings_differ_only_as_documented(postgres, dialect, first):
    scenarios = [generate(seed, unchanged_rows.TOPICS) for seed in range(first, first + 60)]
    found = kinds_of(scenarios, postgres, dialect=dialect)
    assert found.count([]) >= 0.75 * len(found), "documented differences are rare"


def test_a_lock_on_a_snapshot_fails_for_the_same_later_commits(postgres, dialect):
    writes = ["DELETE FROM {}", "UPDATE {} SET id = 9", "UPDATE {} SET code = 9", "UPDATE {} SET v = 9"]
    scenarios = [
        written(
            REPEATABLE_READ,
            table,
            f"A SELECT count(*) FROM {table}",
            f"B {write.format(table)} WHERE id = 1",
            "B COMMIT",
            f"A SELECT id FROM {table} WHERE id = 1 FOR {strength}",
        )
        for table in ("users", "parents")
        for write in writes
        for strength in ("KEY SHARE", "SHARE")
    ]
    assert not any(kinds_of(scenarios, postgres, dialect=dialect))
