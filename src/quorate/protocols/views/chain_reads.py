"""Reads in a chain: the tail decides what they see. With CRAQ, a node needs the tail only for keys being written.

A node may be removed without its knowledge, so it answers only while it has a lease from the head. A view without it is
committed when that lease has ended, or when the node has the view. Without leases, reads use Raft's ReadIndex.
"""

from collections.abc import Iterable
from random import Random
from typing import ClassVar

from msgspec.structs import replace

from quorate.kernel import Duration, Instant, LogIndex, Message, NodeId, Record, Send, SetTimer, later
from quorate.protocols.ordering import Options, Promises, Read, ReadFailed, ReadReady, View
from quorate.protocols.raft import Leader, RaftConfig
from quorate.protocols.views.chain_writes import ChainWrites
from quorate.protocols.views.messages import CHAIN_MESSAGES, Ack, Forward, Lease, Renew, Resend, Version, VersionQuery

RENEW = "renew"
"""Timer, three times per election timeout: a node asks for a lease, and gives up on unanswered queries."""


class Chain(ChainWrites):
    """One node of chain replication."""

    MESSAGES = CHAIN_MESSAGES
    OPTIONS: ClassVar[Options] = {"witnesses": 0, "write": 1}
    SWITCHES: ClassVar = ChainWrites.SWITCHES | {"lease_reads": True}
    _MESSAGE_HANDLERS: ClassVar = ChainWrites._MESSAGE_HANDLERS | {
        Forward: "_on_forward",
        Ack: "_on_ack",
        Resend: "_on_resend",
        Renew: "_on_renew",
        Lease: "_on_lease",
        VersionQuery: "_on_version_query",
        Version: "_on_version",
    }

    def __init__(self, config: RaftConfig, records: Iterable[Record], rng: Random) -> None:
        super().__init__(config, records, rng)
        # Before a restart, this node may have committed any of its entries as the tail.
        self._recovered_index = self.log.last_index
        # Number and time of the last `Renew`.
        self._renewal: tuple[int, Instant] | None = None
        # At the head: node → the latest time at which its lease may end.
        self._granted: dict[NodeId, Instant] = {}
        # Number of a `VersionQuery` → its read and the time of the query.
        self._queries: dict[int, tuple[Read, Instant]] = {}

    @classmethod
    def promises(cls, nodes: tuple[NodeId, ...], options: Options) -> Promises:
        """Return the claims for requests at the head."""
        found = super().promises(nodes, options)
        return replace(
            found, write_delay_count=found.write_message_count, read_message_count=2, sync_count=found.copy_count
        )

    def _send_now(self, to: NodeId, message: Message) -> None:
        # Eager: leases and queries promise nothing about this node's disk.
        self._emit(Send(to, message, eager=True))

    # Leases.

    def _use_configuration(self) -> None:
        super()._use_configuration()
        # The end of this node's lease, which is valid in only one view.
        self._expiry = Instant(0)

    def _on_started(self) -> None:
        super()._on_started()
        self._on_timer(RENEW)

    def _on_timer(self, timer: str) -> None:
        if timer != RENEW:
            super()._on_timer(timer)
            return
        view = self.view
        if self.config.lease_reads and self.leader is not None and self.node in view.replicas[1:]:
            self._read_number += 1
            self._renewal = (self._read_number, self.now)
            self._send_now(self.leader, Renew(self.term, view.index, self._read_number))
        for number, (read, asked_at) in list(self._queries.items()):
            if self.now - asked_at >= self.config.election_timeout:
                del self._queries[number]
                self._answer(ReadFailed(read.token))
        self._emit(SetTimer(RENEW, Duration(self.config.election_timeout // 3)))

    def _on_renew(self, sender: NodeId, message: Renew) -> None:
        if isinstance(self.role, Leader) and self._is_serving():
            self._granted[sender] = later(self.now, self.config.election_timeout)
            self._send_now(sender, Lease(self.term, message.view_index, message.number))

    def _on_lease(self, _sender: NodeId, message: Lease) -> None:
        if self._renewal is not None and self._renewal[0] == message.number:
            # Counted from the request, because the response may have been delayed.
            self._expiry = later(self._renewal[1], self.config.lease)

    def _is_serving(self) -> bool:
        """Return whether this node is certain that its log has all committed entries."""
        if isinstance(self.role, Leader):
            return self.view.index <= self.commit_index and self._has_lease(self.role)
        return self.now < self._expiry

    def _become_leader(self) -> None:
        if self.config.lease_reads:
            # Earlier heads granted leases only within their own, so before this election.
            nodes = [node for node in self.configuration.members if node not in self.witnesses]
            self._granted = dict.fromkeys(nodes, later(self.now, self.config.election_timeout))
        super()._become_leader()

    def _is_approved(self, view: View, matches: dict[NodeId, LogIndex]) -> bool:
        leased = [node for node, expiry in self._granted.items() if self.now < expiry and node in matches]
        return super()._is_approved(view, matches) and all(view.index <= matches[node] for node in leased)

    def _on_heartbeat_timeout(self, role: Leader) -> None:
        super()._on_heartbeat_timeout(role)
        if self._maybe_commit(role):  # a lease has ended
            self._on_commit(role)

    # Reads.

    def _tail_index(self) -> LogIndex:
        """Return an index that covers all commits anywhere, if this node is the tail and has a lease; otherwise 0."""
        view = self.view
        if view.replicas[-1:] != (self.node,) or not self._is_serving():
            return LogIndex(0)
        return max(self.commit_index, view.index, min(self._recovered_index, self.log.last_index))

    def _on_read(self, call: Read) -> None:
        chain = self.view.replicas
        if index := self._tail_index():
            self._answer(ReadReady(call.token, index))
        elif self.node in chain[:-1] and self.leader is not None and len(self._queries) < self.config.read_count_max:
            self._read_number += 1
            self._queries[self._read_number] = (call, self.now)
            self._send_now(chain[-1], VersionQuery(self.term, self._read_number))
        else:
            super()._on_read(call)

    def _on_version_query(self, sender: NodeId, message: VersionQuery) -> None:
        self._send_now(sender, Version(self.term, message.number, self._tail_index()))

    def _on_version(self, _sender: NodeId, message: Version) -> None:
        if message.number in self._queries:
            read, _ = self._queries.pop(message.number)
            if message.index:
                self._answer(ReadReady(read.token, message.index))
            else:
                super()._on_read(read)

    def _answer_read(self, token: int, requester: NodeId | None, _index: LogIndex) -> None:
        # The head is the last to learn of a commit, so its commit index is not enough.
        super()._answer_read(token, requester, self.log.last_index)


class CRAQ(Chain):
    """One node of chain replication with apportioned queries."""

    USES_CLEAN_READS = True

    @classmethod
    def promises(cls, nodes: tuple[NodeId, ...], options: Options) -> Promises:
        """Return the claims for requests at the head, with reads of clean keys."""
        return replace(super().promises(nodes, options), read_delay_count=0, read_message_count=0)

    def _on_read(self, call: Read) -> None:
        # Every committed write has passed this node. If none is pending for these keys, their values are the newest.
        if call.is_clean and self._is_serving():
            self._answer(ReadReady(call.token, self.delivered_index))
        else:
            super()._on_read(call)
