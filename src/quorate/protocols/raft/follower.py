"""Replication on a follower: entries and snapshots from the leader of the term (§5.3, §7)."""

from quorate.kernel import Deliver, LogIndex, NodeId, Send, marks
from quorate.protocols.ordering import Entry, InstallSnapshot, ReadFailed, SnapshotMarker, SnapshotReceived
from quorate.protocols.raft.log import is_sound
from quorate.protocols.raft.messages import AppendEntries, AppendResult
from quorate.protocols.raft.records import Append
from quorate.protocols.raft.roles import Follower, Leader
from quorate.protocols.raft.state import RaftState


class Following(RaftState):
    """Makes this node's log equal to the leader's, and acknowledges its progress."""

    def _on_append_entries(self, sender: NodeId, message: AppendEntries) -> None:
        if message.term < self.term:
            # §5.1. The old leader also needs the newer term to accept this node as a follower again.
            marks.hit("raft: refused an old leader")
            self._send(sender, AppendResult(self.term, success=False, match_index=LogIndex(0), round=message.round))
        elif self._follows(sender):
            self.leader_commit_index = message.commit_index
            self._take_entries(sender, message)

    def _follows(self, sender: NodeId) -> bool:
        """Follow the sender as leader of this term; return False if this term already has another leader."""
        role = self.role
        if not isinstance(role, Follower) or role.leader != sender:
            if self.leader is not None:
                marks.hit("raft: ignored a second leader of a term")
                return False
            # §5.2: a candidate becomes a follower when the term has a leader.
            self._become_follower(self.term, sender)
            role = self.role
            assert isinstance(role, Follower), "it just became one"
        role.heard_at = self.now
        self._postpone_election()
        if role.reads:
            self._expire_reads(role)
        return True

    def _expire_reads(self, role: Follower) -> None:
        """Fail reads whose request or response was lost. Complexity: O(failed reads)."""
        while role.reads:
            number, read = next(iter(role.reads.items()))
            if self.now - read.asked_at < self.config.election_timeout:
                return
            marks.hit("raft: a forwarded read expired")
            del role.reads[number]
            self._answer(ReadFailed(read.token))

    def _take_entries(self, sender: NodeId, message: AppendEntries) -> None:
        prev_index, entries = message.prev_index, message.entries
        if not is_sound(entries, prev_index=prev_index, prev_term=message.prev_term, term=self.term):
            marks.hit("raft: ignored invalid entries")
            return
        known_count = self.commit_index - prev_index
        if known_count > 0:
            # The leader has all entries committed here (leader completeness), so they need no comparison.
            entries = entries[known_count:]
            prev_index = LogIndex(prev_index + min(known_count, len(message.entries)))
            if entries and entries[0].epoch < (self.log.term_at(self.commit_index) or 0):
                marks.hit("raft: ignored invalid entries")
                return
        elif not self.log.has(prev_index, message.prev_term):
            self._refuse_entries(sender, message)
            return
        if entries:
            self._append_from_leader(entries)
        matched = LogIndex(max(prev_index + len(entries), self.commit_index))
        self._commit_from_leader(min(message.commit_index, matched))
        self._acknowledge(sender, message, matched)

    def _append_from_leader(self, entries: tuple[Entry, ...]) -> None:
        """Append new entries, and replace existing ones from the first conflict on.

        Only a conflict truncates (§5.3, step 3 of AppendEntries in Figure 2): a delayed message without new
        entries must not remove entries that a newer message appended.
        """
        held_count = self.log.first_conflict(entries)
        if held_count == len(entries):
            marks.hit("raft: entries were already held")
            return
        new = entries[held_count:]
        first_index = new[0].index
        configuration_index = self.log.configuration_index
        if first_index <= self.log.last_index:
            assert self.commit_index < first_index, "committed entries must not be truncated"
            marks.hit("raft: conflicting entries replaced")
            self.log.truncate(first_index)
            self._truncated_to(LogIndex(first_index - 1))
        self.log.append(new)
        self._persist((Append(new),), durable_index=self.log.last_index)
        if first_index <= configuration_index or self.log.configuration_index != configuration_index:
            self._use_configuration()

    def _commit_from_leader(self, index: int) -> None:
        if self.commit_index < index:
            self._advance_commit(LogIndex(index))
            self._deliver_committed()

    def _acknowledge(self, sender: NodeId, message: AppendEntries, matched: LogIndex) -> None:
        """Acknowledge the part of the leader's log that will be on disk when the message is sent."""
        if not message.entries:
            if message.round == 0:
                return
            # The answer to a heartbeat confirms reads, so it should not wait for the disk. Eager: it only reports
            # entries that are already durable, and that this node has seen no newer term.
            matched = LogIndex(min(matched, self.durable_index))
        result = AppendResult(
            self.term, success=True, match_index=matched, round=message.round, awaits_commit=self.has_listeners
        )
        if matched <= self.durable_index:
            self._emit(Send(sender, result, eager=True))
        else:
            self._send(sender, result)

    def _refuse_entries(self, sender: NodeId, message: AppendEntries) -> None:
        """Reject entries whose previous entry is missing here, with a hint where the logs may agree (§5.3)."""
        marks.hit("raft: refused entries without a matching previous entry")
        hint_index, hint_term = self.log.agreement_hint(message.prev_index, message.prev_term)
        result = AppendResult(
            self.term,
            success=False,
            match_index=LogIndex(0),
            hint_index=hint_index,
            hint_term=hint_term,
            round=message.round,
            refused_index=message.prev_index,
        )
        # Eager: a hint makes no promise about the disk.
        self._emit(Send(sender, result, eager=True))

    # Snapshots.

    def _on_snapshot_received(self, call: SnapshotReceived) -> None:
        marker = call.marker
        if marker.index < 1 or not marker.configuration.is_well_formed:
            marks.hit("raft: refused an invalid snapshot")
            self._refuse_snapshot(marker)
            return
        if self.term < call.epoch:
            self._become_follower(call.epoch, call.sender)
        if isinstance(self.role, Leader):
            # A leader has all committed entries.
            self._refuse_snapshot(marker)
            return
        if call.epoch == self.term and self._follows(call.sender):
            self._take_snapshot(marker)
            # Sent after the write, because committed entries may not be durable here yet.
            self._send(call.sender, AppendResult(self.term, success=True, match_index=self.commit_index))
            return
        # The sender is no longer leader and is not followed, but its snapshot contains only committed entries, and the
        # host has already replaced its state by it.
        marks.hit("raft: used a snapshot from an old leader")
        self._take_snapshot(marker)
        self._send(call.sender, AppendResult(self.term, success=False, match_index=LogIndex(0)))

    def _take_snapshot(self, marker: SnapshotMarker) -> None:
        """Install a snapshot, or only advance the commit index if the log already has its last entry."""
        if marker.index <= self.commit_index:
            marks.hit("raft: refused an old snapshot")
            self._refuse_snapshot(marker)
        elif self.log.has(marker.index, marker.epoch):
            marks.hit("raft: a snapshot only advances the commit index")
            self._refuse_snapshot(marker)
            self._commit_from_leader(marker.index)
        else:
            self._install(marker)

    def _install(self, marker: SnapshotMarker) -> None:
        """Replace log and state machine by a newer snapshot (§7)."""
        marks.hit("raft: snapshot installed")
        self._truncated_to(self.commit_index)
        self.log.reset(marker)
        self._advance_commit(marker.index)
        self.delivered_index = marker.index
        self._persist((marker,), durable_index=marker.index)
        self._use_configuration()
        # Not eager: the host may replace its state only when the marker that replaces the log is durable.
        self._emit(Deliver(InstallSnapshot(marker)))
