"""The messages and records of HoneyBadgerBFT. Each part names the node whose proposal it is about."""

from typing import Annotated, Any, Final

import msgspec

from quorate.base.crypto import Digest, Signed, threshold
from quorate.kernel import Codec, Message, NodeId, Record
from quorate.protocols.byzantine import (
    REQUEST_BYTES_MAX,
    Block,
    Checkpoint,
    Commit,
    Count,
    LedgerMessage,
    LedgerRecord,
    Request,
)


class Stripe(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One node's piece of a proposal, with its Merkle proof."""

    root: Digest
    path: Annotated[tuple[Digest, ...], msgspec.Meta(max_length=8)]
    data: Annotated[bytes, msgspec.Meta(max_length=2 * REQUEST_BYTES_MAX)]


class Value(Message, frozen=True):
    """The proposer gives the receiver its stripe."""

    proposer: NodeId
    stripe: Stripe


class Echo(Message, frozen=True):
    """The sender shows its stripe to all nodes."""

    proposer: NodeId
    stripe: Stripe


class Ready(Message, frozen=True):
    """Enough honest nodes have stripes with this root."""

    proposer: NodeId
    root: Digest


class Estimate(Message, frozen=True):
    """An honest node has entered the round with this value (BVAL in the paper)."""

    proposer: NodeId
    round: Count
    value: bool


class Aux(Message, frozen=True):
    """The first value for which the sender had 2f+1 estimates."""

    proposer: NodeId
    round: Count
    value: bool


class Conf(Message, frozen=True):
    """The value in the n-f `Aux` messages that the sender waited for; None: both values."""

    proposer: NodeId
    round: Count
    value: bool | None


class Coin(Message, frozen=True):
    """A share of the round's coin."""

    proposer: NodeId
    round: Count
    share: threshold.Share


class Decryption(Message, frozen=True):
    """A share of the key of an included proposal."""

    proposer: NodeId
    share: threshold.Share


Vote = Estimate | Aux | Conf | Coin
Part = Value | Echo | Ready | Vote | Decryption


class Parts(Message, frozen=True):
    """Parts for one block, which share a signature."""

    sequence: Count
    parts: tuple[Part, ...]


class Offered(Record, frozen=True):
    """This node's proposal for a block."""

    sequence: Count
    requests: Block


class Heard(Record, frozen=True):
    """A part that this node has used."""

    sequence: Count
    sender: NodeId
    part: Part


MESSAGES: Final[Codec[Any]] = Codec(LedgerMessage | Signed[Request | Checkpoint | Commit | Parts])
RECORDS: Final[Codec[Any]] = Codec(LedgerRecord | Offered | Heard)
