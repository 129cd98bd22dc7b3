"""The roles of a node, each with the state that only this role needs."""

from collections import deque
from typing import Final

import msgspec

from quorate.kernel import Instant, LogIndex, NodeId
from quorate.protocols.raft.progress import Progress


class ForwardedRead(msgspec.Struct):
    """A read on a follower that waits for an index from the leader."""

    token: int
    asked_at: Instant


class PendingRead(msgspec.Struct):
    """A read at a leader, waiting until a quorum has answered a round that began after it."""

    round: int
    # The leader's commit index when the read arrived.
    index: LogIndex
    token: int
    # The follower that forwarded the read; None: this node's own host.
    requester: NodeId | None


class WaitingRead(msgspec.Struct):
    """A read at a leader that has not yet committed an entry of its own term."""

    token: int
    requester: NodeId | None


class Transfer(msgspec.Struct):
    """A leadership transfer in progress; the leader refuses proposals until it ends."""

    to: NodeId
    token: int
    # Whether TimeoutNow was sent to the target.
    is_sent: bool = False


class Follower(msgspec.Struct):
    """Follows the leader of the term, or waits for a leader."""

    # Leader of this term; None if unknown.
    leader: NodeId | None = None
    # Time of the last message from a leader, of this term or an earlier one; None: none since the start.
    heard_at: Instant | None = None
    # By request number, oldest first.
    reads: dict[int, ForwardedRead] = msgspec.field(default_factory=dict)
    # Until then this node does not campaign; see `PeerBusy`.
    busy_until: Instant = Instant(0)


class PreCandidate(msgspec.Struct):
    """Checks whether it can win an election, without changing any term."""

    # Voter → granted; includes its own vote.
    votes: dict[NodeId, bool]


class Candidate(msgspec.Struct):
    """Stands for election in its term."""

    # Voter → granted; its own vote is added when it is on disk.
    votes: dict[NodeId, bool]
    # Ordinal of the write with its own vote.
    vote_ordinal: int
    # Whether the previous leader requested this election.
    is_transfer: bool


class Leader(msgspec.Struct):
    """Orders commands for its term."""

    # All other members, sorted by id.
    progress: dict[NodeId, Progress]
    # First entry of its term; reads and membership changes wait until it is committed.
    first_index: LogIndex
    # Number of the latest round; every AppendEntries that needs a result carries it.
    round: int = 1
    # By round, ascending.
    reads: deque[PendingRead] = msgspec.field(default_factory=deque)
    waiting: list[WaitingRead] = msgspec.field(default_factory=list)
    # Payload bytes after the commit index.
    uncommitted_bytes: int = 0
    transfer: Transfer | None = None
    # (round, time sent) of rounds that no quorum has answered yet, ascending; for leases.
    rounds: deque[tuple[int, Instant]] = msgspec.field(default_factory=deque)
    # Time at which the newest round answered by a quorum was sent; None: no lease.
    leased_at: Instant | None = None
    # TimeoutNow was sent, so another node can be elected within the lease: no more lease reads in this term.
    is_lease_void: bool = False


Role = Follower | PreCandidate | Candidate | Leader

ROLE_NAMES: Final[dict[type[Role], str]] = {
    Follower: "follower",
    PreCandidate: "pre_candidate",
    Candidate: "candidate",
    Leader: "leader",
}

TRANSITIONS: Final[tuple[tuple[str, str, str], ...]] = (
    ("follower", "pre_candidate", "election timeout"),
    ("follower", "candidate", "election timeout without pre-vote, or TimeoutNow"),
    ("pre_candidate", "pre_candidate", "election timeout"),
    ("pre_candidate", "candidate", "a quorum would vote for it"),
    ("pre_candidate", "follower", "a leader, a newer term, or a quorum refuses"),
    ("candidate", "candidate", "election timeout without pre-vote"),
    ("candidate", "pre_candidate", "election timeout"),
    ("candidate", "leader", "votes of a quorum"),
    ("candidate", "follower", "a leader, a newer term, or a quorum refuses"),
    ("leader", "follower", "a newer term, no answers from a quorum, or it is no longer a voter"),
    ("follower", "follower", "a newer term, or a leader becomes known"),
)
"""(from, to, reason): all changes of role; checked after every simulated step, drawn in docs/protocols/raft.md."""
