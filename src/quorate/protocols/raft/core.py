"""Raft consensus: one leader orders commands, and a majority commits them.

Theory. A majority elects the leader of a term, and a node votes at most once per term, so a term has at most one
leader. Only the leader creates entries, and a follower accepts an entry only if it has the previous one, so two logs
that share an entry also share all earlier ones. An entry is committed when a majority has it on disk. A voter rejects a
candidate whose log is less up to date than its own. Any two majorities overlap, so every later leader has every
committed entry, and no node ever applies a different entry at that index.

States      Follower → PreCandidate → Candidate → Leader → Follower (TRANSITIONS; drawn in docs/protocols/raft.md).
Messages    RequestVote, VoteResult, AppendEntries, AppendResult, TimeoutNow, ReadIndexRequest, ReadIndexResponse.
Persists    HardState(term, voted_for), Append(entries), SnapshotMarker(index, term, configuration).
Invariants  Election safety, log matching, leader completeness, state machine safety, a committed prefix that never
            changes (invariants.py, checked after every simulated step).
Source      Ongaro & Ousterhout 2014 (sections cited as §n); Ongaro's thesis 2014 (cited as thesis §n).
Deviations  1. AppendEntries is also the heartbeat, probe, read round and commit notice; the host sends snapshots.
            2. A node without a vote still answers vote requests: the candidate may have a newer configuration.
            3. All membership changes are joint. 4. Pre-vote and check-quorum are on by default.
            5. A leader sends entries while writing them, and counts itself when they are stable (thesis §10.2.1).
            6. A snapshot from an old leader is installed, because its state is committed; its sender is not followed.
Limits      Tested to 5 voters; see RaftConfig for every bound.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, ClassVar, Final, assert_never

from quorate.kernel import (
    Call,
    Called,
    Event,
    Instant,
    LogIndex,
    Message,
    NodeId,
    Persisted,
    Received,
    Started,
    TimerFired,
    marks,
)
from quorate.protocols.ordering import (
    Campaign,
    Compact,
    Configuration,
    PeerBusy,
    PeerLost,
    Propose,
    Read,
    ReadFailed,
    Reconfigure,
    SnapshotMarker,
    SnapshotReceived,
    SnapshotSent,
    TransferLeadership,
)
from quorate.protocols.raft.elections import Elections
from quorate.protocols.raft.follower import Following
from quorate.protocols.raft.invariants import ClusterHistory, check_cluster
from quorate.protocols.raft.membership import Membership
from quorate.protocols.raft.messages import (
    MESSAGES,
    AppendEntries,
    AppendResult,
    ReadIndexRequest,
    ReadIndexResponse,
    RequestVote,
    TimeoutNow,
    VoteResult,
)
from quorate.protocols.raft.progress import Probe, Snapshotting
from quorate.protocols.raft.reads import Reads
from quorate.protocols.raft.records import RECORDS
from quorate.protocols.raft.roles import Candidate, Follower, Leader
from quorate.protocols.raft.state import ELECTION, HEARTBEAT, TRANSFER

# In election timeouts: for how long a busy peer counts as alive, and after how long a silence a busy peer is no reason
# for its follower to wait, because it may no longer lead.
_BUSY_TIMEOUT_COUNT: Final = 5
_SILENT_TIMEOUT_COUNT: Final = 20


class Rejoined(Call, frozen=True, gc=False, tag=True):
    """Tell a node with an empty log the members at its floor, because no entry names the first members."""

    configuration: Configuration


class Raft(Elections, Membership, Reads, Following):
    """One node's Raft machine: `Raft(config, records, rng)`; the first event is `Started`.

    Example:
        >>> import random
        >>> from quorate.kernel import Instant
        >>> from quorate.protocols.raft import Configuration, RaftConfig
        >>> config = RaftConfig(node=NodeId(1), configuration=Configuration((NodeId(1),)))
        >>> machine = Raft(config, (), random.Random(7))
        >>> effects = machine.step(Started(), now=Instant(0))
        >>> machine.role_name
        'candidate'
    """

    MESSAGES = MESSAGES
    RECORDS = RECORDS
    CHANGES_MEMBERS = True
    HANDS_OVER = True

    # Handlers by name, so that subclasses can override them.
    _MESSAGE_HANDLERS: ClassVar[dict[type[Message], str]] = {
        AppendEntries: "_on_append_entries",
        AppendResult: "_on_append_result",
        RequestVote: "_on_request_vote",
        VoteResult: "_on_vote_result",
        TimeoutNow: "_on_timeout_now",
        ReadIndexRequest: "_on_read_index_request",
        ReadIndexResponse: "_on_read_index_response",
    }
    _CALL_HANDLERS: ClassVar[dict[type[Call], str]] = {
        Propose: "_on_propose",
        Read: "_on_read",
        Reconfigure: "_on_reconfigure",
        TransferLeadership: "_on_transfer_leadership",
        Campaign: "_on_campaign",
        Compact: "_on_compact",
        SnapshotReceived: "_on_snapshot_received",
        SnapshotSent: "_on_snapshot_sent",
        PeerLost: "_on_peer_lost",
        PeerBusy: "_on_peer_busy",
        Rejoined: "_on_rejoined",
    }
    # Pre-votes carry a term that has not begun, so the handlers of votes check terms themselves.
    _CHECKED_BY_HANDLER: ClassVar[frozenset[type[Message]]] = frozenset({RequestVote, VoteResult})

    @classmethod
    def checker(cls) -> Callable[[Sequence[Any]], None]:
        """Return a check of the five safety properties."""
        return partial(check_cluster, history=ClusterHistory())

    def _on_event(self, event: Event) -> None:
        # On the path of every request, `isinstance` replaces `match`, whose class patterns take five times as long.
        if isinstance(event, Received):
            self._on_message(event.sender, event.message)
        elif isinstance(event, Persisted):
            self._on_persisted(event.count)
        elif isinstance(event, Called):
            handler: Callable[[Any], None] = getattr(self, self._CALL_HANDLERS[type(event.call)])
            handler(event.call)
        elif isinstance(event, TimerFired):
            self._on_timer(event.timer)
        elif isinstance(event, Started):
            self._on_started()
        else:
            assert_never(event)
        if self._hard_state_is_stale:
            self._flush_hard_state()
        self._announce()

    def _on_started(self) -> None:
        if not self._has_records and self.configuration.members:
            # Later changes of the configuration file must not change the initial members.
            self._persist((self.log.snapshot,))
        if self.config.lease_reads and isinstance(self.role, Follower):
            # Before a crash, this node may have acknowledged a lease that is still valid.
            self.role.heard_at = self.now
        self._arm_election(self._draw_election_timeout())
        if self._may_campaign and self.quorum.has((self.node,)):
            marks.hit("raft: a sole voter campaigns at once")
            self._campaign()

    def _on_message(self, sender: NodeId, message: Message) -> None:
        kind = type(message)
        name = self._MESSAGE_HANDLERS.get(kind)
        if name is None or sender == self.node:
            marks.hit("raft: ignored a message that is not Raft's")
            return
        term: int = message.term  # type: ignore[attr-defined]  # all Raft messages have a term
        if term < self.floor[0]:
            return
        if self.term < term and kind not in self._CHECKED_BY_HANDLER:
            # §5.1: a node that sees a newer term becomes a follower in that term.
            self._become_follower(term, sender if kind is AppendEntries else None)
        handler: Callable[[NodeId, Any], None] = getattr(self, name)
        handler(sender, message)

    def _on_timer(self, timer: str) -> None:
        if timer == ELECTION:
            self._on_election_timeout()
        elif isinstance(self.role, Leader):
            if timer == HEARTBEAT:
                self._on_heartbeat_timeout(self.role)
            elif timer == TRANSFER:
                self._on_transfer_timeout(self.role)

    def _on_persisted(self, count: int) -> None:
        self._note_durable(count)
        # A follower has nothing to do: the outbox has released the messages that waited for the write.
        role = self.role
        if type(role) is Candidate:
            self._maybe_count_own_vote(role)
        elif type(role) is Leader and self._maybe_commit(role):
            self._on_commit(role)
        self._deliver_committed()

    def _on_append_result(self, sender: NodeId, message: AppendResult) -> None:
        role = self.role
        if not isinstance(role, Leader) or message.term < self.term:
            return
        progress = role.progress.get(sender)
        if progress is None:
            marks.hit("raft: ignored a result from a node that is not a member")
            return
        is_news = self._note_result(role, sender, progress, message)
        if is_news and message.awaits_commit:
            self._note_listener(role, sender, progress)
        if is_news and self._maybe_commit(role):
            self._on_commit(role)
            if self.role is not role:
                return
        self._confirm_reads(role)
        self._send_entries(role, sender, progress, {})
        if role.transfer is not None:
            self._maybe_finish_transfer(role, sender, progress)

    def _on_commit(self, role: Leader) -> None:
        """Handle a new commit index: notify host and peers, and continue waiting reads and membership changes."""
        self._deliver_committed()
        self._notify_commit(role)
        if role.waiting:
            self._start_waiting_reads(role)
        self._advance_membership(role)

    def _on_campaign(self, _call: Campaign) -> None:
        if isinstance(self.role, Follower) and self.leader is None and self._may_campaign:
            self._campaign()

    def _on_rejoined(self, call: Rejoined) -> None:
        if not self.log.last_index:
            self.log.reset(SnapshotMarker(LogIndex(0), 0, call.configuration))
            self._persist((self.log.snapshot,))
            self._use_configuration()

    def _on_compact(self, call: Compact) -> None:
        """Compact the log up to a checkpoint (§7); recovery starts from the marker."""
        index = call.index
        if index <= self.log.snapshot.index or self.delivered_index < index:
            marks.hit("raft: nothing to compact")
            return
        term = self.log.term_at(index)
        assert term is not None, "delivered entries are in the log until they are compacted"
        marker = SnapshotMarker(index, term, self.log.configuration_at(index))
        self.log.compact(
            marker,
            trailing_entry_count=0 if call.is_whole else self.config.trailing_entry_count,
            trailing_bytes_max=self.config.trailing_bytes_max,
        )
        self._persist((marker,))

    def _on_snapshot_sent(self, call: SnapshotSent) -> None:
        """Continue with the entries after the sent snapshot; after a failure, probe again at the next heartbeat."""
        role = self.role
        progress = role.progress.get(call.to) if isinstance(role, Leader) else None
        if not isinstance(role, Leader) or progress is None or not isinstance(progress.phase, Snapshotting):
            return
        reached = progress.phase.index if call.ok else progress.match_index
        self._probe_again(role, progress, LogIndex(reached + 1))
        progress.phase = Probe(is_waiting=True)

    def _on_peer_busy(self, call: PeerBusy) -> None:
        """Count a peer as alive. This delays only timeouts; it extends no lease and confirms no read."""
        role, timeout = self.role, self.config.election_timeout
        until = Instant(self.now + _BUSY_TIMEOUT_COUNT * timeout)
        if isinstance(role, Leader) and call.peer in role.progress:
            role.progress[call.peer].busy_until = until
        elif isinstance(role, Follower) and role.leader == call.peer:
            is_recent = role.heard_at is not None and self.now - role.heard_at < _SILENT_TIMEOUT_COUNT * timeout
            role.busy_until = until if is_recent else Instant(0)

    def _on_peer_lost(self, call: PeerLost) -> None:
        """Treat all messages in flight on a broken link as lost."""
        role = self.role
        match role:
            case Leader(progress):
                lost = progress.get(call.peer)
                if lost is not None:
                    marks.hit("raft: the link to a peer broke")
                    self._probe_again(role, lost, LogIndex(lost.match_index + 1))
                    # Wait for the next heartbeat, because there is no link now.
                    lost.phase, lost.busy_until = Probe(is_waiting=True), Instant(0)
            case Follower(leader, _, reads) if leader == call.peer:
                for read in reads.values():
                    self._answer(ReadFailed(read.token))
                reads.clear()
                role.busy_until = Instant(0)
            case _:
                pass  # a candidate retries after its election timeout
