"""A search with a limit on switches finds each outcome that an order within that limit has."""

import random

import pytest

from quorate.races import bounds
from tests.searches import sized
from tests.sim.races.test_orders import run

pytestmark = pytest.mark.slow


def generate(seed):
    rng = random.Random(seed)
    names = rng.choice(["12", "12t", "123"])
    length = 4 if names == "12" else 2
    programs = {name: [(rng.choice(["read", "write"]), rng.choice("xyz")) for _ in range(length)] for name in names}
    for name in rng.sample(names, rng.choice([0, 2])):
        programs[name].insert(0, ("lock", "l"))
        programs[name].insert(rng.randint(2, 3), ("unlock", "l"))
    if "t" in names:
        programs["1"].insert(rng.randrange(3), ("start", "s"))
    return programs


def run_without_further_switches(programs, beginning):
    while True:
        moves, outcome = run(programs, beginning, {})
        late = [at for at in switches(moves) if at >= len(beginning)]
        if not late:
            return moves, outcome
        beginning = (*(move.actor for move in moves[: late[0]]), moves[late[0] - 1].actor)


def switches(moves):
    return [at for at in range(1, len(moves)) if moves[at].actor != moves[at - 1].actor in moves[at].ready]


def is_exact(seed, limit):
    programs = generate(seed)
    wanted = set()
    beginnings = [()]
    for beginning in beginnings:
        moves, outcome = run_without_further_switches(programs, beginning)
        if len(switches(moves)) <= limit:
            wanted.add(outcome)
            order = [move.actor for move in moves]
            for at in range(len(beginning), len(moves)):
                beginnings += [(*order[:at], one) for one in moves[at].ready if one != order[at]]
    found = set()
    orders = bounds.BoundedOrders(limit)
    for beginning, _ in orders:
        moves, outcome = run_without_further_switches(programs, beginning)
        orders.learn(beginning, moves)
        found.add(outcome)
    return found == wanted


@pytest.mark.parametrize("limit", [1, 2])
def test_it_finds_what_brute_force_finds(limit):
    assert [seed for seed in range(sized(quick=15, soak=300)) if not is_exact(seed, limit)] == []


def test_a_search_that_does_not_branch_off_skipped_orders_loses_outcomes(monkeypatch):
    real = bounds._Run.reordered
    monkeypatch.setattr(bounds._Run, "reordered", lambda *args: real(*args) and ([], set()))
    assert not all(is_exact(seed, 2) for seed in range(100))
