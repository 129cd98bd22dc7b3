"""Multi-Paxos with flexible quorums: the proposer, and with it a complete node.

Theory. Each slot of the log is one instance of Paxos. A node runs phase 1 once for all open slots, proposes the
reported entries again, and then needs only phase 2 for each command. The proof requires only that every quorum of phase
1 (`elect` nodes) overlaps every quorum of phase 2 (`write` nodes), so smaller write quorums cost larger elections.

Slots are chosen independently, so a command can be chosen after a later leader's, or without the one before it. Its
client may already have been told that it failed. `in_primary_order` replaces such commands by empty entries.

Persists    Promised(ballot), Voted(ballot, entries, commit index), SnapshotMarker.
Source      Lamport 2001, "Paxos made simple", section 3; Howard, Malkhi & Spiegelman 2016, "Flexible Paxos".
Deviations  docs/protocols/paxos.md has those that users notice. The others follow.

- Every node has all three roles, and only the proposer counts votes.
- A candidate that is behind gets the chosen entries instead of a promise.
- Acceptors ignore candidates while they have a leader, and a candidate promises itself last. So one returning node does
  not depose the leader, but several can.

For `in_primary_order`, each leader starts with an empty entry, and its commands are applied only while their slots are
consecutive. `quorate lab museum run paxos-without-primary-order` shows what happens otherwise.
"""

from collections.abc import Sequence
from random import Random
from typing import ClassVar, Final

import msgspec

from quorate.kernel import CancelTimer, Duration, LogIndex, Message, NodeId, Record, Send, SetTimer
from quorate.kernel.errors import ConfigError
from quorate.protocols.multipaxos.acceptor import ELECTION, SILENCE, Acceptor
from quorate.protocols.multipaxos.messages import (
    MESSAGES,
    RECORDS,
    Accept,
    Accepted,
    Chosen,
    Prepare,
    Promise,
    Promised,
    ReadRequest,
    ReadResponse,
    Rejected,
    Vote,
)
from quorate.protocols.ordering import (
    COMMAND,
    EMPTY,
    Campaign,
    Entry,
    Options,
    Promises,
    Propose,
    Proposed,
    Read,
    ReadFailed,
    ReadReady,
    Settings,
    SnapshotReceived,
    first_entries,
)

HEARTBEAT: Final = "heartbeat"
"""Timer: a leader begins a round."""
_READ_COUNT_MAX: Final = 4_096
_GAP_MAX: Final = 1 << 20
"""A candidate ignores a promise with a vote that is further ahead, because it could not fill the gap."""


class Candidate(msgspec.Struct):
    """A node in phase 1, with the votes that its peers have reported."""

    ballot: int
    promises: dict[NodeId, tuple[Vote, ...]] = {}


class Proposal(msgspec.Struct):
    """An open slot of a leader."""

    # The last round before it was sent, and the peers that are notified of its commit at once.
    round: int
    waiting: tuple[NodeId, ...]
    # The leader's own vote counts when this many writes are stable.
    write_count: int
    voters: dict[NodeId, None] = {}


class Progress(msgspec.Struct):
    """A leader's view of a peer."""

    commit_index: LogIndex = LogIndex(0)
    # The last round that it has answered, and the round in which it was last sent what it had missed.
    round: int = 0
    repaired_round: int = 0


class Leader(msgspec.Struct):
    """A node in phase 2."""

    # The slot of its first own entry; earlier ballots have chosen nothing from there on.
    first_index: int
    progress: dict[NodeId, Progress]
    # All slots after the commit index that it has used.
    proposals: dict[int, Proposal] = {}
    # The last round that it has begun, and that a write quorum has answered.
    round: int = 0
    confirmed_round: int = 0
    # The round that each read waits for, its node, and its answer.
    reads: list[tuple[int, NodeId, ReadResponse]] = []


