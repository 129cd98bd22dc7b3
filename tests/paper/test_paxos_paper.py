"""Lamport 2001, "Paxos made simple", and Howard et al. 2016, "Flexible Paxos"."""

from random import Random

import pytest

from quorate.check import explore as x
from quorate.kernel import Received, seconds
from quorate.lab.explore.paxos import PublishedPaxos
from quorate.protocols import ordering as o
from quorate.protocols.multipaxos import messages as m
from quorate.protocols.paxos import Decide, Paxos
from quorate.protocols.paxos import messages as single
from quorate.protocols.testing import Box, ManualCluster


class Cluster(ManualCluster):
    def __init__(self, design, count=3, seed=0):
        super().__init__(seed=seed)
        self.design, self.nodes, self.rng = design, tuple(range(1, count + 1)), Random(seed)
        for node in self.nodes:
            self._start(node)

    def _make_box(self, node, old):
        return Box(self, node, old.disk if old else ())

    def _make_machine(self, node, box):
        if self.design == "paxos":
            return Paxos(node, self.nodes, box.disk, self.rng, first=1)
        settings = o.Settings(node=node, configuration=o.Configuration(self.nodes))
        return o.Design.parse(self.design).make(settings, box.disk, self.rng)

    def said(self, node, kind):
        return [output for output in self.box(node).outputs if isinstance(output, kind)]

    def commands(self, node):
        return [entry.payload for batch in self.said(node, o.Committed) for entry in batch.entries if entry.payload]

    def hear(self, node, sender, message):
        self.wire.clear()
        self.step(node, Received(sender, message))
        return [letter.message for letter in self.wire]


def led(design="multipaxos", count=3):
    cluster = Cluster(design, count)
    cluster.call(1, o.Campaign())
    cluster.settle()
    return cluster


def entry(index, epoch, payload=b""):
    return o.Entry(index, epoch, o.COMMAND if payload else o.EMPTY, payload)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("acceptors", "values", "elect", "write", "state_count"),
    [
        (1, "x", 1, 1, 25),
        (3, "xy", 3, 1, 513),
        (3, "xy", 2, 1, None),
        pytest.param(4, "xy", 3, 2, 20_609, marks=pytest.mark.long),
    ],
)
def test_the_specification_is_safe_exactly_if_the_quorums_overlap(acceptors, values, elect, write, state_count):
    system = PublishedPaxos(acceptors, values, elect=elect, write=write)
    result = x.explore(system, (x.always("one value", system.agrees),))
    assert (result.state_count if result.holds else None) == state_count


@pytest.mark.slow
@pytest.mark.parametrize("seed_count", [150, pytest.param(5_000, marks=pytest.mark.long)])
def test_competing_proposers_choose_one_value(seed_count):
    """§2.1, with messages that are reordered, repeated and lost, and nodes that restart."""
    for seed in range(seed_count):
        cluster = Cluster("paxos", 3 + seed % 2, seed)
        rng, chosen = cluster.rng, set()
        for step in range(120):
            node = rng.choice(cluster.nodes)
            if cluster.wire and rng.random() < 0.85:
                letter = rng.choice(cluster.wire[-rng.choice((3, 6, 50)) :])
                cluster.deliver(letter, repeat=rng.random() < 0.2)
            else:
                cluster.crash(node)
                cluster.restart(node)
                cluster.call(node, Decide(b"%d" % step))
            chosen |= {machine.chosen for machine in cluster.alive} - {None}
        cluster.wire.clear()
        for node in cluster.nodes:
            cluster.call(node, Decide(b"last"))
        cluster.run(seconds(1))
        assert len(chosen | {machine.chosen for machine in cluster.alive}) == 1, seed
        assert all(machine.chosen for machine in cluster.alive), seed


@pytest.mark.parametrize("request_", [single.Prepare((2, 2)), single.Accept((2, 2), b"x")])
def test_a_lower_proposer_is_rejected_even_after_a_restart(request_):
    """P1a. A vote is also a promise."""
    cluster = Cluster("paxos")
    cluster.hear(1, 2, request_)
    cluster.crash(1)
    cluster.restart(1)
    assert cluster.hear(1, 3, single.Accept((1, 3), b"y")) == [single.Rejected((2, 2))]


def test_a_proposer_needs_more_than_half_of_the_answers_in_its_current_ballot():
    cluster = Cluster("paxos", 4)
    cluster.call(4, Decide(b"x"))
    cluster.fire(4, "retry")
    for answer in (lambda ballot: single.Promise(ballot, None), single.Accepted):
        assert cluster.hear(4, 1, answer((1, 4))) == cluster.hear(4, 2, answer((2, 4))) == []
        assert len(cluster.hear(4, 3, answer((2, 4)))) == 3


def test_a_leader_starts_above_its_checkpoint_and_only_when_its_promise_is_stable():
    cluster = Cluster("multipaxos")
    cluster.box(1).is_slow = True
    marker = o.SnapshotMarker(5, 20, o.Configuration(cluster.nodes))
    cluster.call(1, o.SnapshotReceived(2, marker, 20))
    cluster.call(1, o.Campaign())
    cluster.hear(1, 2, m.Promise(24, 5, ()))
    for role in ("candidate", "leader"):
        cluster.sync(1, write_count=1)
        assert cluster.machine(1).role_name == role
    cluster.call(1, o.SnapshotReceived(2, o.SnapshotMarker(9, 26, marker.configuration), 26))
    assert cluster.machine(1).role_name == "follower"


