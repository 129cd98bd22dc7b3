"""The messages and records of Multi-Paxos. A ballot is an even epoch, and a slot is an index."""

from typing import Final

from quorate.kernel import Codec, Message, Record
from quorate.protocols.ordering import Entry, Epoch, Index, SnapshotMarker

Vote = tuple[Epoch, Entry]
"""The ballot in which an entry was accepted, which may be later than the epoch of its first proposal."""


class Prepare(Message, frozen=True, array_like=True, gc=False, tag=True):
    """Phase 1a, for all slots after the sender's commit index."""

    ballot: Epoch
    commit_index: Index


class Promise(Message, frozen=True, array_like=True, gc=False, tag=True):
    """Phase 1b, with the sender's last vote in every slot after `after_index`."""

    ballot: Epoch
    after_index: Index
    votes: tuple[Vote, ...]


class Accept(Message, frozen=True, array_like=True, gc=False, tag=True):
    """Phase 2a; without entries, a heartbeat or a commit notice."""

    ballot: Epoch
    entries: tuple[Entry, ...]
    # Up to this slot, whatever this ballot has proposed is chosen.
    commit_index: Index
    # The number of a heartbeat, returned in the answer; 0 in other messages.
    round: int = 0


class Accepted(Message, frozen=True, array_like=True, gc=False, tag=True):
    """Phase 2b, and the answer to a heartbeat."""

    ballot: Epoch
    slots: tuple[Index, ...]
    commit_index: Index
    round: int
    # The sender lacks entries that the request reported as chosen.
    is_behind: bool


class Rejected(Message, frozen=True, array_like=True, gc=False, tag=True):
    """The sender has promised a higher ballot."""

    promised: Epoch


class Fetch(Message, frozen=True, array_like=True, gc=False, tag=True):
    """Asks for the chosen entries after a slot."""

    commit_index: Index


class Chosen(Message, frozen=True, array_like=True, gc=False, tag=True):
    """Consecutive committed entries for a node that is behind, and how many the sender has."""

    entries: tuple[Entry, ...]
    commit_index: Index


class ReadRequest(Message, frozen=True, array_like=True, gc=False, tag=True):
    """Asks the leader for the index that a read must wait for."""

    # Random for each start of the sender, because tokens repeat after a restart.
    life: int
    token: int


class ReadResponse(Message, frozen=True, array_like=True, gc=False, tag=True):
    """The index for a read; None: refused."""

    request: ReadRequest
    index: Index | None


class Promised(Record, frozen=True, array_like=True, gc=False, tag=True):
    """This node accepts no lower ballot."""

    ballot: Epoch


class Voted(Record, frozen=True, array_like=True, gc=False, tag=True):
    """Entries that replace earlier ones in their slots. The stored entries up to `commit_index` are chosen."""

    ballot: Epoch
    entries: tuple[Entry, ...]
    commit_index: Index


_Message = Prepare | Promise | Accept | Accepted | Rejected | Fetch | Chosen | ReadRequest | ReadResponse
MESSAGES: Final[Codec[_Message]] = Codec(_Message)
RECORDS: Final[Codec[Promised | Voted | SnapshotMarker]] = Codec(Promised | Voted | SnapshotMarker)
