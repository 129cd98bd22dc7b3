"""The calls of a host to the machine of an ordered protocol."""

from quorate.kernel import Call, LogIndex, NodeId
from quorate.protocols.ordering.entries import SnapshotMarker


class Propose(Call, frozen=True, gc=False, tag=True):
    """Append payloads to the log, one COMMAND entry each. Answered by `Proposed` or `Refused`."""

    payloads: tuple[bytes, ...]
    # Chosen by the host; returned in the answer.
    token: int
    # The peer that forwarded the proposal; the leader notifies it of the commit at once. None: this node.
    origin: NodeId | None = None


class Read(Call, frozen=True, gc=False, tag=True):
    """Request an index that makes a read of the state machine linearizable. Answered by `ReadReady` or `ReadFailed`."""

    token: int
    # Whether the host knows that no entry in this node's log, beyond the applied ones, can change the replies.
    is_clean: bool = False


class Reconfigure(Call, frozen=True, gc=False, tag=True):
    """Change the members. Answered by `Proposed` or `Refused`; `Reconfigured` reports completion."""

    voters: tuple[NodeId, ...]
    learners: tuple[NodeId, ...]
    token: int


class TransferLeadership(Call, frozen=True, gc=False, tag=True):
    """Transfer leadership to a voter. Answered by `Transferred`, or by `Refused` (also after a timeout)."""

    to: NodeId
    token: int


class Campaign(Call, frozen=True, gc=False, tag=True):
    """Start an election now if no leader is known, as in a group that was just created. A protocol may ignore it."""


class Compact(Call, frozen=True, gc=False, tag=True):
    """Report a durable checkpoint of the state up to an applied index, so that the log can be compacted."""

    index: LogIndex
    # Keep no entries before the checkpoint, to save space; a peer that needs them gets a snapshot.
    is_whole: bool = False


class SnapshotReceived(Call, frozen=True, gc=False, tag=True):
    """Report that a snapshot was received completely, is verified and durable.

    Answered by `InstallSnapshot` or `SnapshotRefused`.
    """

    sender: NodeId
    marker: SnapshotMarker
    # The sender's epoch when the stream began.
    epoch: int


class SnapshotSent(Call, frozen=True, gc=False, tag=True):
    """Report the end of the stream requested by `SendSnapshot`, successful or not."""

    to: NodeId
    ok: bool


class PeerBusy(Call, frozen=True, gc=False, tag=True):
    """Report that a peer is busy with a long message, which may delay the others. A protocol may ignore it."""

    peer: NodeId


class PeerLost(Call, frozen=True, gc=False, tag=True):
    """Report a broken link to a peer: messages in flight may be lost."""

    peer: NodeId
