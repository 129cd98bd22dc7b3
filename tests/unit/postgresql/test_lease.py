"""The lease that the standbys grant by message."""

import math

import pytest

from quorate.postgresql.lease import STALL_S, Progress, lease_start


@pytest.mark.parametrize(
    ("members", "granted", "start"),
    [
        ((1, 2, 3), {2: 5.0, 3: 7.0}, 7.0),
        ((1, 2), {2: 5.0}, 5.0),
        ((1, 2, 3, 4), {2: 5.0, 3: 7.0}, 5.0),
        ((1, 2, 3, 4, 5), {2: 5.0, 3: 7.0, 4: 9.0}, 7.0),
        ((1, 2, 3, 4, 5), {2: 5.0}, -math.inf),
        ((1, 2, 3), {4: 5.0}, -math.inf),
        ((1,), {2: 5.0}, -math.inf),
        ((), {2: 5.0, 3: 7.0}, -math.inf),
    ],
)
def test_it_counts_from_the_oldest_question_that_a_majority_of_the_members_needs(members, granted, start):
    assert lease_start(1, members, granted) == start


def test_a_standby_grants_it_only_while_its_wal_advances():
    progress = Progress()
    answers = [("0/1", 0), ("0/1", 1), ("0/2", 2), ("0/2", 1 + STALL_S), ("0/2", 2 + STALL_S), ("0/3", 99)]

    assert [progress.is_advancing(*answer) for answer in answers] == [False, False, True, True, False, True]
