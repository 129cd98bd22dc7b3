"""Several processes search what one would, and nothing twice."""

import copy
import random

import pytest

from quorate.races.finder.agenda import Agenda
from quorate.races.finder.borrowing import pairs_among
from quorate.races.finder.plans import Ending, SearchResult, SharedAgenda
from tests.unit.races.test_witnesses import rivals, withdrawal

TESTS = [*rivals(3), *(withdrawal(f"{amount} {name}", 100, amount) for amount in (1, 2, 3) for name in "abc")]
TARGETS = [*(target for test in TESTS for target in test.targets), *pairs_among(TESTS).targets]


def ending_of(target):
    if target.test.endswith(" a") or target.earlier_name == "POST /0":
        return Ending.UNKNOWN
    return Ending.FOUND if target.earlier_name == "POST /1" else Ending.HELD


def searched(folder, process_count, rng):
    """A process that gets no target ends, and the others go on."""
    agenda, processes, numbers = Agenda(TESTS, TARGETS), {}, []
    for number in range(process_count):
        (folder / str(number)).mkdir(parents=True)
        processes[SharedAgenda(folder / str(number), copy.deepcopy(agenda))] = None
    while processes:
        process = rng.choice(list(processes))
        if pending := processes.pop(process):
            process.give(SearchResult(*pending, ending_of(pending[1])))
            numbers.append(pending[0])
            processes[process] = None
        elif pending := process.take(lambda _: True):
            processes[process] = pending
    return sorted(numbers)


@pytest.mark.real
@pytest.mark.parametrize("seed", range(10))
def test_each_schedule_of_three_processes_has_the_searches_of_one(tmp_path, seed):
    rng = random.Random(seed)

    assert searched(tmp_path / "three", 3, rng) == searched(tmp_path / "one", 1, rng)
