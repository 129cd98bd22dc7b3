"""The acceptor and the learner of Multi-Paxos: promises, votes, the chosen prefix, and catching up."""

from abc import abstractmethod
from collections.abc import Sequence
from random import Random
from typing import Final

from quorate.kernel import CancelTimer, LogIndex, Message, NodeId, Record, Send, SetTimer, marks
from quorate.protocols.multipaxos.messages import (
    Accept,
    Accepted,
    Chosen,
    Fetch,
    Prepare,
    Promise,
    Promised,
    Rejected,
    Vote,
    Voted,
)
from quorate.protocols.ordering import (
    BasicReplicator,
    Entry,
    SendSnapshot,
    Settings,
    SnapshotSent,
    first_entries,
    in_primary_order,
)

SILENCE: Final = "silence"
"""Timer: a follower stops trusting its leader; a leader without a write quorum steps down."""
ELECTION: Final = "election"
"""Timer: a node without a leader starts phase 1."""

# Limits of the votes in open slots, because one promise must contain them all.
_VOTE_COUNT_MAX: Final = 1_024
_VOTE_BYTES_MAX: Final = 16 << 20
_CHOSEN_COUNT_MAX: Final = 4_096


class Acceptor(BasicReplicator):
    """The durable half of a node. It votes in any slot, in any order."""

    def __init__(self, settings: Settings, records: Sequence[Record], rng: Random) -> None:
        super().__init__(settings, records, rng)
        self.promised = 0
        # Slot → the last vote; only for slots after the commit index.
        self.votes: dict[int, Vote] = {}
        self._leader: NodeId | None = None
        self._recovered_index = self.commit_index
        self._receiving_snapshot: dict[NodeId, None] = {}
        for record in records:
            match record:
                case Promised(ballot):
                    self.promised = ballot
                case Voted(ballot, entries, commit_index):
                    self.votes |= {entry.index: (ballot, entry) for entry in entries if entry.index > self.commit_index}
                    self._recovered_index = max(self._recovered_index, commit_index)

    @property
    def epoch(self) -> int:
        """The promised ballot."""
        return self.promised

    @property
    def leader(self) -> NodeId | None:
        """The owner of the promised ballot, if it has recently sent a heartbeat."""
        return self._leader

    @property
    def delivered_epoch(self) -> int:
        """The epoch of the last committed entry."""
        return self.committed[-1].epoch if self.committed else self.snapshot.epoch

    def held_entries(self) -> Sequence[Entry]:
        """Return the committed and the accepted entries."""
        return [*self.committed, *(entry for _ballot, entry in self.votes.values())]

    def recovery_records(self) -> tuple[Record, ...]:
        """Return the promise, the marker, and the entries after it."""
        chosen = Voted(0, tuple(self.committed[self.snapshot.index - self.base_index :]), self.commit_index)
        votes = [Voted(ballot, (entry,), self.commit_index) for ballot, entry in self.votes.values()]
        return (Promised(self.promised), self.snapshot, chosen, *votes)

    @abstractmethod
    def _step_down(self) -> None:
        """Become a follower without a leader."""

    def _send(self, to: NodeId, message: Message) -> None:
        self._emit(Send(to, message))

    def _promise(self, ballot: int) -> None:
        if self.promised < ballot:
            self.promised = ballot
            self._persist(Promised(ballot))

    def _vote(self, ballot: int, entries: tuple[Entry, ...], commit_index: LogIndex) -> None:
        for entry in entries:
            self.votes[entry.index] = (ballot, entry)
        self._persist(Voted(ballot, entries, commit_index))

    def _has_room(self) -> bool:
        held_bytes = sum([len(entry.payload) for _ballot, entry in self.votes.values()])
        return len(self.votes) < _VOTE_COUNT_MAX and held_bytes < _VOTE_BYTES_MAX

    def _on_prepare(self, sender: NodeId, message: Prepare) -> None:
        if self._leader not in (None, sender):
            marks.hit("multipaxos: ignored a candidate while there is a leader")
        elif message.ballot < self.promised:
            self._send(sender, Rejected(self.promised))
        elif message.commit_index < self.commit_index:
            # A promise would omit the committed slots, so the candidate must learn them first.
            marks.hit("multipaxos: a candidate is behind")
            self._send_chosen(sender, message.commit_index)
        else:
            self._step_down()
            self._promise(message.ballot)
            votes = tuple(vote for slot, vote in sorted(self.votes.items()) if slot > message.commit_index)
            self._send(sender, Promise(message.ballot, message.commit_index, votes))

    def _on_accept(self, sender: NodeId, message: Accept) -> None:
        ballot, entries = message.ballot, message.entries
        if ballot < self.promised:
            marks.hit("multipaxos: rejected an old leader")
            self._send(sender, Rejected(self.promised))
            return
        is_new = self._leader != sender
        if is_new:
            self._step_down()
            self._leader = sender
            self._emit(CancelTimer(ELECTION))
        if is_new or message.round:
            self._emit(SetTimer(SILENCE, self.settings.election_timeout))
        self._promise(ballot)
        self.leader_commit_index = message.commit_index
        self._learn_from(message)
        if self.votes and not self._has_room():
            entries = tuple(entry for entry in entries if entry.index <= self.commit_index + 1)
        if unknown := tuple([entry for entry in entries if entry.index > self.commit_index]):
            self._vote(ballot, unknown, self.commit_index)
        if entries or message.round:
            slots, is_behind = tuple([entry.index for entry in entries]), self.commit_index < message.commit_index
            self._send(sender, Accepted(ballot, slots, self.commit_index, message.round, is_behind))

    def _learn_from(self, message: Accept) -> None:
        """Commit the votes of the leader's ballot up to its commit index; those of other ballots may have lost."""
        slot = self.commit_index + 1
        while slot <= message.commit_index and slot in self.votes and self.votes[slot][0] == message.ballot:
            slot += 1
        self._learn(slot - 1)

    def _learn(self, index: int) -> None:
        """Commit the entries of this node's votes up to a slot."""
        entries, epoch = [], self.delivered_epoch
        for slot in range(self.commit_index + 1, index + 1):
            entry = in_primary_order(self.votes.pop(slot)[1], epoch)
            entries.append(entry)
            epoch = entry.epoch
        if entries:
            self._commit(entries)

    def _send_chosen(self, to: NodeId, after_index: LogIndex) -> None:
        offset = after_index - self.base_index
        if offset >= 0:
            entries = self.committed[offset : offset + _CHOSEN_COUNT_MAX]
            self._send(to, Chosen(first_entries(entries, self.settings.message_bytes_max), self.commit_index))
        elif to not in self._receiving_snapshot:
            marks.hit("multipaxos: a peer needs a snapshot")
            self._receiving_snapshot[to] = None
            self._answer(SendSnapshot(to, self.snapshot))

    def _on_fetch(self, sender: NodeId, message: Fetch) -> None:
        self._send_chosen(sender, message.commit_index)

    def _on_chosen(self, sender: NodeId, message: Chosen) -> None:
        entries = tuple(entry for entry in message.entries if entry.index > self.commit_index)
        if entries and all(entry.index == slot for slot, entry in enumerate(entries, self.commit_index + 1)):
            self._vote(0, entries, entries[-1].index)
            self._learn(entries[-1].index)
            if self.commit_index < message.commit_index:
                self._send(sender, Fetch(self.commit_index))

    def _on_snapshot_sent(self, call: SnapshotSent) -> None:
        self._receiving_snapshot.pop(call.to, None)

    def _on_checkpoint(self) -> None:
        self.votes = {slot: vote for slot, vote in self.votes.items() if slot > self.commit_index}
