"""The view of a node, elections by views, and voters that store only the view."""

from collections.abc import Sequence
from random import Random
from typing import ClassVar, Self

from msgspec.structs import replace

from quorate.kernel import LogIndex, NodeId, Record, Send
from quorate.protocols.ordering import Options, Settings, SnapshotMarker, View
from quorate.protocols.raft import (
    AppendEntries,
    AppendResult,
    Leader,
    Progress,
    Raft,
    RequestVote,
    Shared,
)
from quorate.protocols.views.messages import ShowView


class Witnesses(Raft):
    """Elects only replicas that are in sync, and sends witnesses views instead of entries."""

    # Switches of `RaftConfig`.
    SWITCHES: ClassVar[dict[str, bool]] = {"notify_commit": False}
    _MESSAGE_HANDLERS: ClassVar = Raft._MESSAGE_HANDLERS | {ShowView: "_on_show_view"}

    options: Options

    @classmethod
    def create(cls, settings: Settings, records: Sequence[Record], rng: Random, **switches: bool) -> Self:
        """Return a machine, restored from its records."""
        machine = super().create(settings, records, rng, **(cls.SWITCHES | switches))
        machine.options = settings.options
        return machine

    @property
    def view(self) -> View:
        """The newest view, committed or not. Before the first one, the last founders are witnesses."""
        configuration = self.log.configuration
        if configuration.view is not None:
            return configuration.view
        count = len(configuration.voters) - int(self.options["witnesses"])
        return View(0, LogIndex(0), configuration.voters[:count], configuration.voters[count:])

    @property
    def witnesses(self) -> tuple[NodeId, ...]:
        """The nodes that hold no data."""
        return self.view.witnesses

    def match_index_of(self, peer: NodeId) -> LogIndex:
        """Return the highest index that a peer is known to have."""
        return LogIndex(0) if peer in self.witnesses else super().match_index_of(peer)

    # Elections.

    @property
    def _may_campaign(self) -> bool:
        return self.node in self.view.replicas

    def _is_up_to_date(self, message: RequestVote) -> bool:
        if self._may_campaign:
            return super()._is_up_to_date(message)
        # A node that cannot lead must not insist on its uncommitted entries: no candidate may have them.
        return (message.last_term, message.last_index) >= self.view.position

    # At the primary.

    def _send_append(self, peer: NodeId, progress: Progress, message: AppendEntries | ShowView) -> None:
        progress.is_fresh = True
        # Eager as in Raft, except for a new view. If its only replica lost it in a crash, no node could be elected.
        self._emit(Send(peer, message, eager=self.view.index <= self.durable_index))

    def _send_beat(self, role: Leader, peer: NodeId, progress: Progress, round_number: int) -> None:
        if peer in self.witnesses:
            progress.next_index = LogIndex(self.view.index + 1)
            self._send_append(peer, progress, ShowView(self.term, self.configuration, round_number))
        else:
            super()._send_beat(role, peer, progress, round_number)

    def _send_probe(self, role: Leader, peer: NodeId, progress: Progress) -> bool:
        if peer not in self.witnesses:
            return super()._send_probe(role, peer, progress)
        self._send_beat(role, peer, progress, role.round)
        return True

    def _send_entries(self, role: Leader, peer: NodeId, progress: Progress, shared: Shared) -> bool:
        view = self.view
        if peer not in view.witnesses:
            return super()._send_entries(role, peer, progress, shared)
        return progress.next_index <= view.index and self._send_probe(role, peer, progress)

    def _send_snapshot(self, peer: NodeId, progress: Progress) -> bool:
        return peer not in self.witnesses and super()._send_snapshot(peer, progress)

    # At a witness.

    def _on_show_view(self, sender: NodeId, message: ShowView) -> None:
        view = message.configuration.view
        if view is None or not message.configuration.is_well_formed or self.log.entries:
            return
        is_current = message.term == self.term and self._follows(sender)
        if is_current and self.view.position < view.position:
            self._keep(replace(self.snapshot, configuration=message.configuration))
        match_index = view.index if is_current else LogIndex(0)
        self._send(sender, AppendResult(self.term, is_current, match_index, round=message.round if is_current else 0))

    def _keep(self, marker: SnapshotMarker) -> None:
        self.log.reset(marker)
        self._persist((marker,))
        self._use_configuration()
