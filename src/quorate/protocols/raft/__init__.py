"""Raft consensus: one leader orders commands, and a majority commits them."""

from quorate.protocols.raft.config import RaftConfig
from quorate.protocols.raft.core import Raft, Rejoined
from quorate.protocols.raft.invariants import ClusterHistory, check_cluster
from quorate.protocols.raft.leader import Shared
from quorate.protocols.raft.log import RaftLog
from quorate.protocols.raft.messages import (
    MESSAGES,
    AppendEntries,
    AppendResult,
    RaftMessage,
    ReadIndexRequest,
    ReadIndexResponse,
    RequestVote,
    TimeoutNow,
    VoteResult,
)
from quorate.protocols.raft.progress import Probe, Progress, Replicate, Snapshotting
from quorate.protocols.raft.records import RECORDS, Append, HardState, RaftRecord
from quorate.protocols.raft.roles import TRANSITIONS, Candidate, Follower, Leader, PreCandidate, Role
