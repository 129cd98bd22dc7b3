"""When a damaged copy may leave for a clone, and which stored passwords are the cluster's own."""

from itertools import combinations

import pytest
from msgspec.structs import replace

from quorate.postgresql.health.needs import NEEDS_RESTART
from quorate.postgresql.health.turns import may_be_cloned, may_restart_for_programs
from quorate.postgresql.record import Entry, Record
from quorate.postgresql.scram import is_stored_form, stored_password
from quorate.postgresql.supervisor.inventory import _has_library


def serving(member_count, damaged):
    """Return a record whose primary is node 1."""
    members = tuple(range(1, member_count + 1))
    nodes = {node: Entry("", "", has_damaged_pages=node in damaged) for node in members}
    return Record(secret="", nodes=nodes, members=members, primary=1, is_serving=True)


def subsets(nodes):
    return [subset for count in range(len(nodes) + 1) for subset in combinations(nodes, count)]


@pytest.mark.parametrize("member_count", [2, 3, 4, 5])
def test_the_damaged_standbys_that_leave_never_take_the_majority_away_and_one_leaves_if_it_can(member_count):
    standbys = range(2, member_count + 1)
    for streaming in subsets(standbys):
        for damaged in subsets(streaming):
            record = serving(member_count, damaged)
            leaving = {node for node in damaged if may_be_cloned(node, record, streaming)}

            assert bool(leaving) == bool(damaged and record.is_quorum([1, *streaming[1:]]))
            assert not leaving or record.is_quorum({1, *streaming} - leaving)


def test_no_copy_leaves_for_the_clone_of_a_damaged_primary():
    assert may_be_cloned(2, serving(3, damaged=[2]), [2, 3])
    assert not may_be_cloned(2, serving(3, damaged=[1, 2]), [2, 3])


def test_standbys_with_updated_libraries_restart_one_after_the_other():
    def restarting(outdated, streaming):
        nodes = {node: Entry("", "", lacks=NEEDS_RESTART if node in outdated else "") for node in (1, 2, 3)}
        record = replace(serving(3, ()), nodes=nodes)
        return [node for node in outdated if node != 1 and may_restart_for_programs(node, record, streaming)]

    assert restarting([1, 2, 3], streaming=[2, 3]) == [2]
    assert restarting([1, 3], streaming=[3]) == []
    assert restarting([1, 3], streaming=[2, 3]) == [3]


def test_a_library_whose_path_cannot_be_examined_is_missing():
    assert not _has_library("x" * 300, "/", "$libdir")


def test_a_stored_password_matches_with_any_salt():
    assert all(is_stored_form(stored_password("secret"), "secret") for _ in range(2))


@pytest.mark.parametrize(
    "stored", [stored_password("other"), "", "md5" + "0" * 32, "SCRAM-SHA-256$4096:é$:", "$"], ids=range(5)
)
def test_any_other_stored_text_does_not_match(stored):
    assert not is_stored_form(stored, "secret")
