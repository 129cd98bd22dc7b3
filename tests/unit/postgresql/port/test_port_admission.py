"""Who gets a place, and who gives way."""

import pytest

from quorate.postgresql.port.admission import Newcomers, Places, Verdict
from quorate.postgresql.port.limits import Capacity


def test_a_host_with_many_newcomers_loses_its_oldest():
    newcomers = Newcomers()
    newcomers.add("client", "quiet", 3)

    evicted = [newcomers.add(number, "noisy", 3) for number in range(5)]

    assert evicted == [None, None, 0, 1, 2]


def test_sessions_refuse_a_connection_and_logins_only_delay_it():
    places = Places(protected_login_s=2)
    assert [places.request(name, "host", 1, 0) for name in "ab"] == [Verdict.ADMITTED, Verdict.WAITING]
    assert places.review(1) == []

    places.confirm("a")

    assert places.review(100) == [("b", Verdict.REFUSED)]
    assert places.request("operator", "host", 2, 100) is Verdict.ADMITTED


def test_a_failed_login_passes_its_place_on():
    places = Places(protected_login_s=2)
    for name in "ab":
        places.request(name, "host", 1, 0)

    places.leave("a")

    assert places.review(0) == [("b", Verdict.ADMITTED)]


def test_a_slow_login_gives_way_to_the_quietest_host_and_then_to_the_newest_connection():
    places = Places(protected_login_s=2)
    for name, host in [("slow", "noisy"), ("old", "noisy"), ("client", "quiet"), ("new", "noisy")]:
        places.request(name, host, 1, 0)

    assert places.review(2) == [("slow", Verdict.EVICTED), ("client", Verdict.ADMITTED)]
    assert places.review(4) == [("client", Verdict.EVICTED), ("new", Verdict.ADMITTED)]
    places.confirm("slow")
    assert places.session_count == 0


@pytest.mark.parametrize(("file_count", "session_count"), [(10_000, 100), (1_024, 100), (256, 30)])
def test_few_files_reduce_the_newcomers_before_the_sessions(file_count, session_count):
    capacity = Capacity(100, 1_024).within(file_count)

    assert capacity.session_count == session_count
    assert capacity.file_count <= file_count
