"""The messages between nodes. Any of them may be delayed, repeated, reordered or lost."""

from typing import Annotated, Final

import msgspec

from quorate.kernel import Codec, LogIndex, Message
from quorate.protocols.ordering import Entry, Epoch, Index

Number = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]


class RequestVote(Message, frozen=True, array_like=True, gc=False, tag=True):
    """Requests a vote (§5.2), or a pre-vote if `pre` is set (thesis §9.6)."""

    # The candidate's term; in a pre-vote, the term of the possible election.
    term: Epoch
    # The last entry in the candidate's log (§5.4.1).
    last_index: Index
    last_term: Epoch
    pre: bool = False
    # The leader requested this election, so voters ignore its lease (thesis §4.2.3).
    transfer: bool = False


class VoteResult(Message, frozen=True, array_like=True, gc=False, tag=True):
    """The response to `RequestVote`."""

    # The voter's term; in a granted pre-vote, the requested term.
    term: Epoch
    granted: bool
    pre: bool = False


class AppendEntries(Message, frozen=True, array_like=True, gc=False, tag=True):
    """Entries from the leader; without entries, a heartbeat, probe, read round or commit notice (§5.3)."""

    term: Epoch
    # The entry right before `entries`, which the follower must have.
    prev_index: Index
    prev_term: Epoch
    entries: tuple[Entry, ...]
    commit_index: Index
    # The latest round of the leader, returned in the result. 0: answer only if refused.
    round: Number = 0


class AppendResult(Message, frozen=True, array_like=True, gc=False, tag=True):
    """The response of a follower to `AppendEntries` or to a snapshot."""

    term: Epoch
    success: bool
    # On success: up to this index, the follower has the leader's entries on disk.
    match_index: Index
    # On refusal: the last index where the logs may agree, and the follower's term there (thesis §3.5, end of §5.3).
    hint_index: Index = LogIndex(0)
    hint_term: Epoch = 0
    round: Number = 0
    # On refusal: the refused `prev_index`, so that the leader can ignore delayed refusals.
    refused_index: Index = LogIndex(0)
    # On success: clients of the follower wait for changes, so it wants to know at once when these entries commit.
    awaits_commit: bool = False


class TimeoutNow(Message, frozen=True, array_like=True, gc=False, tag=True):
    """The leader asks a follower to campaign at once (thesis §3.10)."""

    term: Epoch


class ReadIndexRequest(Message, frozen=True, array_like=True, gc=False, tag=True):
    """A follower requests the index that a read must wait for (thesis §6.4)."""

    term: Epoch
    token: Number


class ReadIndexResponse(Message, frozen=True, array_like=True, gc=False, tag=True):
    """The response to `ReadIndexRequest`; index 0 means refused: retry with the new leader."""

    term: Epoch
    token: Number
    index: Index


RaftMessage = (
    RequestVote | VoteResult | AppendEntries | AppendResult | TimeoutNow | ReadIndexRequest | ReadIndexResponse
)

MESSAGES: Final[Codec[RaftMessage]] = Codec(RaftMessage)
"""Encodes and decodes the messages between Raft nodes."""
