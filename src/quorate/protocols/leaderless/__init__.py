"""Leaderless replication: quorums, hints, repair, conflict rules. Source: DeCandia et al. 2007 (Dynamo)."""

from quorate.common.options import LEVELS
from quorate.protocols.leaderless.calls import (
    Absorb,
    Batch,
    PeerDown,
    PeerUp,
    Reconcile,
    Reconfigure,
    Request,
    Synchronized,
    Tick,
)
from quorate.protocols.leaderless.changes import Add, AnyChange, Count, Delete, Put, Remove, RemoveFields, SetFields
from quorate.protocols.leaderless.config import LeaderlessConfig, Purge, ReadRepair
from quorate.protocols.leaderless.core import Leaderless
from quorate.protocols.leaderless.invariants import InvariantBroken, NodesHistory, check_nodes, contains
from quorate.protocols.leaderless.lastwriter import LastWriterWins
from quorate.protocols.leaderless.levels import Need, needs_of
from quorate.protocols.leaderless.messages import MESSAGES, Bundle, Write
from quorate.protocols.leaderless.outputs import Answered, CellChanged, Failed, Settled
from quorate.protocols.leaderless.records import (
    RECORDS,
    Adopted,
    Born,
    Cursor,
    Gathered,
    Hinted,
    HintGone,
    Numbered,
    Stored,
    Streamed,
    canonical,
)
from quorate.protocols.leaderless.rulebook import MERGES, rule_named
from quorate.protocols.leaderless.rules import ChangeRefused, Rule, Seen
from quorate.protocols.leaderless.siblings import MergeFunction, Siblings
from quorate.protocols.leaderless.topology import REPLICA_COUNT_MAX, Place, Preferences, Topology, topology_of
