"""The state common to all roles of a Raft node, and its basic changes."""

import random
from collections import deque
from collections.abc import Iterable, Sequence
from typing import Self, assert_never

from quorate.kernel import (
    CancelTimer,
    Deliver,
    Duration,
    Instant,
    LogIndex,
    Message,
    NodeId,
    Output,
    Persist,
    Record,
    Send,
    SetTimer,
    later,
    marks,
)
from quorate.protocols.ordering import (
    CONFIGURATION,
    CONFIGURATIONS,
    Committed,
    Configuration,
    Entry,
    Options,
    Promises,
    ReadFailed,
    Reconfigured,
    Refused,
    Replicator,
    RoleChanged,
    Settings,
    SnapshotMarker,
    SnapshotRefused,
    Transferred,
)
from quorate.protocols.quorums import JointQuorum
from quorate.protocols.raft.config import RaftConfig
from quorate.protocols.raft.log import RaftLog
from quorate.protocols.raft.messages import ReadIndexResponse
from quorate.protocols.raft.progress import Progress
from quorate.protocols.raft.records import Append, HardState
from quorate.protocols.raft.roles import ROLE_NAMES, Candidate, Follower, Leader, PreCandidate, Role

ELECTION = "election"
"""Timer: a follower campaigns; a leader checks its quorum."""
HEARTBEAT = "heartbeat"
"""Timer: a leader sends heartbeats to idle peers."""
TRANSFER = "transfer"
"""Timer: a leader aborts a transfer."""


