"""While a majority is healthy, a site sees no more of an event than its bounds allow."""

import os

import pytest

from tests.bounds import check_bound
from tests.contract.availability.bounds import Bounds, excesses, sight_of
from tests.contract.availability.events import EVENTS
from tests.contract.availability.pairs import Pair, bounds_of, draw
from tests.contract.availability.trial import running_site
from tests.contract.journey.deployment import Call

PROGRAMS = {"system": None, **({"newer": os.environ["NEWER_POSTGRESQL"]} if "NEWER_POSTGRESQL" in os.environ else {})}


@pytest.fixture(scope="module", params=PROGRAMS)
def site(request):
    with running_site(PROGRAMS[request.param]) as site:
        yield site


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("name", EVENTS)
@pytest.mark.bounds
def test_the_site_sees_no_more_than_the_bounds_of_an_event(site, name):
    with site.rig.showing_logs():
        sight = site.watch(EVENTS[name])

    counts, timings = excesses(sight.measured, EVENTS[name].bounds)
    assert not counts, sight.describe()
    check_bound(not timings, "; ".join(timings))


def test_each_kind_of_harm_breaks_its_bound():
    steady = [Call(kind, at, at + 0.1, False) for kind in ("page", "order", "task") for at in range(30)]

    def broken(calls, election_count=0):
        sight = sight_of(calls, before=(0, 10), during=(20, 30), election_count=election_count)
        return [[text.split()[0] for text in texts] for texts in excesses(sight.measured, Bounds())]

    assert broken([*steady, Call("order", 1, 9, True)]) == [[], []]
    assert broken([*steady, Call("start", 9, 10.5, True)]) == [["failed_request_count"], []]
    assert broken([*steady, Call("task", 12, 15, True)], 1) == [["failed_task_count", "election_count"], ["write_s"]]
    assert broken([*steady, Call("page", 12, 15, False)]) == [[], ["read_s"]]
    assert broken([call for call in steady if call.kind != "task" or call.began < 27]) == [[], ["write_share"]]
    assert broken([call for call in steady if call.kind != "task" or not 12 < call.began < 18]) == [
        [],
        ["task_pause_s"],
    ]


def test_the_pairs_meet_every_event_and_leave_a_majority():
    drawn = [draw(seed) for seed in range(300)]

    assert {pair.first for pair in drawn} == {pair.second for pair in drawn} == set(EVENTS)
    assert not any(EVENTS[pair.first].takes_member and EVENTS[pair.second].takes_member for pair in drawn)


def test_a_pair_may_fail_a_request_only_if_a_fault_can_meet_a_primary():
    def failed_count(first, second):
        return bounds_of(Pair(first, second, 0)).failed_request_count

    assert failed_count("switchover", "rollout") == failed_count("standby-stays-off", "backup") == 0
    assert failed_count("switchover", "standby-stays-off") == failed_count("switchover", "server-crashes") == 5
