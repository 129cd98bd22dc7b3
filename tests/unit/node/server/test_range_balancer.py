"""The balancer spreads copies over zones first, and evens out their number, size and load second."""

from collections import Counter
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.node.server.config import Site
from quorate.node.server.ranges.balancer import plan
from quorate.node.server.ranges.directory import Directory, Report
from quorate.protocols.ordering import Configuration, SnapshotMarker
from tests.searches import sized


def report(number, voters, leader, learners=(), size_mb=0, load=0):
    marker = SnapshotMarker(1, 1, Configuration(voters, learners=learners))
    return Report(number, bytes([number]), bytes([number + 1]), 1, 0, marker, leader, size_mb << 20, load, None)


def settle(reports, sites, *, members=None, usable=None, count=3, **options):
    """Apply plans until one is empty; return the moves of copies. No placement may come back."""
    moved, seen = [], set()
    while moves := list(
        plan(reports, members or list(sites), usable or members or list(sites), count, sites, **options)
    ):
        assert len({old.id for old, _ in moves}) == len(moves) <= 4
        for old, move in moves:
            leader = move.leader or (old.leader if old.leader in move.voters else move.voters[0])
            reports[old.id] = report(old.id, move.voters, leader, (), old.size_bytes >> 20, old.requests_per_s)
            moved += [(old.voters, move.voters)] * (move.leader is None)
        placement = tuple((one.voters, one.leader) for one in reports)
        assert placement not in seen
        seen.add(placement)
    return moved


def carried(reports, measure):
    return [
        sum(measure(one) for one in reports if node in one.voters)
        for node in sorted({n for one in reports for n in one.voters})
    ]


@st.composite
def clusters(draw):
    nodes = range(1, draw(st.integers(4, 7)) + 1)
    sites = {
        node: Site(zone=draw(st.sampled_from("abc")), weight=draw(st.sampled_from([0.5, 1, 1, 3]))) for node in nodes
    }
    reports = []
    for number in range(draw(st.integers(1, 25))):
        voters = tuple(sorted(draw(st.permutations(nodes))[:3]))
        reports.append(
            report(number, voters, voters[0], (), draw(st.integers(0, 64)), draw(st.sampled_from([0, 9, 5_000])))
        )
    return reports, sites


@settings(max_examples=sized(quick=30, soak=1_000), deadline=None)
@given(clusters(), st.booleans())
def test_plans_end_and_never_put_copies_into_fewer_zones(cluster, is_one_lost):
    (reports, sites), members = cluster, list(cluster[1])[is_one_lost:]

    def zones(nodes):
        return len({sites[node].zone for node in nodes if node in members})

    for before, after in settle(reports, sites, members=members):
        assert len(set(after) - set(before)) == len(set(before) - set(after)) == 1
        assert zones(after) >= zones(before)
    assert all(zones(one.voters) == zones(members) and set(one.voters) <= set(members) for one in reports)


@settings(max_examples=sized(quick=15, soak=500), deadline=None)
@given(clusters(), st.data())
def test_a_node_that_restarts_or_has_no_room_causes_no_copies(cluster, data):
    reports, sites = cluster
    away, crowded, *_ = data.draw(st.permutations(list(sites)))
    usable = [node for node in sites if node != away]
    for before, after in settle(reports, sites, usable=usable, spare_bytes={crowded: -1}):
        assert away not in before + after
        assert crowded not in set(after) - set(before)


def test_noise_in_the_estimates_does_not_keep_ranges_moving():
    """A node at the edge of the margin may still give up a range later, but it does not get it back."""
    rng, sites = Random(1), dict.fromkeys(range(1, 6), Site())
    true = [(rng.randint(200, 640), rng.randint(100, 2_000)) for _ in range(40)]
    reports, counts = [report(number, (1, 2, 3), 1) for number in range(40)], []
    for _ in range(30):
        for one, (size_mb, load) in zip(reports, true, strict=True):
            one.size_bytes, one.requests_per_s = (
                round(value * rng.uniform(0.9, 1.1)) for value in (size_mb << 20, load)
            )
        counts.append(len(settle(reports, sites)))
    assert counts[0] > 40
    assert sum(counts[1:]) <= 2, counts


@pytest.mark.parametrize("measure", ["size_mb", "load"])
def test_heavy_ranges_are_spread_although_the_counts_are_even(measure):
    reports = [report(at, (1, 2, 3), 1, **{measure: 600}) if at % 2 else report(at, (4, 5, 6), 4) for at in range(24)]
    settle(reports, dict.fromkeys(range(1, 7), Site()))
    assert carried(reports, lambda one: one.id % 2) == [6] * 6
    assert carried(reports, lambda _one: 1) == [12] * 6
    if measure == "load":
        assert max(Counter(one.leader for one in reports if one.id % 2).values()) <= 3


def test_weights_set_the_shares_and_a_full_node_is_emptied():
    sites = {1: Site(), 2: Site(), 3: Site(weight=2), 4: Site(weight=4)}
    reports = [report(number, (1,), 1) for number in range(16)]
    settle(reports, sites, count=1)
    assert carried(reports, lambda _one: 1) == [2, 2, 4, 8]
    settle(reports, sites, count=1, usable=[1, 2, 3], full=[4])
    assert carried(reports, lambda _one: 1) == [4, 4, 8]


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
