"""The balancer spreads copies over zones first and evens them out second."""

from collections import Counter

import pytest

from quorate.protocols.ordering import Configuration, SnapshotMarker
from quorate.server.config import Site
from quorate.server.ranges.balancer import plan
from quorate.server.ranges.directory import Directory, Report


def report(number, voters, leader, learners=()):
    marker = SnapshotMarker(1, 1, Configuration(voters, learners=learners))
    return Report(number, bytes([number]), bytes([number + 1]), 1, 0, marker, leader, 0, 0, None)


@pytest.mark.parametrize(
    ("zones", "counts"),
    [("aaaa", [9] * 4), ("aabbcc", [6] * 6), ("aaabc", [4, 4, 4, 12, 12]), ("abccc", [12, 12, 4, 4, 4])],
)
def test_moves_end_with_each_range_in_all_zones(zones, counts):
    sites = {node: Site(zone=zone) for node, zone in enumerate(zones, 1)}
    reports = [report(number, (1, 2, 3), 1) for number in range(12)]
    for _ in range(30):
        for old, move in (moves := list(plan(reports, list(sites), list(sites), 3, sites))):
            reports[old.id] = report(old.id, move.voters, move.leader or move.voters[0])
    assert not moves
    assert all({zones[node - 1] for node in one.voters} == set(zones) for one in reports)
    assert Counter(node for one in reports for node in one.voters) == dict(enumerate(counts, 1))


def test_the_status_lists_moving_ranges_but_not_idle_ones():
    directory = Directory()
    directory.learn(report(0, (1,), 1))
    directory.learn(report(1, (1,), None, (2,)))
    assert directory.summary() == [
        "node 1: holds 2 ranges, leads 1",
        "range 2 on nodes [1]: 0 requests/s, moving to node 2",
    ]
