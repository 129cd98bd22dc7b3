"""The statements, messages and records of a `Ledger`."""

from typing import Annotated

import msgspec

from quorate.base.crypto import Certificate, Digest, Signed
from quorate.kernel import Message, NodeId, Output, Record
from quorate.protocols.ordering import SnapshotMarker

Count = Annotated[int, msgspec.Meta(ge=0, le=2**62)]


class Request(Message, frozen=True):
    """The proposals of one node. Without payloads, it is a barrier for reads."""

    # Grows with every request of the node, also across restarts.
    number: Count
    payloads: tuple[bytes, ...]


Block = tuple[Signed[Request], ...]


class Commit(Message, frozen=True):
    """A vote for the block at a sequence number. The votes of a quorum decide it."""

    view: Count
    sequence: Count
    digest: Digest


class Checkpoint(Message, frozen=True):
    """The state of the ledger after a block."""

    sequence: Count
    # The index of the last entry.
    index: Count
    # The last executed request of each member, in the order of the members.
    numbers: tuple[Count, ...]
    # A hash chain over all blocks.
    digest: Digest


class Decided(Message, frozen=True):
    """A block with the proof that it is decided."""

    certificate: Certificate[Commit]
    block: Block


class Status(Message, frozen=True):
    """What a node has. It is not signed, because its only effect is that messages are sent again."""

    sequence: Count
    stable_sequence: Count
    commit_index: Count
    # The newest request of each member, executed or not.
    numbers: tuple[Count, ...]
    # The first view that the node can still enter.
    next_view: Count


class Booted(Record, frozen=True):
    """The node has started this many times."""

    count: Count


class Learned(Record, frozen=True):
    """A block is decided."""

    decided: Decided


class Stabilized(Record, frozen=True):
    """A quorum has reached a checkpoint."""

    certificate: Certificate[Checkpoint]


class Truncated(Record, frozen=True):
    """The blocks up to a checkpoint are dropped, because the host's state contains them."""

    certificate: Certificate[Checkpoint]


class SendBlocks(Output, frozen=True):
    """Send a peer the `Decided` messages of these blocks from the host's archive."""

    to: NodeId
    sequences: range


LedgerMessage = Decided | Status | Certificate[Checkpoint]
LedgerRecord = Booted | Learned | Stabilized | Truncated | SnapshotMarker
