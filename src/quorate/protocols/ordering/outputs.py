"""The outputs of the machine of an ordered protocol to its host."""

from quorate.kernel import LogIndex, NodeId, Output
from quorate.protocols.ordering.entries import Configuration, Entry, SnapshotMarker


class Proposed(Output, frozen=True, gc=False, tag=True):
    """The proposal is in the leader's log and is committed if this index is later committed with this epoch."""

    token: int
    # Index of the first payload; the others follow.
    first_index: LogIndex
    epoch: int


class Refused(Output, frozen=True, gc=False, tag=True):
    """A call was refused and had no effect (a transfer: it did not complete in time)."""

    token: int
    # The current leader; None if unknown.
    leader: NodeId | None
    # For humans and tests, for example: not leader, overloaded, transfer in progress.
    reason: str


class Committed(Output, frozen=True, gc=False, tag=True):
    """Entries to apply, in order, already on this node's disk; each is delivered once until the node restarts."""

    entries: tuple[Entry, ...]


class Tentative(Output, frozen=True, gc=False, tag=True):
    """Entries to apply and acknowledge early. `Committed` delivers them again; until then, no checkpoint has them."""

    entries: tuple[Entry, ...]


class Revoked(Output, frozen=True, gc=False, tag=True):
    """The tentative entries, which follow `index`, may never be committed: the host must undo them."""

    index: LogIndex
    entry_count: int


class ReadReady(Output, frozen=True, gc=False, tag=True):
    """A read is linearizable on any state that has applied the entry at `index`."""

    token: int
    index: LogIndex


class ReadFailed(Output, frozen=True, gc=False, tag=True):
    """No leader confirmed the read; retry it."""

    token: int


class RoleChanged(Output, frozen=True, gc=False, tag=True):
    """The role, the epoch or the known leader has changed."""

    # "leader", or the protocol's name for another role.
    role: str
    epoch: int
    leader: NodeId | None


class SendSnapshot(Output, frozen=True, gc=False, tag=True):
    """Stream the latest checkpoint (at `marker` or later) to a peer, then call `SnapshotSent`."""

    to: NodeId
    marker: SnapshotMarker


class InstallSnapshot(Output, frozen=True, gc=False, tag=True):
    """Replace the state machine by the received snapshot; its marker is already on disk."""

    marker: SnapshotMarker


class SnapshotRefused(Output, frozen=True, gc=False, tag=True):
    """A received snapshot is stale or not needed, so the host may delete it.

    Exception: another copy with the same marker is still to be installed (then the marker is the machine's `snapshot`).
    """

    marker: SnapshotMarker


class Reconfigured(Output, frozen=True, gc=False, tag=True):
    """A membership change is complete: this configuration is committed and not joint. Delivered on every node."""

    configuration: Configuration


class Transferred(Output, frozen=True, gc=False, tag=True):
    """This node is no longer leader, after a transfer."""

    token: int


class EntriesLost(Output, frozen=True, gc=False, tag=True):
    """A peer no longer has entries that it had acknowledged: its data directory was replaced. They are sent again."""

    peer: NodeId
    # The last entry that it had acknowledged, and the last one that it has now.
    acknowledged_index: LogIndex
    last_index: LogIndex
