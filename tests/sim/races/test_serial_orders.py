"""A refutation skips equivalent serial orders. If it skipped another one, it would refute correct code."""

import functools
import random

import pytest

from quorate.races.orders import Access, Move, still_asleep
from quorate.races.serial_orders import _POLLS, _all_orders, serial_orders
from tests.searches import sized


def next_of(ready, sleepers):
    return min(ready, key=lambda one: (one in sleepers, one[0] != "t"))


def run(programs, outcomes, beginning, sleepers):
    """Run programs that read, write, start others, and let tasks run. Tasks are numbered as they start."""
    roles = {"1": "1", "2": "2"}
    left = {name: list(programs[name]) for name in roles}
    memory, seen, moves = {}, dict.fromkeys(programs, ()), []
    name = verb = ""
    while ready := tuple(one for one in left if left[one]):
        if name in ready:
            ready = tuple(one for one in ready if one == name or (verb == "wait" and one[0] == "t"))
        name = beginning[len(moves)] if len(moves) < len(beginning) else next_of(ready, sleepers)
        assert name in ready
        verb, cell = left[name].pop(0)
        role = roles[name]
        if verb == "read":
            seen[role] += (memory.get(cell),)
            if cell in memory:
                del left[name][:1]
        elif verb == "write":
            memory[cell] = role, seen[role]
        elif verb == "start":
            roles[task := f"t{len(roles)}"] = cell
            left[task] = list(programs[cell])
        moves.append(Move(name, ready, Access(writes={cell}) if verb in ("write", "wait") else Access({cell})))
        if len(moves) >= len(beginning):
            sleepers = still_asleep(sleepers, moves[-1])
    outcomes.append(repr((sorted(memory.items()), seen)))
    return moves


def outcomes_of(search, programs):
    outcomes = []
    list(search(functools.partial(run, programs, outcomes)))
    return outcomes


@pytest.mark.slow
def test_the_chosen_orders_have_the_outcomes_of_all():
    for seed in range(sized(quick=400, soak=3_000)):
        rng = random.Random(seed)
        programs = {}
        for name in "12abcd":
            if name.isalpha():
                programs[rng.choice(list(programs))].insert(rng.randrange(3), ("start", name))
            programs[name] = [(rng.choice(["read", "write"]), rng.choice("vwxyz")) for _ in range(2)]
        if seed % 5 == 0:
            programs["1"].insert(-1, ("wait", _POLLS))
        assert set(outcomes_of(serial_orders, programs)) == set(outcomes_of(_all_orders, programs)), (seed, programs)


def test_tasks_without_conflicts_add_no_orders():
    programs = {name: [("write", name)] for name in "abcdef"}
    for request, tasks in (("1", "abc"), ("2", "def")):
        programs[request] = [("write", "x"), *(("start", one) for one in tasks)]

    assert len(outcomes_of(serial_orders, programs)) == 2
