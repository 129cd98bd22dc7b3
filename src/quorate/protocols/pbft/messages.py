"""The statements, messages and records of PBFT."""

from typing import Any, Final

from quorate.base.crypto import Certificate, Digest, Signed
from quorate.kernel import Codec, Message, Record
from quorate.protocols.byzantine import Block, Checkpoint, Commit, Count, LedgerMessage, LedgerRecord, Request


class Prepare(Message, frozen=True):
    """The only block that the signer accepts for this view and sequence number."""

    view: Count
    sequence: Count
    digest: Digest


class PrePrepare(Message, frozen=True):
    """A new block, with the primary's vote for it."""

    vote: Signed[Prepare]
    block: Block


class ViewChange(Message, frozen=True):
    """The signer no longer votes in views before this one."""

    view: Count
    stable: Certificate[Checkpoint]
    # For each sequence number after the checkpoint, the newest certificate that the signer has.
    prepared: tuple[Certificate[Prepare], ...]


class NewView(Message, frozen=True):
    """The primary starts its view. Every node derives the first blocks from these statements of a quorum."""

    view: Count
    changes: tuple[Signed[ViewChange], ...]


class Accepted(Record, frozen=True):
    """This node votes for a block."""

    prepare: Prepare


class Stored(Record, frozen=True):
    """This node keeps a block that may be decided, also in a later view."""

    sequence: Count
    digest: Digest
    block: Block


class Prepared(Record, frozen=True):
    """This node has seen the votes of a quorum, and commits."""

    certificate: Certificate[Prepare]


class ViewRequested(Record, frozen=True):
    """This node has left all views before this one."""

    view: Count


class ViewEntered(Record, frozen=True):
    """This node takes part in a view, and votes for the blocks that it starts with."""

    new_view: Signed[NewView]


_Statement = Request | Checkpoint | Prepare | Commit | ViewChange | NewView
MESSAGES: Final[Codec[Any]] = Codec(LedgerMessage | PrePrepare | Signed[_Statement])
RECORDS: Final[Codec[Any]] = Codec(LedgerRecord | Accepted | Stored | Prepared | ViewRequested | ViewEntered)
