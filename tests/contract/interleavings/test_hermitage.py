"""The anomalies of Kleppmann's Hermitage, as defined by Adya (1999): each level prevents those that PostgreSQL's does."""

import pytest

from tests.contract.interleavings.scenarios import FAILURE, LEVELS, Scenario, play
from tests.contract.interleavings.simulated import play_all

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

# The items 1, 2 and 3 begin with the values 10, 20 and 30.
WORDS = {
    "get": "SELECT v FROM items WHERE id = {}",
    "set": "UPDATE items SET v = {1} WHERE id = {0}",
    "above": "SELECT count(*) FROM items WHERE v > {}",
    "add": "INSERT INTO items VALUES ({}, 0, {})",
    "raise": "UPDATE items SET v = v + 10",
    "drop": "DELETE FROM items WHERE v = {}",
    "commit": "COMMIT",
    "abort": "ROLLBACK",
}
# Anomaly → the weakest level that prevents it, the steps, and whether the values that were read and the final values
# show it, if no transaction has failed.
CASES = {
    "G0": (0, "A set 1 1, B set 1 2, B set 2 2, A set 2 1, A commit, B commit", lambda _, last: last[0] != last[1]),
    "G1a": (0, "A set 1 1, B get 1, A abort, B get 1, B commit", lambda read, _: 1 in read),
    "G1b": (0, "A set 1 1, B get 1, A set 1 2, A commit, B get 1, B commit", lambda read, _: 1 in read),
    "G1c": (0, "A set 1 1, B set 2 2, A get 2, B get 1, A commit, B commit", lambda read, _: read == [2, 1]),
    "OTV": (
        0,
        "A set 1 1, A set 2 1, B set 1 2, A commit, C get 1, B set 2 2, C get 2, B commit, C get 2, C get 1, C commit",
        lambda read, _: read != [1, 1, 2, 2],
    ),
    "PMP": (1, "A above 30, B add 4 40, B commit, A above 35, A commit", lambda read, _: read == [0, 1]),
    "PMP of a write": (
        1,
        "A raise, B above 30, B drop 30, A commit, B commit",
        lambda read, last: read == [0] and 40 in last,
    ),
    "P4": (1, "A get 1, B get 1, A set 1 11, B set 1 11, A commit, B commit", lambda read, _: read == [10, 10]),
    "G-single": (1, "A get 1, B set 1 5, B set 2 25, B commit, A get 2, A commit", lambda read, _: sum(read) != 30),
    "G-single of a predicate": (
        1,
        "A above 5, B set 1 40, B commit, A above 30, A commit",
        lambda read, _: read[1] == 1,
    ),
    "G-single of a write": (
        1,
        "A get 1, B set 1 5, B set 2 25, B commit, A drop 20, A commit",
        lambda _, last: 25 in last,
    ),
    "G2-item": (2, "A get 2, B get 1, A set 1 1, B set 2 2, A commit, B commit", lambda read, _: read == [20, 10]),
    "G2": (2, "A above 30, B above 30, A add 4 40, B add 5 50, A commit, B commit", lambda read, _: read == [0, 0]),
    "G2 with a reader": (
        2,
        "A get 2, B set 2 2, B commit, C get 1, C get 2, C commit, A set 1 1, A commit",
        lambda read, _: read == [20, 10, 2],
    ),
}


def scenario_of(name, level):
    steps = [step.split() for step in CASES[name][1].split(", ")]
    return Scenario(
        name, level, ["items"], [("ABC".index(who), WORDS[word].format(*rest)) for who, word, *rest in steps]
    )


def anomalies(played):
    def is_shown(moves, shows):
        *outcomes, last = [outcome for move in moves for outcome in move.outcomes.values()]
        assert {one for one in outcomes if isinstance(one, str)} <= {FAILURE}
        read = [one[0][0] for one in outcomes if isinstance(one, list)]
        return FAILURE not in outcomes and shows(read, [row[2] for row in last])

    return [name for name, moves in zip(CASES, played, strict=True) if is_shown(moves, CASES[name][2])]


def allowed(level):
    return [name for name, case in CASES.items() if LEVELS.index(level) < case[0]]


@pytest.mark.parametrize("level", LEVELS)
def test_the_table_is_that_of_postgresql(postgres, level):
    assert anomalies([play(scenario_of(name, level), postgres) for name in CASES]) == allowed(level)


@pytest.mark.parametrize("keyspace", ["", "shop"])
@pytest.mark.parametrize("level", LEVELS)
def test_a_level_shows_exactly_the_anomalies_of_the_table(level, keyspace):
    assert anomalies(play_all([scenario_of(name, level) for name in CASES], keyspace)) == allowed(level)
