"""The messages besides those of Raft. Any of them may be delayed, repeated, reordered or lost."""

from typing import Any, Final

from quorate.kernel import Codec, Message
from quorate.protocols.ordering import Configuration, Entry, Epoch, Index
from quorate.protocols.raft import RaftMessage


class ShowView(Message, frozen=True):
    """The heartbeat for a witness, which answers with an `AppendResult` when the view is on its disk."""

    term: Epoch
    configuration: Configuration
    round: int


class InChain(Message, frozen=True):
    """Base class of messages that are valid in only one version of the chain."""

    term: Epoch
    view_index: Index


class Forward(InChain, frozen=True):
    """To the successor: these entries and all earlier ones are on the disks of all its predecessors."""

    entries: tuple[Entry, ...]


class Ack(InChain, frozen=True):
    """To the predecessor: the tail has committed all entries up to an index."""

    index: Index


class Resend(InChain, frozen=True):
    """To the head: the entries after this index did not arrive."""

    index: Index


class Renew(InChain, frozen=True):
    """To the head: a request for a lease."""

    number: int


class Lease(InChain, frozen=True):
    """The response to `Renew`: for one election timeout, nothing is committed without the receiver's knowledge."""

    number: int


class VersionQuery(Message, frozen=True):
    """To the tail: a request for the index that a read must wait for."""

    term: Epoch
    number: int


class Version(Message, frozen=True):
    """The response to `VersionQuery`; index 0: the sender is not a tail with a lease."""

    term: Epoch
    number: int
    index: Index


BACKUP_MESSAGES: Final[Codec[Any]] = Codec(RaftMessage | ShowView)
CHAIN_MESSAGES: Final[Codec[Any]] = Codec(
    RaftMessage | ShowView | Forward | Ack | Resend | Renew | Lease | VersionQuery | Version
)