def test_a_read_at_a_new_leader_covers_the_reported_votes():
    cluster = Cluster("multipaxos")
    cluster.call(1, o.Campaign())
    cluster.hear(1, 2, m.Promise(6, 0, ((2, entry(1, 2)),)))
    cluster.call(1, o.Read(7))
    cluster.settle()
    assert cluster.said(1, o.ReadReady) == [o.ReadReady(7, 2)]


def test_a_new_leader_proposes_the_highest_votes_and_fills_gaps():
    """§3."""
    cluster = Cluster("multipaxos:elect=4", 4)
    cluster.call(1, o.Campaign())
    for sender, ballot in ((2, 4), (3, 6), (4, 2)):
        sent = cluster.hear(1, sender, m.Promise(8, 0, ((ballot, entry(2, 2, b"%d" % ballot)),)))
    assert sent[0].entries == (entry(1, 0), entry(2, 2, b"6"), entry(3, 8))


@pytest.mark.parametrize(
    "promise", [m.Promise(0, 0, ()), m.Promise(6, 1, ()), m.Promise(6, 0, ((2, entry(2**40, 2)),))]
)
def test_a_promise_that_is_old_incomplete_or_absurd_does_not_count(promise):
    cluster = Cluster("multipaxos")
    cluster.call(1, o.Campaign())
    assert cluster.hear(1, 2, promise) == []


@pytest.mark.parametrize("is_rewritten", [False, True])
def test_promises_votes_and_commits_survive_a_restart(is_rewritten):
    cluster = led()
    vote = entry(3, 6, b"open")
    cluster.hear(2, 1, m.Accept(6, (entry(2, 6, b"chosen"),), 1))
    cluster.hear(2, 1, m.Accept(6, (vote,), 2))
    cluster.hear(2, 1, m.Prepare(12, 2))
    cluster.crash(2)
    cluster.restart(2, disk=list(cluster.machine(2).recovery_records()) if is_rewritten else None)
    assert cluster.commands(2) == [b"chosen"]
    assert cluster.hear(2, 3, m.Accept(10, (), 0)) == cluster.hear(2, 3, m.Prepare(10, 2)) == [m.Rejected(12)]
    assert cluster.hear(2, 3, m.Prepare(16, 2)) == [m.Promise(16, 2, ((6, vote),))]


def test_a_leader_counts_only_stable_votes_of_its_ballot_and_learns_from_no_peer():
    cluster = led()
    cluster.box(1).is_slow = True
    cluster.call(1, o.Propose((b"x",), 1))
    cluster.hear(1, 2, m.Accepted(6, (2,), 1, 0, is_behind=False))
    cluster.hear(1, 3, m.Accepted(0, (2,), 1, 0, is_behind=False))
    cluster.hear(1, 3, m.Chosen((entry(2, 10),), 2))
    assert cluster.machine(1).commit_index == 1
    cluster.sync(1)
    assert cluster.commands(1) == [b"x"]


def test_a_small_write_quorum_survives_more_failures_only_while_the_leader_lives():
    cluster = led("multipaxos:write=2", 5)
    cluster.cut([1, 2], [3, 4, 5])
    cluster.call(1, o.Propose((b"x",), 1))
    cluster.wire.clear()
    cluster.run(seconds(3))
    assert cluster.commands(2) == [b"x"]
    assert [machine.leader for machine in cluster.alive] == [1, 1, None, None, None]


def test_a_node_that_was_cut_off_catches_up_without_deposing_the_leader():
    cluster = led()
    cluster.cut([1], [3])
    cluster.call(1, o.Propose((b"x",), 1))
    cluster.run(seconds(3))
    cluster.heal()
    cluster.run(seconds(1))
    assert (cluster.commands(3), cluster.machine(3).epoch) == ([b"x"], 6)


def test_a_read_needs_a_round_that_began_after_it():
    cluster = led()
    cluster.run(seconds(1))
    cluster.cut([1], [2, 3])
    cluster.call(1, o.Read(7))
    cluster.hear(1, 2, m.ReadResponse(m.ReadRequest(life=0, token=7), 1))
    cluster.run(seconds(1))
    assert cluster.said(1, o.ReadReady | o.ReadFailed) == [o.ReadFailed(7)]


@pytest.mark.parametrize(
    ("chosen", "delivered"),
    [
        ("2 2a 2b 4 4c", "abc"),
        ("2 2a 4 2b", "a"),  # after a later leader's entry
        ("2 0 2b 2c 4 4d", "d"),  # after a gap
        ("2 4 2a 4c", ""),  # an older command took the slot before it
        ("2 2a 4c", "a"),  # its leader's first entry was not chosen
        ("4 2 2a", ""),
    ],
)
def test_only_an_unbroken_run_of_a_leader_is_delivered(chosen, delivered):
    cluster = Cluster("multipaxos")
    entries = tuple(entry(slot, int(word[0]), word[1:].encode()) for slot, word in enumerate(chosen.split(), 1))
    for one in entries:
        cluster.hear(1, 2, m.Chosen((one,), one.index))
        cluster.call(1, o.Compact(one.index))
    assert b"".join(cluster.commands(1)).decode() == delivered
