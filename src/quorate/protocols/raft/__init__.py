"""Raft consensus: one leader orders commands, and a majority commits them.

The files follow the paper and the thesis. `state.py` has figure 2 and §5.1. `elections.py` has §5.2, §5.4.1 and thesis
§9.6. `leader.py` and `follower.py` have §5.3, §5.4.2 and §7. `membership.py` has §6 and thesis §3.10, `reads.py` has §8
and thesis §6.4, and `invariants.py` has figure 3.

`core.py` lists the main deviations. In addition:

- Even a change of one node is joint, because the single-server change had a bug, found in 2015.
- Probes contain no entries, so a peer that is down gets no large messages.
- Refusals carry a round number, so one lost message causes only one resend.
- A sole voter campaigns at once, but counts its vote only when it is on disk.
- The log in memory is bounded by `uncommitted_bytes_max`, `trailing_bytes_max` and the committed entries that are not
  compacted yet.

Limits:

- A founder's first record is the initial configuration, so later edits of its file cannot change the voters.
- Without `pre_vote` or `check_quorum`, a removed node can depose leaders. Shut it down.
- A lease lasts T(1 - d)/(1 + d) for an election timeout T, and is safe only while clocks drift by at most d.
- A forwarded read fails after an election timeout if a message is lost. Retry it.
"""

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
