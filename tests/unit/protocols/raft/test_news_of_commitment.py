"""Which peers are notified of a commit at once."""

from quorate.kernel import NodeId
from quorate.protocols.ordering import Propose
from quorate.protocols.raft.testing import RaftCluster


def applied(cluster: RaftCluster, node: int) -> list[bytes]:
    return [entry.payload for entry in cluster.box(node).applied if entry.payload]


def test_only_a_waiting_peer_is_notified_at_once() -> None:
    """Without `notify_commit`, only the node that forwarded the proposal is notified of its commit."""
    cluster = RaftCluster(3, notify_commit=False)
    cluster.elect(1)
    cluster.settle()

    cluster.call(1, Propose((b"for 2",), 7, NodeId(2)))
    cluster.settle()

    assert applied(cluster, 2) == [b"for 2"]
    assert applied(cluster, 3) == []


def test_a_notified_peer_is_not_notified_again() -> None:
    """A commit without a waiting peer sends no notice; the next append or heartbeat carries it."""
    cluster = RaftCluster(3, notify_commit=False)
    cluster.elect(1)
    cluster.call(1, Propose((b"for 2",), 7, NodeId(2)))
    cluster.settle()

    cluster.propose(1, b"own")
    cluster.settle()

    assert applied(cluster, 1) == [b"for 2", b"own"]
    assert applied(cluster, 2) == [b"for 2"]


def test_peers_with_listeners_are_notified_whether_they_answer_before_or_after_the_commit() -> None:
    cluster = RaftCluster(5, notify_commit=False)
    cluster.elect(1)
    cluster.settle()
    for node in (2, 3, 5):
        cluster.box(node).machine.has_listeners = True

    cluster.propose(1, b"own")
    cluster.settle()

    assert [node for node in range(1, 6) if applied(cluster, node)] == [1, 2, 3, 5]
