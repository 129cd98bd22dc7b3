"""Replication on the leader: proposals, sending entries, advancing the commit index (§5.3, §5.4)."""

from quorate.kernel import Duration, LogIndex, NodeId, Send, SetTimer, marks
from quorate.protocols.ordering import COMMAND, CONFIGURATION, EntriesLost, Entry, Propose, Proposed, SendSnapshot
from quorate.protocols.raft.messages import AppendEntries, AppendResult
from quorate.protocols.raft.progress import Probe, Progress, Replicate, Snapshotting
from quorate.protocols.raft.records import Append
from quorate.protocols.raft.roles import Leader
from quorate.protocols.raft.state import HEARTBEAT, RaftState, entries_bytes

Shared = dict[tuple[LogIndex, int], tuple[AppendEntries, int]]
"""Messages of one broadcast by (first index, round): peers at the same index share one object, encoded once."""


class Leading(RaftState):
    """Appends entries to the log, replicates them and advances the commit index."""

    def _on_propose(self, call: Propose) -> None:
        role = self.role
        if not isinstance(role, Leader):
            self._refuse(call.token, "not leader")
        elif role.transfer is not None:
            marks.hit("raft: proposal refused during a transfer")
            self._refuse(call.token, "transfer in progress")
        elif self._is_overloaded(role, call.payloads):
            marks.hit("raft: proposal refused, too many uncommitted bytes")
            self._refuse(call.token, "overloaded")
        elif not call.payloads:
            self._refuse(call.token, "nothing proposed")
        else:
            first_index = LogIndex(self.log.last_index + 1)
            self._append_own(role, COMMAND, call.payloads)
            if call.origin in role.progress:
                role.progress[call.origin].awaited_index = self.log.last_index
            self._replicate(role)
            # Eager: the index is no promise that the entry will be committed.
            self._answer(Proposed(call.token, first_index, self.term))

    def _is_overloaded(self, role: Leader, payloads: tuple[bytes, ...]) -> bool:
        held_bytes = role.uncommitted_bytes
        return held_bytes > 0 and self.config.uncommitted_bytes_max < held_bytes + sum(map(len, payloads))

    def _append_own(self, role: Leader, kind: int, payloads: tuple[bytes, ...]) -> None:
        """Append entries of this term and start to write them; the caller sends them in parallel."""
        index = self.log.last_index
        term = self.term
        entries = tuple(
            [Entry(LogIndex(index + place), term, kind, payload) for place, payload in enumerate(payloads, 1)]
        )
        self.log.append(entries)
        role.uncommitted_bytes += entries_bytes(entries)
        self._persist((Append(entries),), durable_index=self.log.last_index)
        if kind == CONFIGURATION:
            # §6: a configuration takes effect as soon as it is in the log.
            self._use_configuration()

    # Sending.

    def _replicate(self, role: Leader) -> None:
        """Send each peer its missing entries, as far as its window allows."""
        shared: Shared = {}
        for peer, progress in role.progress.items():
            self._send_entries(role, peer, progress, shared)

    def _send_entries(self, role: Leader, peer: NodeId, progress: Progress, shared: Shared) -> bool:
        """Send one peer its missing entries, as far as its window allows; return whether anything was sent."""
        phase = progress.phase
        if not isinstance(phase, Replicate):
            return isinstance(phase, Probe) and not phase.is_waiting and self._send_probe(role, peer, progress)
        config = self.config
        sent = False
        while progress.next_index <= self.log.last_index:
            if progress.next_index <= self.log.base_index:
                return self._send_snapshot(peer, progress)
            if not progress.has_room(phase, count_max=config.inflight_count_max, bytes_max=config.inflight_bytes_max):
                marks.hit("raft: the window to a peer is full")
                break
            key = (progress.next_index, role.round)
            if key not in shared:
                entries, payload_bytes = self.log.slice_bytes(progress.next_index, config.append_bytes_max)
                shared[key] = (self._append_message(role, progress.next_index, entries, role.round), payload_bytes)
            message, payload_bytes = shared[key]
            progress.sent(phase, message.entries[-1].index, payload_bytes)
            self._send_append(peer, progress, message)
            sent = True
        return sent

    def _send_probe(self, role: Leader, peer: NodeId, progress: Progress) -> bool:
        """Check whether a peer has the entry before `next_index`."""
        if progress.next_index <= self.log.base_index:
            return self._send_snapshot(peer, progress)
        progress.phase = Probe(is_waiting=True)
        self._send_append(peer, progress, self._append_message(role, progress.next_index, (), role.round))
        return True

    def _send_snapshot(self, peer: NodeId, progress: Progress) -> bool:
        """Request a snapshot for a peer, because the entries it needs are compacted."""
        marks.hit("raft: a peer needs a snapshot")
        marker = self.log.snapshot
        progress.phase = Snapshotting(marker.index)
        # Eager: the checkpoint is on disk, because the host reports it before the log is compacted.
        self._answer(SendSnapshot(peer, marker))
        return True

    def _send_beat(self, role: Leader, peer: NodeId, progress: Progress, round_number: int) -> None:
        """Send an empty AppendEntries: a heartbeat, probe, read round or commit notice.

        Its `prev_index` is the last entry sent, so that a lost message is detected at the next heartbeat.
        """
        if progress.next_index <= self.log.base_index:
            # No common entry is known, so use (0, 0), which matches every log.
            message = AppendEntries(self.term, LogIndex(0), 0, (), LogIndex(0), round_number)
        else:
            message = self._append_message(role, progress.next_index, (), round_number)
        self._send_append(peer, progress, message)

    def _append_message(
        self, role: Leader, next_index: LogIndex, entries: tuple[Entry, ...], round_number: int
    ) -> AppendEntries:
        prev_index = LogIndex(next_index - 1)
        prev_term = self.log.term_at(prev_index)
        assert prev_term is not None, "a peer that needs compacted entries gets a snapshot"
        assert role.first_index <= self.log.last_index, "a leader begins its term with an entry of its own"
        return AppendEntries(self.term, prev_index, prev_term, entries, self.commit_index, round_number)

    def _send_append(self, peer: NodeId, progress: Progress, message: AppendEntries) -> None:
        progress.is_fresh = True
        # Eager (thesis §10.2.1): entries may reach peers before they are on this node's disk, because this node counts
        # itself only when they are stable. The term is already stable, because this node's own vote was.
        self._emit(Send(peer, message, eager=True))

    def _begin_round(self, role: Leader) -> None:
        """Start a round of heartbeats that a quorum must answer."""
        role.round += 1
        if self.config.lease_reads:
            role.rounds.append((role.round, self.now))
        for peer, progress in role.progress.items():
            self._send_beat(role, peer, progress, role.round)

    def _on_heartbeat_timeout(self, role: Leader) -> None:
        """Send a heartbeat to peers without a message since the last one, and repeat unanswered probes."""
        role.round += 1
        if self.config.lease_reads:
            role.rounds.append((role.round, self.now))
        for peer, progress in role.progress.items():
            if isinstance(progress.phase, Probe):
                self._send_probe(role, peer, progress)
                continue
            if progress.next_index <= self.log.base_index and isinstance(progress.phase, Replicate):
                # Its next entry is compacted, even if all messages in flight arrive.
                self._send_snapshot(peer, progress)
            is_fresh, progress.is_fresh = progress.is_fresh, False
            # Leases need an answer to every round.
            if self.config.lease_reads or not is_fresh:
                self._send_beat(role, peer, progress, role.round)
        self._arm_heartbeat()

    def _arm_heartbeat(self) -> None:
        """Set the timer to the next multiple of the interval, so that all groups of a node share a frame per peer."""
        interval = self.config.heartbeat_interval
        self._emit(SetTimer(HEARTBEAT, Duration(interval - self.now % interval)))

    # Results.

    def _note_result(self, role: Leader, sender: NodeId, progress: Progress, message: AppendResult) -> bool:
        """Handle the result of an AppendEntries; return whether the match index of the peer has advanced."""
        progress.is_active = True
        if role.round < message.round or self.log.last_index < message.match_index:
            marks.hit("raft: ignored a result for entries that were never sent")
            return False
        progress.acknowledged_round = max(progress.acknowledged_round, message.round)
        if not message.success:
            self._note_refusal(role, sender, progress, message)
            return False
        is_news = progress.matched(message.match_index, role.round)
        kind = type(progress.phase)
        if kind is Probe:
            # The answer to the current probe, or a match right before `next_index` (after an installed snapshot).
            if progress.since_round <= message.round or (is_news and progress.next_index == message.match_index + 1):
                progress.phase = Replicate()
        elif kind is Snapshotting and is_news and self.log.base_index < progress.next_index:
            # Use the index that the peer reports, because it may have installed a newer or older snapshot.
            progress.phase = Replicate()
        return is_news

    def _note_refusal(self, role: Leader, sender: NodeId, progress: Progress, message: AppendResult) -> None:
        """Move `next_index` back to where the logs may agree, skipping whole terms."""
        refused = message.refused_index
        if progress.matched_round < message.round and 0 < refused <= progress.match_index:
            # The message was sent after the peer had acknowledged this entry, so its disk was replaced by an old
            # copy or an empty one. Its vote and entries are gone, although it promised to keep them.
            marks.hit("raft: a peer lost entries that it had acknowledged")
            self._answer(EntriesLost(sender, progress.match_index, message.hint_index))
            progress.match_index = LogIndex(0)
        is_late = message.round < progress.since_round or refused <= progress.match_index
        if is_late or isinstance(progress.phase, Snapshotting):
            # After one lost message, the peer refuses all later ones; only the first refusal matters.
            marks.hit("raft: ignored a late refusal")
            return
        hint_index = LogIndex(min(message.hint_index, refused - 1))
        agreed, agreed_term = self.log.agreement_hint(hint_index, message.hint_term)
        if hint_index < self.log.base_index or message.hint_term < agreed_term:
            # The logs diverge before the first entry kept here, so the peer gets a snapshot.
            agreed = LogIndex(self.log.base_index - 1)
        self._probe_again(role, progress, LogIndex(agreed + 1))

    def _probe_again(self, role: Leader, progress: Progress, next_index: LogIndex) -> None:
        """Probe again where the logs agree; a new round identifies answers to earlier messages."""
        role.round += 1
        progress.since_round = role.round
        progress.become_probe(next_index)

    # Commitment.

    def _maybe_commit(self, role: Leader) -> bool:
        """Advance the commit index to the last entry on the disks of a quorum; return whether it has changed.

        §5.4.2, Figure 8: a later leader can overwrite an entry of an older term even if a majority has it. So replicas
        are counted only for entries of the leader's own term, which also commit all earlier entries.
        """
        if self.commit_index == self.log.last_index:
            return False
        reached = self._replicated_index(role)
        if reached <= self.commit_index or not self._may_commit(role, reached):
            return False
        role.uncommitted_bytes -= entries_bytes(self.log.slice(self.commit_index + 1, reached))
        self._advance_commit(reached)
        return True

    def _replicated_index(self, role: Leader) -> LogIndex:
        return LogIndex(self.quorum.commit_index(self._matches(role)))

    def _matches(self, role: Leader) -> dict[NodeId, LogIndex]:
        match_index = {peer: progress.match_index for peer, progress in role.progress.items()}
        # The leader counts only its durable entries, and only if it is a voter (checked by the quorum).
        match_index[self.node] = self.durable_index
        return match_index

    def _may_commit(self, role: Leader, index: LogIndex) -> bool:
        """Return whether replicas of this entry may be counted: only from the first entry of this term on."""
        return role.first_index <= index

    def _note_listener(self, role: Leader, peer: NodeId, progress: Progress) -> None:
        """Send a peer the commit index when its entries are committed, unless more entries follow them."""
        if progress.match_index < self.log.last_index:
            return
        if self.commit_index < progress.match_index:
            progress.awaited_index = progress.match_index
        else:
            self._emit(Send(peer, self._append_message(role, LogIndex(progress.match_index + 1), (), 0), eager=True))

    def _notify_commit(self, role: Leader) -> None:
        """Send the commit index to peers that wait for it and get no entries now."""
        shared: Shared = {}
        for peer, progress in role.progress.items():
            if not isinstance(progress.phase, Replicate) or self._send_entries(role, peer, progress, shared):
                continue
            is_awaited = progress.awaited_index > 0
            if is_awaited and progress.awaited_index <= self.commit_index:
                progress.awaited_index = LogIndex(0)
            if (is_awaited or self.config.notify_commit) and self.log.base_index < progress.next_index:
                key = (progress.next_index, 0)
                if key not in shared:
                    shared[key] = (self._append_message(role, progress.next_index, (), 0), 0)
                self._emit(Send(peer, shared[key][0], eager=True))