class RaftState(Replicator):
    """Term, vote, log, commit index and role, with the effects that depend on them."""

    # Set by the host of a node that has lost its disk: term and index of an entry that was committed without it
    # afterwards. The node ignores earlier terms, and helps only a log with that entry to win (decision 0048).
    floor = (0, 0)

    def __init__(self, config: RaftConfig, records: Iterable[Record], rng: random.Random) -> None:
        super().__init__()
        self.config = config
        self.rng = rng
        self.node: NodeId = config.node
        # Figure 2, persistent state: changed only together with `_hard_state_is_stale`.
        self.term = 0
        self.voted_for: NodeId | None = None
        self.log = RaftLog.empty(config.configuration)
        # Whether this node was started before; the first record of a founder contains the initial members.
        self._has_records = False
        for record in records:
            self._has_records = True
            self._replay(record)
        self.role: Role = Follower()
        self.quorum = JointQuorum((), ())
        # Committed / delivered to the host / on this node's disk. delivered <= commit, durable <= last.
        self.commit_index: LogIndex = self.log.snapshot.index
        self.delivered_index: LogIndex = self.log.snapshot.index
        self.durable_index: LogIndex = self.log.last_index
        # Number of Persist effects, and of stable ones; (ordinal, last index that it makes durable) of the others.
        self._persist_count = 0
        self._persisted_count = 0
        self._writes: deque[tuple[int, LogIndex]] = deque()
        self._hard_state_is_stale = False
        # The current random timeout in [T, 2T), and its deadline.
        self._election_timeout: Duration = config.election_timeout
        self._election_deadline: Instant = Instant(0)
        # Request numbers of reads start at a random value, so that responses from before a restart do not match.
        self._read_number = rng.getrandbits(48)
        self._announced: tuple[str, int, NodeId | None] = ("follower", self.term, None)
        self._use_configuration()

    @classmethod
    def create(cls, settings: Settings, records: Sequence[Record], rng: random.Random, **switches: bool) -> Self:
        """Return a machine with the common settings, and with switches of `RaftConfig`."""
        config = RaftConfig(
            node=settings.node,
            configuration=settings.configuration,
            election_timeout=settings.election_timeout,
            heartbeat_interval=settings.heartbeat_interval,
            trailing_entry_count=settings.trailing_entry_count,
            trailing_bytes_max=settings.trailing_bytes_max,
            append_bytes_max=settings.message_bytes_max,
            inflight_count_max=settings.inflight_count_max,
            **switches,
        )
        return cls(config, records, rng)

    @classmethod
    def promises(cls, nodes: tuple[NodeId, ...], _options: Options) -> Promises:
        """Return the claims of majorities: one round trip to all peers for a write or a read."""
        peer_count = len(nodes) - 1
        return Promises(
            crash_count=peer_count // 2,
            copy_count=len(nodes) // 2 + 1,
            write_delay_count=2,
            write_message_count=2 * peer_count,
            read_delay_count=2,
            read_message_count=2 * peer_count,
        )

    def __eq__(self, other: object) -> bool:
        """Return whether two machines have the same state, and so behave the same from now on."""
        if type(self) is not type(other):
            return False
        mine, theirs = dict(vars(self)), dict(vars(other))
        are_draws_equal = bool(mine.pop("rng").getstate() == theirs.pop("rng").getstate())
        return are_draws_equal and mine == theirs

    # Machines are mutable, so they are not hashable.
    __hash__ = None  # type: ignore[assignment]

    # Public state.

    @property
    def role_name(self) -> str:
        """One of follower, pre_candidate, candidate, leader."""
        return ROLE_NAMES[type(self.role)]

    @property
    def epoch(self) -> int:
        """The term."""
        return self.term

    @property
    def leader(self) -> NodeId | None:
        """The leader of this term; None if this node does not know it."""
        match self.role:
            case Follower(leader):
                return leader
            case Leader():
                return self.node
            case PreCandidate() | Candidate():
                return None
            case _:
                assert_never(self.role)

    @property
    def configuration(self) -> Configuration:
        """The members in force at this node: the newest configuration in its log, committed or not."""
        return self.log.configuration

    @property
    def snapshot(self) -> SnapshotMarker:
        """The newest checkpoint; the log may keep some entries before it."""
        return self.log.snapshot

    def recovery_records(self) -> tuple[Record, ...]:
        """Return records that, replayed alone, reproduce what this node has persisted or asked to persist.

        Complexity: O(entries kept).
        """
        head = (HardState(self.term, self.voted_for), self.log.snapshot)
        if not self.log.entries:
            return head
        return (*head, Append(tuple(self.log.entries)))

    def held_entries(self) -> Sequence[Entry]:
        """Return the entries in the log."""
        return self.log.entries

    def can_commit_with(self, nodes: Sequence[NodeId], _copy_count: int, /) -> bool:
        """Return whether these voters are a quorum, also during a change of members; True while none is known."""
        return not self.quorum.voters or self.quorum.has(nodes)

    def match_index_of(self, peer: NodeId) -> LogIndex:
        """Return the highest index that a peer is known to have; 0 if this node is not the leader."""
        progress = self.role.progress.get(peer) if isinstance(self.role, Leader) else None
        return progress.match_index if progress is not None else LogIndex(0)

    # Disk.

    def _replay(self, record: Record) -> None:
        match record:
            case HardState(term, voted_for):
                self.term, self.voted_for = term, voted_for
            case Append():
                self.log.replay_append(record)
            case SnapshotMarker():
                self.log.replay_marker(
                    record,
                    trailing_entry_count=self.config.trailing_entry_count,
                    trailing_bytes_max=self.config.trailing_bytes_max,
                )
            case _:
                raise TypeError(f"not a Raft record: {record!r}")

    def _persist_hard_state(self) -> tuple[Record, ...]:
        """Return the record that makes term and vote durable; it must precede all records that depend on them."""
        return (HardState(self.term, self.voted_for),)

    def _flush_hard_state(self) -> None:
        if self._hard_state_is_stale:
            self._hard_state_is_stale = False
            self._persist(self._persist_hard_state())

    def _persist(self, records: tuple[Record, ...], *, durable_index: LogIndex | None = None) -> None:
        """Start a write; when it is stable, the log is durable up to `durable_index`."""
        if self._hard_state_is_stale:
            self._hard_state_is_stale = False
            records = self._persist_hard_state() + records
        if not records:
            return
        self._emit(Persist(records))
        self._persist_count += 1
        if durable_index is not None:
            self._writes.append((self._persist_count, durable_index))

    def _truncated_to(self, index: LogIndex) -> None:
        """Limit the durable index after a truncation: writes in flight may contain entries that are now replaced."""
        self.durable_index = min(self.durable_index, index)
        self._writes = deque((ordinal, min(reached, index)) for ordinal, reached in self._writes)

    def _note_durable(self, count: int) -> None:
        """Record that the first `count` writes are stable. Complexity: O(newly stable writes)."""
        self._persisted_count = count
        writes = self._writes
        while writes and writes[0][0] <= count:
            self.durable_index = max(self.durable_index, writes.popleft()[1])
        assert self.durable_index <= self.log.last_index, "durable entries must be in the log"

    # Messages and outputs.

    def _send(self, to: NodeId, message: Message) -> None:
        """Send a message after all writes, including the term and vote of this step."""
        self._flush_hard_state()
        self._emit(Send(to, message))

    def _answer(self, output: Output) -> None:
        """Deliver an output at once, without waiting for writes in flight."""
        self._emit(Deliver(output, eager=True))

    def _refuse(self, token: int, reason: str) -> None:
        # Eager: a refusal makes no promise.
        self._answer(Refused(token, self.leader, reason))

    def _refuse_snapshot(self, marker: SnapshotMarker) -> None:
        # Not eager: an earlier copy of the same snapshot may wait for the write of its marker, and must be installed
        # first.
        self._emit(Deliver(SnapshotRefused(marker)))

    def _announce(self) -> None:
        """Report a new role, term or leader to the host. Eager: it makes no promise."""
        # Called at every step, so without the properties `role_name` and `leader`.
        role, kind = self.role, type(self.role)
        leader = role.leader if type(role) is Follower else self.node if kind is Leader else None
        current = (ROLE_NAMES[kind], self.term, leader)
        if current != self._announced:
            self._announced = current
            self._answer(RoleChanged(*current))

    # Commitment.

    def _advance_commit(self, index: LogIndex) -> None:
        assert self.commit_index <= index, "the commit index must not decrease"
        assert index <= self.log.last_index, "committed entries must be in the log"
        self.commit_index = index

    def _deliver_committed(self) -> None:
        """Deliver the entries that are committed and on this node's own disk."""
        reached = min(self.durable_index, self.commit_index)
        if reached <= self.delivered_index:
            return
        entries = self.log.slice(self.delivered_index + 1, reached)
        self.delivered_index = reached
        # Eager: the entries are stable here and on a quorum, so no write in flight can change them.
        self._answer(Committed(entries))
        for entry in entries:
            if entry.kind == CONFIGURATION:
                configuration = CONFIGURATIONS.decode(entry.payload)
                if not configuration.is_joint:
                    self._answer(Reconfigured(configuration))

    # Roles and members.

    @property
    def _may_campaign(self) -> bool:
        """Whether this node has a vote, or may still have one.

        Thesis §4.2.2: a removed node still campaigns until it knows that the new configuration is committed. It may be
        the only node with that entry, so it must reject the other candidates, although they may need its vote.
        """
        if (self.log.last_term, self.log.last_index) < self.floor:
            return False
        configurations = self.log.configurations
        if configurations[-1][1].is_voter(self.node):
            return True
        is_open = self.commit_index < configurations[-1][0] and len(configurations) > 1
        return is_open and configurations[-2][1].is_voter(self.node)

    def _adopt_term(self, term: int) -> None:
        assert self.term < term, "the term must increase"
        self.term = term
        self.voted_for = None
        self._hard_state_is_stale = True

    def _become_follower(self, term: int, leader: NodeId | None) -> None:
        """Follow a leader of this or a newer term, or wait for one."""
        assert self.term <= term, "a node must not return to an older term"
        if self.term < term:
            self._adopt_term(term)
        former = self.role
        if isinstance(former, Leader):
            marks.hit("raft: a leader was deposed")
        self._leave_role()
        if isinstance(former, Follower):
            self.role = Follower(leader, former.heard_at)
            if leader is None:
                # A newer term alone does not reset the timeout, so that a candidate that cannot win does not delay
                # others.
                return
        else:
            self.role = Follower(leader)
        self._arm_election(self._draw_election_timeout())

    def _leave_role(self) -> None:
        """Fail the requests that only the current role could answer."""
        match self.role:
            case Follower(_, _, reads):
                for read in reads.values():
                    self._answer(ReadFailed(read.token))
                reads.clear()
            case PreCandidate() | Candidate():
                pass
            case Leader():
                self._leave_leadership(self.role)
            case _:
                assert_never(self.role)

    def _leave_leadership(self, role: Leader) -> None:
        self._emit(CancelTimer(HEARTBEAT))
        for read in role.reads:
            self._fail_read(read.token, read.requester)
        for waiting in role.waiting:
            self._fail_read(waiting.token, waiting.requester)
        if role.transfer is not None:
            self._emit(CancelTimer(TRANSFER))
            self._answer(Transferred(role.transfer.token))
            marks.hit("raft: a transfer ended this leadership")

    def _fail_read(self, token: int, requester: NodeId | None) -> None:
        if requester is None:
            self._answer(ReadFailed(token))
        else:
            self._send(requester, ReadIndexResponse(self.term, token, LogIndex(0)))

    def _use_configuration(self) -> None:
        """Update the quorum, and the peers of a leader, to the newest configuration."""
        configuration = self.log.configuration
        self.quorum = JointQuorum(configuration.voters, configuration.outgoing)
        if isinstance(self.role, Leader):
            known = self.role.progress
            start = LogIndex(self.log.last_index + 1)
            peers = [peer for peer in configuration.members if peer != self.node]
            self.role.progress = {peer: known.get(peer) or Progress(start) for peer in peers}

    # Timers.

    def _draw_election_timeout(self) -> Duration:
        span = self.config.election_timeout
        return Duration(self.rng.randrange(span, 2 * span))

    def _arm_election(self, after: Duration) -> None:
        self._election_timeout = after
        self._election_deadline = later(self.now, after)
        self._emit(SetTimer(ELECTION, after))

    def _arm_rest(self) -> None:
        """Set the timer again for a deadline that has moved since."""
        self._emit(SetTimer(ELECTION, Duration(self._election_deadline - self.now)))

    def _postpone_election(self) -> None:
        """Move the deadline but not the timer, which checks the deadline when it fires."""
        self._election_deadline = later(self.now, self._election_timeout)


def entries_bytes(entries: tuple[Entry, ...]) -> int:
    """Return the payload bytes of entries. Complexity: O(n)."""
    total = 0
    for entry in entries:
        total += len(entry.payload)
    return total
