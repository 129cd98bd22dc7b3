"""Writes in a chain: entries travel from the head to the tail, which commits them; acknowledgements travel back.

The chain is the view, in its order. Until a new view is committed, the head repairs all logs directly, like a primary.
"""

from collections.abc import Iterable
from random import Random
from typing import Final

from quorate.kernel import LogIndex, Message, NodeId, Record, Send
from quorate.protocols.ordering import COMMAND
from quorate.protocols.raft import Leader, Progress, RaftConfig, Shared
from quorate.protocols.views.messages import Ack, Forward, InChain, Resend
from quorate.protocols.views.view_changes import ViewChanges

_BARRED_REVIEW_COUNT: Final = 10
"""A node that was removed because of a broken link stays out for this many reviews."""


class ChainWrites(ViewChanges):
    """Passes entries along the chain. Only the head repeats them, so the other nodes keep no list of sent entries."""

    def __init__(self, config: RaftConfig, records: Iterable[Record], rng: Random) -> None:
        super().__init__(config, records, rng)
        # Node → reviews until it may return.
        self._barred: dict[NodeId, int] = {}

    def _use_configuration(self) -> None:
        super()._use_configuration()
        # In this view, the last entry that is known to have reached the tail through the chain.
        self._arrived_index = LogIndex(0)
        # At the head: the last entry sent, the same at the last heartbeat, and the last gap that was reported.
        self._sent_index = self._beat_index = self._gap_index = LogIndex(0)

    def _on_message(self, sender: NodeId, message: Message) -> None:
        if not isinstance(message, InChain) or self._is_in_version(sender, message):
            super()._on_message(sender, message)

    def _is_in_version(self, sender: NodeId, message: InChain) -> bool:
        """Return whether a message is for this node's chain. A node that has seen a later term has left that chain."""
        view = self.view
        is_current = message.term == self.term and (message.term, message.view_index) == view.position
        return is_current and self.node in view.replicas and sender in view.replicas

    def _neighbour(self, step: int) -> NodeId:
        chain = self.view.replicas
        return chain[chain.index(self.node) + step]

    # At the head.

    def _send_entries(self, role: Leader, peer: NodeId, progress: Progress, shared: Shared) -> bool:
        view = self.view
        is_chained = peer in view.replicas and view.index <= self.commit_index
        return not is_chained and super()._send_entries(role, peer, progress, shared)

    def _replicate(self, role: Leader) -> None:
        super()._replicate(role)
        self._forward()

    def _on_commit(self, role: Leader) -> None:
        super()._on_commit(role)
        self._forward()

    def _forward(self) -> None:
        """Send one message to the successor. After a loss, acknowledgements and new proposals set the pace."""
        view, first_index = self.view, LogIndex(max(self._sent_index, self.commit_index) + 1)
        if len(view.replicas) > 1 and view.index <= self.commit_index and first_index <= self.log.last_index:
            entries, _ = self.log.slice_bytes(first_index, self.config.append_bytes_max)
            self._sent_index = entries[-1].index
            self._pass_on(Forward(self.term, view.index, entries))

    def _on_resend(self, _sender: NodeId, message: Resend) -> None:
        # All messages after a lost one report the same gap.
        if isinstance(self.role, Leader) and self._gap_index != message.index < self._sent_index:
            self._sent_index = self._gap_index = message.index
            self._forward()

    def _on_heartbeat_timeout(self, role: Leader) -> None:
        super()._on_heartbeat_timeout(role)
        if self.commit_index < self._beat_index:
            self._sent_index = self._gap_index = LogIndex(0)
            self._forward()
        # Entries are repeated only after a whole interval without any progress.
        self._beat_index = LogIndex(min(self._sent_index, self.commit_index + 1))

    def _replicated_index(self, role: Leader) -> LogIndex:
        reached, view = super()._replicated_index(role), self.view
        # Reads rely on the tail, so it must be the first to commit, also entries that it got directly from the head.
        return min(reached, max(view.index, self._arrived_index)) if len(view.replicas) > 1 else reached

    def _exclude(self, silent: list[NodeId], stuck: list[NodeId]) -> list[NodeId]:
        self._barred = {node: count - 1 for node, count in self._barred.items() if count > 1}
        if self.commit_index < self.view.index:
            return [*silent, *stuck, *self._barred]
        if stuck and not silent:
            # All nodes answer, so a link or a disk in the chain has failed. Shorten the chain until it works.
            self._barred[stuck[-1]] = _BARRED_REVIEW_COUNT
        return [*silent, *self._barred]

    # Along the chain.

    def _pass_on(self, message: Forward) -> None:
        """Send entries to the successor when they are on this node's disk."""
        # Eager if they already are, so that repeated entries do not wait for later writes.
        self._emit(Send(self._neighbour(1), message, eager=message.entries[-1].index <= self.durable_index))

    def _on_forward(self, _sender: NodeId, message: Forward) -> None:
        chain, entries, last_index = self.view.replicas, message.entries, self.log.last_index
        if self.node == chain[0] or not _is_sound(message):
            return
        if last_index + 1 < entries[0].index:
            self._send(chain[0], Resend(self.term, message.view_index, last_index))
            return
        # This log has the head's view, so it is a prefix of the head's log and has no conflicts.
        if new := entries[last_index + 1 - entries[0].index :]:
            self._append_from_leader(new)
        if self.node != chain[-1]:
            self._pass_on(message)
            return
        self._arrived_index = max(self._arrived_index, entries[-1].index)
        if not new:
            self._commit_and_ack(min(self._arrived_index, self.durable_index))

    def _on_persisted(self, count: int) -> None:
        super()._on_persisted(count)
        reached = min(self._arrived_index, self.durable_index)
        if self.commit_index < reached and self.view.epoch == self.term and not isinstance(self.role, Leader):
            self._commit_and_ack(reached)

    def _commit_and_ack(self, index: LogIndex) -> None:
        view = self.view
        if self.node != view.replicas[0]:
            # Eager: the entries are on all disks of the chain.
            self._emit(Send(self._neighbour(-1), Ack(self.term, view.index, index), eager=True))
        self._commit_from_leader(index)

    def _on_ack(self, _sender: NodeId, message: Ack) -> None:
        role = self.role
        if self.log.last_index < message.index:
            return
        if not isinstance(role, Leader):
            self._commit_and_ack(message.index)
            return
        self._arrived_index = max(self._arrived_index, message.index)
        for node in self.view.replicas[1:]:
            role.progress[node].matched(message.index, role.round)
            role.progress[node].awaited_index = LogIndex(0)  # it has seen the acknowledgement
        if self._maybe_commit(role):
            self._on_commit(role)
        if role.transfer is not None:
            self._maybe_finish_transfer(role, role.transfer.to, role.progress[role.transfer.to])


def _is_sound(message: Forward) -> bool:
    """Return whether a message has consecutive commands of its term."""
    return bool(message.entries) and all(
        (entry.index, entry.epoch, entry.kind) == (index, message.term, COMMAND)
        for index, entry in enumerate(message.entries, message.entries[0].index)
    )
