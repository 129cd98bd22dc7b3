"""Runs protocol machines and state machines on a node: hosts, links, groups, snapshots.

Only the origin of a batch, and followers whose clients wait for changes, are told of its commit at once. Telling all
would double the messages.
"""

from quorate.replication.applying import TURN_TIME, Applying, stamp_of
from quorate.replication.dirty_keys import DirtyKeys
from quorate.replication.frames import FRAME_BYTES_MAX, PROTOCOL_VERSION, FrameReader, Kind, frame
from quorate.replication.greeting import HELLOS, NOT_YET, Admission, Condition, Hello, Origin, Versions, last_admission
from quorate.replication.group import Group
from quorate.replication.host import Host
from quorate.replication.leaderless_node import (
    LEADERLESS_MESSAGES,
    LeaderlessNode,
    LeaderlessNodeConfig,
    LeaderlessNodeMessage,
    shared_ranges,
)
from quorate.replication.links import Links
from quorate.replication.links_config import LinksConfig
from quorate.replication.log_holds import PATIENCE, Hold, LogHolds
from quorate.replication.pace import Pace
from quorate.replication.reminders import remind
from quorate.replication.requests import (
    STAMP,
    Caller,
    Callers,
    Gathering,
    GroupConfig,
    Stamps,
    StateMachine,
    Vocabulary,
)
from quorate.replication.snapshots import PIECES, RESUMING_FORMAT, Sink, Snapshots, Source
from quorate.replication.tentative import TentativeEntries
from quorate.replication.timings import BUCKETS_NS, Histogram, SlowBatch, Timings
from quorate.replication.traced_group import TracedGroup
from quorate.replication.transfer_progress import TransferCounts, TransferProgress
from quorate.replication.trusted_clock import TrustedClock
from quorate.replication.turn import Turn
from quorate.replication.unanswered import propose_unanswered
