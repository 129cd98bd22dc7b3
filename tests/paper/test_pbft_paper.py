"""Castro & Liskov 1999. Node 4 is the real machine; the test has the keys of all other nodes."""

from random import Random

import pytest
from msgspec.structs import replace

from quorate.base.crypto import Certificate, Signed, Signer, SimulatedKeys, digest_of
from quorate.kernel import Called, Deliver, Persist, Received, Send, SetTimer, Started, TimerFired
from quorate.protocols.byzantine import Checkpoint, Commit, Decided, Request, Status
from quorate.protocols.ordering import (
    Configuration,
    Design,
    Propose,
    Read,
    ReadReady,
    Settings,
    SnapshotMarker,
    SnapshotReceived,
)
from quorate.protocols.pbft import NewView, Prepare, PrePrepare, ViewChange


def signed(node, statement):
    return Signer(node, (), SimulatedKeys(node)).sign(statement)


def forged(message):
    return replace(message, signature=b"forged")


def certified(statement, nodes=(1, 2, 3)):
    return Certificate(statement, tuple((node, signed(node, statement).signature) for node in nodes))


A, B = (signed(2, Request(1, (b"a",))),), (signed(3, Request(1, (b"b",))),)
GENESIS, LATER = Certificate(Checkpoint(0, 0, (0,) * 4, b"")), Checkpoint(16, 16, (0,) * 4, b"x")


def vote(block=A, view=0, sequence=1, kind=Prepare):
    return kind(view, sequence, digest_of(block))


def proposal(block=A, view=0, sequence=1):
    return PrePrepare(signed(view % 4 + 1, vote(block, view, sequence)), block)


def decided(block=A, sequence=1, nodes=(1, 2, 3)):
    return Decided(certified(vote(block, 0, sequence, Commit), nodes), block)


def change(node, *prepared, view=2, stable=GENESIS):
    return signed(node, ViewChange(view, stable, prepared))


def new_view(*changes, by=3):
    return signed(by, NewView(2, (*changes, *(change(node) for node in (1, 2, 3)[len(changes) :]))))


class Node:
    """Restarts before every event if `recovery` says from which records."""

    def __init__(self, recovery=None):
        self.records, self.recovery = [], recovery
        self.restart()

    def restart(self):
        settings = Settings(node=4, configuration=Configuration((1, 2, 3, 4)))
        self.machine = Design("pbft").make(settings, self.records, Random(0))
        self.step(Started())

    def step(self, event):
        self.effects = self.machine.step(event, now=0)
        self.records += [record for one in self.effects if isinstance(one, Persist) for record in one.records]
        sent = [one.message for one in self.effects if isinstance(one, Send) and one.to == 1]
        return [one.statement if isinstance(one, Signed) else one for one in sent]

    def hear(self, *messages):
        if self.recovery:
            self.records = list(self.machine.recovery_records()) if self.recovery == "checkpoint" else self.records
            self.restart()
        return [sent for message in messages for sent in self.step(Received(1, message))]


@pytest.fixture(params=[None, "log", "checkpoint"])
def node(request):
    return Node(request.param)


INVALID = {
    "proposal of a backup": PrePrepare(signed(2, vote()), A),
    "forged proposal": PrePrepare(forged(signed(1, vote())), A),
    "wrong digest": PrePrepare(signed(1, vote()), B),
    "forged request": proposal((forged(A[0]),)),
    "request of a stranger": proposal((signed(5, Request(1, ())),)),
    "large request": proposal((signed(2, Request(1, (b"",) * 1000)),)),
    "large block": proposal(A * 5),
    "above the window": proposal(sequence=33),
    "two commits": decided(nodes=(1, 2)),
    "one commit three times": decided(nodes=(1, 1, 1)),
    "prepares as commits": Decided(replace(certified(vote()), statement=vote(kind=Commit)), A),
    "certificate of another block": replace(decided(), block=B),
    "weak checkpoint": certified(LATER, (1, 2)),
    "one view change": change(1),
    "new view of a backup": new_view(by=1),
    "forged new view": forged(new_view()),
    "two view changes": signed(3, NewView(2, (change(1), change(3)))),
    "one view change twice": new_view(change(3)),
    "old view change": new_view(change(1, view=1)),
    "forged view change": new_view(forged(change(1))),
    "weak certificate": new_view(change(1, certified(vote(), (1, 2)))),
    "certificate of the new view": new_view(change(1, certified(vote(view=2)))),
    "certificate above the window": new_view(change(1, certified(vote(sequence=33)))),
    "invented checkpoint": new_view(change(1, stable=Certificate(LATER))),
    "short status": Status(0, 0, 0, (), 0),
}


