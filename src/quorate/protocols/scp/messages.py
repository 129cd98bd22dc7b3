"""The statements of SCP, which are all signed, and its record. A value is the digest of a block."""

from typing import Annotated, Any, Final

import msgspec

from quorate.base.crypto import Digest, Signed
from quorate.kernel import Codec, Message, Record
from quorate.protocols.byzantine import Block, Checkpoint, Commit, Count, LedgerMessage, LedgerRecord, Request

Ballot = tuple[Count, Digest]
"""A counter and a value. Ballots with the same value are compatible."""
NO_BALLOT: Final[Ballot] = (0, b"")
COUNTER_MAX: Final = 2**62

_Values = Annotated[tuple[Digest, ...], msgspec.Meta(max_length=1_024)]


class Offer(Message, frozen=True):
    """The block behind the one value that a node introduces in a slot."""

    sequence: Count
    block: Block


class Nominate(Message, frozen=True):
    """The values that a node has voted to nominate, and accepted as nominated; both only grow."""

    sequence: Count
    voted: _Values = ()
    accepted: _Values = ()


class Prepare(Message, frozen=True, order=True):
    """A node's state in the ballot protocol; a greater one replaces it. Comments give the paper's names."""

    sequence: Count
    # b: it votes to prepare this ballot, that is, to abort all lower ones with other values.
    ballot: Ballot = NO_BALLOT
    # p and p': the highest ballot that it has accepted as prepared, and the highest with another value.
    prepared: Ballot = NO_BALLOT
    other_prepared: Ballot = NO_BALLOT
    # h: the highest ballot that it has confirmed as prepared.
    confirmed: Ballot = NO_BALLOT
    # c.n: it votes to commit the value of h with all counters from this one to that of h; 0: no such vote.
    commit_counter: Count = 0


Statement = Offer | Nominate | Prepare | Commit


class Stated(Record, frozen=True):
    """A statement of this node, or an offer of any node."""

    signed: Signed[Statement]


MESSAGES: Final[Codec[Any]] = Codec(LedgerMessage | Signed[Request | Checkpoint | Statement])
RECORDS: Final[Codec[Any]] = Codec(LedgerRecord | Stated)
