"""Leaderless replication: quorums, hints, repair, conflict rules. Source: DeCandia et al. 2007 (Dynamo).

`core.py` lists the main deviations from Dynamo. In addition:

- Local levels send to each remote owner, not to one that relays.
- A stand-in creates versions only if no owner is reachable. Such an outage can add one actor per key and stand-in to
  the clocks.
- A node draws a new actor when it has lost its disk or given cells away, because it no longer knows which of its
  versions are in use.
- To replace or cancel a move that cannot finish, use `with_nodes(…, instead_of=plan)`.

A move scans 20,000 keys per 100 ms, before and after it streams.

`topology.py` has Dynamo's §4.3, and `siblings.py` and `stamps.py` have §4.4. `writes.py`, `reads.py` and `forwards.py`
have §4.5 and §5, `hints.py` has §4.6, and `movement` has §4.8 and §4.9.
"""

from quorate.base.common.options import LEVELS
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