@pytest.mark.parametrize("name", INVALID)
def test_an_invalid_message_has_no_effect(name):
    assert Node().machine.step(Received(1, INVALID[name]), now=0) == []


def test_each_phase_needs_a_quorum_for_the_first_block(node):
    """§4.2."""
    assert node.hear(proposal(B, view=1, sequence=2)) == []
    assert node.hear(proposal()) == [vote()]
    assert node.hear(proposal(), proposal(B), signed(3, vote(B)), forged(signed(2, vote()))) == []
    commit = vote(kind=Commit)
    assert node.hear(proposal(), signed(2, vote())) == [commit]
    node.hear(signed(1, commit), signed(1, commit), signed(3, replace(commit, view=1)))
    assert node.machine.commit_index == 0
    node.hear(signed(1, commit), signed(2, commit))
    assert node.machine.commit_index == 1


def test_a_node_that_left_a_view_reports_its_certificates_and_no_longer_votes(node):
    """§4.4; the certificate is kept over several views."""
    node.hear(proposal(), signed(2, vote()), proposal(B, sequence=2))
    prepared = (certified(vote(), (1, 2, 4)),)
    assert node.hear(change(1, view=9), change(2)) == [ViewChange(2, GENESIS, prepared)]
    late = [signed(other, vote(B, sequence=2)) for other in (1, 2, 3)]
    assert node.hear(*late, proposal(B, sequence=3), proposal(B, view=2)) == []
    assert ViewChange(2, GENESIS, prepared) in node.hear(Status(0, 0, 0, (0,) * 4, 1))
    node.hear(new_view())
    assert node.hear(change(1, view=9), change(2, view=4)) == [ViewChange(4, GENESIS, prepared)]


def test_a_new_view_keeps_the_newest_prepared_blocks_after_the_newest_checkpoint(node):
    """§4.4."""
    stable = certified(LATER)
    start = new_view(change(1, certified(vote(B, 1, 18))), change(2, certified(vote(A, 0, 18)), stable=stable))
    assert node.hear(start) == [vote((), 2, 17), vote(B, 2, 18)]
    assert node.hear(new_view(), *(proposal(A, 2, at) for at in (16, 17, 18, 19))) == [vote(A, 2, 19)]


def test_a_node_skips_to_a_stable_checkpoint_only_with_its_state(node):
    """§4.3."""
    node.hear(signed(1, LATER), signed(2, LATER), forged(signed(3, LATER)))
    assert node.machine.stable == GENESIS
    node.hear(certified(LATER), decided(A, 17))
    assert node.machine.executed.sequence == 0
    node.step(Called(SnapshotReceived(1, SnapshotMarker(16, 0, node.machine.configuration), 0)))
    node.hear()
    assert [entry.index for entry in node.machine.committed] == [17]


def test_a_request_is_executed_once(node):
    """§4.1."""
    node.hear(decided(A + A), decided(A + B, 2))
    assert [(entry.author, entry.payload) for entry in node.machine.committed] == [(2, b"a"), (3, b"b")]


def test_a_read_waits_for_a_request_that_is_newer_than_itself():
    """A request from before a restart may have been executed long ago."""
    node = Node()
    [old] = node.step(Called(Propose((b"x",), 1)))
    node.restart()
    [new] = node.step(Called(Read(2)))
    node.step(Called(Read(3)))
    for sequence, request, expected in ((1, old, []), (2, new, [ReadReady(2, 2)])):
        node.hear(decided((signed(4, request),), sequence))
        assert [one.output for one in node.effects if isinstance(one, Deliver) and one.eager] == expected


def test_a_primary_that_ignores_one_member_is_replaced():
    """§4.4: the progress of other requests does not restart the timer."""
    node = Node()
    node.hear(A[0], B[0], decided(B))
    assert not any(isinstance(one, SetTimer) for one in node.effects)
    assert node.step(TimerFired("view")) == [ViewChange(1, GENESIS, ())]
