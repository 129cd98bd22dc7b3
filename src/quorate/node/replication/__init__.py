"""Runs protocol machines and state machines on a node: hosts, links, groups, snapshots.

Only the origin of a batch, and followers whose clients wait for changes, are told of its commit at once. Telling all
would double the messages.
"""

from quorate.node.replication.applying import TURN_TIME, Applying, stamp_of
from quorate.node.replication.dirty_keys import DirtyKeys
from quorate.node.replication.frames import FRAME_BYTES_MAX, PROTOCOL_VERSION, FrameReader, Kind, frame
from quorate.node.replication.greeting import (
    HELLOS,
    NOT_YET,
    SUCCESSIONS,
    SUCCESSIONS_KEY,
    SUCCESSOR_HELLOS,
    Admission,
    Condition,
    Hello,
    Origin,
    Succession,
    Versions,
    last_admission,
)
from quorate.node.replication.group import Group
from quorate.node.replication.host import Host
from quorate.node.replication.leaderless_node import (
    LEADERLESS_MESSAGES,
    LeaderlessNode,
    LeaderlessNodeConfig,
    LeaderlessNodeMessage,
    shared_ranges,
)
from quorate.node.replication.links import Links
from quorate.node.replication.links_config import LinksConfig
from quorate.node.replication.log_holds import PATIENCE, Hold, LogHolds
from quorate.node.replication.pace import Pace
from quorate.node.replication.reminders import remind
from quorate.node.replication.requests import (
    STAMP,
    Caller,
    Callers,
    Gathering,
    GroupConfig,
    Stamps,
    StateMachine,
    Vocabulary,
)
from quorate.node.replication.snapshots import PIECES, Sink, Snapshots, Source
from quorate.node.replication.tentative import TentativeEntries
from quorate.node.replication.timings import BUCKETS_NS, Histogram, SlowBatch, Timings
from quorate.node.replication.traced_group import TracedGroup
from quorate.node.replication.transfer_progress import TransferCounts, TransferProgress
from quorate.node.replication.trusted_clock import TrustedClock
from quorate.node.replication.turn import Turn
from quorate.node.replication.unanswered import propose_unanswered