def quorum_sizes(node_count: int, options: Options) -> tuple[int, int]:
    """Return the sizes of the quorums of phase 1 and phase 2; raise ConfigError unless they always overlap."""
    elect, write = int(options["elect"]), int(options["write"])
    for name, size in (("elect", elect), ("write", write)):
        if not 0 <= size <= node_count:
            raise ConfigError(f"{name} must be between 1 and the number of nodes, {node_count}, got {size}")
    write = write or node_count + 1 - (elect or node_count // 2 + 1)
    elect = elect or node_count + 1 - write
    if elect + write <= node_count:
        raise ConfigError(
            f"elect = {elect} and write = {write} do not overlap on {node_count} nodes, so a new leader could miss "
            f"an acknowledged write; their sum must be at least {node_count + 1}"
        )
    return elect, write


class MultiPaxos(Acceptor):
    """One node of Multi-Paxos."""

    MESSAGES = MESSAGES
    RECORDS = RECORDS
    VOTES = (Promised,)
    # Sizes of the quorums; 0: the smallest that overlaps the other. If both are 0, a majority elects.
    OPTIONS: ClassVar[Options] = {"elect": 0, "write": 0}

    def __init__(self, settings: Settings, records: Sequence[Record], rng: Random) -> None:
        super().__init__(settings, records, rng)
        self.elect_quorum, self.write_quorum = quorum_sizes(len(self.peers) + 1, settings.options)
        self.role: Candidate | Leader | None = None
        self._rejected_for = 0
        self._write_count = self._stable_count = 0
        self._life = rng.getrandbits(48)

    @classmethod
    def promises(cls, nodes: tuple[NodeId, ...], options: Options) -> Promises:
        """Return the claims: progress needs both quorums, and a request takes one round trip to all peers."""
        elect, write = quorum_sizes(len(nodes), options)
        return Promises(
            crash_count=len(nodes) - max(elect, write),
            copy_count=write,
            write_delay_count=2,
            write_message_count=2 * (len(nodes) - 1),
            read_delay_count=2,
            read_message_count=2 * (len(nodes) - 1),
        )

    @property
    def role_name(self) -> str:
        """One of follower, candidate, leader."""
        return "follower" if self.role is None else "leader" if isinstance(self.role, Leader) else "candidate"

    def match_index_of(self, peer: NodeId) -> LogIndex:
        """Return the commit index of a peer; 0 if this node is not the leader."""
        return self.role.progress[peer].commit_index if isinstance(self.role, Leader) else LogIndex(0)

    def _persist(self, *records: Record) -> None:
        self._write_count += 1
        super()._persist(*records)

    def _send_now(self, peers: Sequence[NodeId], message: Message) -> None:
        # Eager: a leader's own promise is stable, and these messages claim nothing else about its disk.
        for peer in peers:
            self._emit(Send(peer, message, eager=True))

    def _on_started(self) -> None:
        self._learn(self._recovered_index)
        self._step_down()

    def _on_timer(self, timer: str) -> None:
        if timer == ELECTION:
            self._on_campaign(Campaign())
        elif timer == SILENCE:
            self._step_down()
            self._emit(SetTimer(ELECTION, Duration(self.rng.randrange(self.settings.election_timeout))))
        elif isinstance(self.role, Leader):
            self._emit(SetTimer(HEARTBEAT, self.settings.heartbeat_interval))
            self._begin_round(self.role)

    def _on_persisted(self, count: int) -> None:
        self._stable_count = count
        if isinstance(self.role, Leader):
            self._count_votes(self.role)
        elif isinstance(self.role, Candidate) and self.promised == self.role.ballot and count == self._write_count:
            self._become_leader(self.role)

    def _step_down(self) -> None:
        if isinstance(self.role, Leader):
            self._emit(CancelTimer(HEARTBEAT))
            for _round, node, response in self.role.reads:
                self._respond(node, ReadResponse(response.request, None))
        self.role = self._leader = None
        timeout = self.settings.election_timeout
        self._emit(CancelTimer(SILENCE))
        self._emit(SetTimer(ELECTION, Duration(self.rng.randrange(timeout, 2 * timeout))))

    # Phase 1.

    def _on_campaign(self, _call: Campaign) -> None:
        if self._leader is not None:
            return
        self._step_down()
        members = self.configuration.members
        # Each node owns every n-th even number.
        stride, highest = 2 * len(members), max(self.promised, self._rejected_for, self.delivered_epoch)
        self.role = Candidate((highest // stride + 1) * stride + 2 * members.index(self.node))
        for peer in self.peers:
            self._send(peer, Prepare(self.role.ballot, self.commit_index))
        self._count_promises(self.role)

    def _on_promise(self, sender: NodeId, message: Promise) -> None:
        role = self.role
        # A promise from before a restart may omit slots that this node had committed then.
        is_complete = message.after_index <= self.commit_index
        is_near = all(entry.index <= self.commit_index + _GAP_MAX for _ballot, entry in message.votes)
        if isinstance(role, Candidate) and role.ballot == message.ballot and is_complete and is_near:
            role.promises[sender] = message.votes
            self._count_promises(role)

    def _count_promises(self, role: Candidate) -> None:
        """Add this node's own promise last, so that a node that was cut off does not reject the leader afterwards."""
        if len(role.promises) + 1 >= self.elect_quorum:
            self._promise(role.ballot)

    def _on_rejected(self, _sender: NodeId, message: Rejected) -> None:
        self._rejected_for = max(self._rejected_for, message.promised)
        if isinstance(self.role, Leader) and self.promised < message.promised:
            self._step_down()

    def _on_chosen(self, sender: NodeId, message: Chosen) -> None:
        # Followers take a leader's commit index as proof of its own proposals, so it must not learn other entries.
        if not isinstance(self.role, Leader):
            super()._on_chosen(sender, message)
        if isinstance(self.role, Candidate) and message.commit_index <= self.commit_index:
            self._send(sender, Prepare(self.role.ballot, self.commit_index))

    def _on_snapshot_received(self, call: SnapshotReceived) -> None:
        if isinstance(self.role, Leader) and self.commit_index < call.marker.index:
            self._step_down()  # for the reason in `_on_chosen`
        super()._on_snapshot_received(call)

    def _safe_entries(self, votes: list[Vote]) -> dict[int, Entry]:
        """Return slot → the entry with the highest ballot, the only one that may be chosen already."""
        return {entry.index: entry for _ballot, entry in sorted(votes, key=lambda vote: vote[0])}

    def _become_leader(self, role: Candidate) -> None:
        safe = self._safe_entries([*self.votes.values(), *(vote for votes in role.promises.values() for vote in votes)])
        first_index = max([self.commit_index, *safe]) + 1
        safe[first_index] = Entry(LogIndex(first_index), role.ballot, EMPTY, b"")
        slots = range(self.commit_index + 1, first_index + 1)
        entries = [safe.get(slot) or Entry(LogIndex(slot), 0, EMPTY, b"") for slot in slots]  # gaps are filled
        self.role, self._leader = Leader(first_index, {peer: Progress() for peer in self.peers}), self.node
        self._emit(CancelTimer(ELECTION))
        self._emit(SetTimer(SILENCE, self.settings.election_timeout))
        self._emit(SetTimer(HEARTBEAT, self.settings.heartbeat_interval))
        self._propose(self.role, tuple(entries), self.peers)

    # Phase 2.

    def _on_propose(self, call: Propose) -> None:
        role = self.role
        if not isinstance(role, Leader):
            self._refuse(call.token, "not leader")
        elif len(role.proposals) >= self.settings.inflight_count_max or not self._has_room():
            self._refuse(call.token, "overloaded")
        else:
            first_index = LogIndex(self.commit_index + len(role.proposals) + 1)
            slots = enumerate(call.payloads, first_index)
            entries = tuple([Entry(LogIndex(slot), self.promised, COMMAND, payload) for slot, payload in slots])
            self._answer(Proposed(call.token, first_index, self.promised))
            self._propose(role, entries, () if call.origin is None else (call.origin,))

    def _propose(self, role: Leader, entries: tuple[Entry, ...], waiting: tuple[NodeId, ...]) -> None:
        self._vote(self.promised, entries, self.commit_index)
        for entry in entries:
            role.proposals[entry.index] = Proposal(role.round, waiting, self._write_count)
        while entries:
            part = first_entries(entries, self.settings.message_bytes_max)
            self._send_now(self.peers, Accept(self.promised, part, self.commit_index))
            entries = entries[len(part) :]

    def _on_accepted(self, sender: NodeId, message: Accepted) -> None:
        role = self.role
        if not isinstance(role, Leader) or message.ballot != self.promised:
            return
        progress = role.progress[sender]
        progress.commit_index, progress.round = message.commit_index, max(progress.round, message.round)
        for slot in message.slots:
            if slot in role.proposals:
                role.proposals[slot].voters[sender] = None
        self._count_votes(role)
        if progress.repaired_round < message.round:
            self._repair(role, sender, message)

    def _repair(self, role: Leader, peer: NodeId, message: Accepted) -> None:
        """Send again what a peer has missed before the heartbeat that it answers; at most once per round trip."""
        role.progress[peer].repaired_round = role.round
        if message.is_behind:
            self._send_chosen(peer, message.commit_index)
        missed = [
            self.votes[slot][1]
            for slot, proposal in role.proposals.items()
            if proposal.round < message.round and peer not in proposal.voters
        ]
        if missed:
            entries = first_entries(missed, self.settings.message_bytes_max)
            self._send_now((peer,), Accept(self.promised, entries, self.commit_index))

    def _is_chosen(self, proposal: Proposal) -> bool:
        return len(proposal.voters) + (proposal.write_count <= self._stable_count) >= self.write_quorum

    def _count_votes(self, role: Leader) -> None:
        slot = self.commit_index + 1
        waiting: dict[NodeId, None] = {}
        while slot in role.proposals and self._is_chosen(role.proposals[slot]):
            waiting |= dict.fromkeys(role.proposals.pop(slot).waiting)
            slot += 1
        self._learn(slot - 1)
        if waiting:
            self._send_now(list(waiting), Accept(self.promised, (), self.commit_index))
        if role.reads or role.confirmed_round < role.round:
            self._confirm_round(role)

    # Heartbeats and reads.

    def _begin_round(self, role: Leader) -> None:
        role.round += 1
        self._send_now(self.peers, Accept(self.promised, (), self.commit_index, role.round))
        self._confirm_round(role)

    def _confirm_round(self, role: Leader) -> None:
        """Answer the reads whose round a write quorum has answered: no later ballot was elected before they began."""
        confirmed = sorted([role.round, *[peer.round for peer in role.progress.values()]])[-self.write_quorum]
        if role.confirmed_round < confirmed:
            role.confirmed_round = confirmed
            self._emit(SetTimer(SILENCE, self.settings.election_timeout))
        while role.reads and role.reads[0][0] <= confirmed and role.first_index <= self.commit_index:
            self._respond(*role.reads.pop(0)[1:])

    def _on_read(self, call: Read) -> None:
        request = ReadRequest(self._life, call.token)
        if self._leader is None or self._leader == self.node:
            self._on_read_request(self.node, request)
        else:
            self._send_now((self._leader,), request)

    def _on_read_request(self, sender: NodeId, message: ReadRequest) -> None:
        role = self.role
        if isinstance(role, Leader) and len(role.reads) < _READ_COUNT_MAX:
            index = LogIndex(max(self.commit_index, role.first_index))
            role.reads.append((role.round + 1, sender, ReadResponse(message, index)))
            self._begin_round(role)
        else:
            self._respond(sender, ReadResponse(message, None))

    def _respond(self, node: NodeId, response: ReadResponse) -> None:
        if node == self.node:
            self._on_read_response(node, response)
        else:
            self._send_now((node,), response)

    def _on_read_response(self, _sender: NodeId, message: ReadResponse) -> None:
        if message.request.life == self._life:
            token = message.request.token
            self._answer(ReadFailed(token) if message.index is None else ReadReady(token, message.index))
