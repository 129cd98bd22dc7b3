"""The contract of all protocols that put commands into one order on all nodes; `designs.py` lists them.

A host calls `Propose`, `Read`, `Compact` and the others, and receives outputs. Whatever is built on this package
(groups, snapshots, servers, simulations, comparisons) works with every protocol that keeps these rules:

1. Agreement: all nodes deliver the same entry at an index, in all their lives.
2. Order: `Committed` delivers indexes without gaps, each once per life, and only from this node's own disk.
3. Epochs of delivered entries never fall, and a prefix of what a node proposed in an epoch is delivered.
4. A command is acknowledged when it is delivered, never earlier.
5. The index of `ReadReady` covers everything that was acknowledged anywhere before the `Read`.
6. `Refused` means that the call had and will have no effect.

`Reconfigure` and `TransferLeadership` are optional: a protocol may refuse them. `order.py` checks rules 1 to 3.
A design whose `Promises` say so gives up rule 4 (`may_lose_writes`) or rule 5 (`has_stale_reads`).

Source      Junqueira, Reed & Serafini 2011, section III (rule 3, primary order); Schneider 1990 (rules 1 and 2).

To add a protocol:

- Subclass `Replicator` or `BasicReplicator`, and keep the six rules above.
- Add a line to `DESIGNS` in `protocols/ordering/designs.py`. The server, the simulator, comparisons and benchmarks now
  run it, and test its `Promises`.
- Give it a scope in `lab/explore/ordered.py`, marks in `lab/campaigns/marks.py`, and bugs in the museum.
"""

from quorate.protocols.ordering.basic import BasicReplicator, first_entries
from quorate.protocols.ordering.calls import (
    Campaign,
    Compact,
    PeerBusy,
    PeerLost,
    Propose,
    Read,
    Reconfigure,
    SnapshotReceived,
    SnapshotSent,
    TransferLeadership,
)
from quorate.protocols.ordering.designs import DESIGNS, Design
from quorate.protocols.ordering.entries import (
    COMMAND,
    CONFIGURATION,
    CONFIGURATIONS,
    EMPTY,
    AuthoredEntry,
    Configuration,
    Entry,
    Epoch,
    Index,
    SnapshotMarker,
    View,
)
from quorate.protocols.ordering.order import DeliveredOrder, InvariantBroken, in_primary_order
from quorate.protocols.ordering.outputs import (
    Committed,
    EntriesLost,
    InstallSnapshot,
    Proposed,
    ReadFailed,
    ReadReady,
    Reconfigured,
    Refused,
    Revoked,
    RoleChanged,
    SendSnapshot,
    SnapshotRefused,
    Tentative,
    Transferred,
)
from quorate.protocols.ordering.replicator import Replicator
from quorate.protocols.ordering.settings import Options, Promises, Settings

__all__ = [
    "COMMAND", "CONFIGURATION", "CONFIGURATIONS", "DESIGNS", "EMPTY", "AuthoredEntry", "BasicReplicator", "Campaign",
    "Committed",
    "Compact", "Configuration", "DeliveredOrder", "Design", "EntriesLost", "Entry", "Epoch", "Index", "InstallSnapshot",
    "InvariantBroken", "Options", "PeerBusy",
    "PeerLost", "Promises", "Propose", "Proposed", "Read", "ReadFailed", "ReadReady",
    "Reconfigure", "Reconfigured", "Refused", "Replicator", "Revoked", "RoleChanged", "SendSnapshot", "Settings",
    "SnapshotMarker", "SnapshotReceived", "SnapshotRefused", "SnapshotSent", "Tentative", "TransferLeadership",
    "Transferred", "View", "first_entries", "in_primary_order",
]  # fmt: skip
