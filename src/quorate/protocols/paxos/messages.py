"""The messages and the record of single-decree Paxos."""

from typing import Final

from quorate.kernel import Codec, Message, Record

Ballot = tuple[int, int]
"""A number and the node that proposes; (0, 0) is below all ballots."""


class Prepare(Message, frozen=True, array_like=True, tag=True):
    """Phase 1a: asks for a promise to accept no lower ballot."""

    ballot: Ballot


class Promise(Message, frozen=True, array_like=True, tag=True):
    """Phase 1b: the promise, with the sender's last vote."""

    ballot: Ballot
    vote: tuple[Ballot, bytes] | None


class Accept(Message, frozen=True, array_like=True, tag=True):
    """Phase 2a: asks for a vote."""

    ballot: Ballot
    value: bytes


class Accepted(Message, frozen=True, array_like=True, tag=True):
    """Phase 2b: the vote."""

    ballot: Ballot


class Rejected(Message, frozen=True, array_like=True, tag=True):
    """The sender has promised a higher ballot."""

    promised: Ballot


class Chosen(Message, frozen=True, array_like=True, tag=True):
    """A majority has voted for this value in one ballot."""

    value: bytes


class Acceptor(Record, frozen=True, array_like=True, tag=True):
    """The durable state of a node; the last record wins."""

    promised: Ballot = (0, 0)
    vote: tuple[Ballot, bytes] | None = None


PaxosMessage = Prepare | Promise | Accept | Accepted | Rejected | Chosen
MESSAGES: Final[Codec[PaxosMessage]] = Codec(PaxosMessage)
