"""The parts that most ordered protocols share: dispatch, refusals, the committed log, and snapshots."""

import re
from abc import abstractmethod
from collections.abc import Sequence
from functools import cache
from random import Random
from typing import Self, assert_never

from quorate.kernel import (
    Called,
    Deliver,
    Event,
    LogIndex,
    Output,
    Persist,
    Persisted,
    Received,
    Record,
    Started,
    TimerFired,
)
from quorate.protocols.ordering.calls import Compact, Reconfigure, SnapshotReceived, TransferLeadership
from quorate.protocols.ordering.entries import Configuration, Entry, SnapshotMarker
from quorate.protocols.ordering.outputs import Committed, InstallSnapshot, Refused, RoleChanged, SnapshotRefused
from quorate.protocols.ordering.replicator import Replicator
from quorate.protocols.ordering.settings import Settings


@cache
def _handler_name(type_name: str) -> str:
    return "_on" + re.sub("([A-Z])", r"_\1", type_name).lower()


class BasicReplicator(Replicator):
    """An optional base class for protocols with fixed members.

    A message `ViewChange` from a peer goes to `_on_view_change(sender, message)`, and a call `PeerLost` to
    `_on_peer_lost(call)`; without such a method they are ignored. The constructor replays only the markers.
    """

    def __init__(self, settings: Settings, records: Sequence[Record], rng: Random) -> None:
        super().__init__()
        self.settings = settings
        self.rng = rng
        self.node = settings.node
        self.peers = tuple(node for node in settings.configuration.members if node != self.node)
        markers = [record for record in records if isinstance(record, SnapshotMarker)]
        self._snapshot = markers[-1] if markers else SnapshotMarker(LogIndex(0), 0, settings.configuration)
        self.commit_index = self._snapshot.index
        # The newest committed entries, up to `commit_index`: all after the checkpoint, and some before it.
        self.committed: list[Entry] = []
        self._announced: RoleChanged | None = None

    @classmethod
    def create(cls, settings: Settings, records: Sequence[Record], rng: Random) -> Self:
        """Return a machine, restored from its records."""
        return cls(settings, records, rng)

    @property
    def configuration(self) -> Configuration:
        """The members, which never change."""
        return self.settings.configuration

    @property
    def snapshot(self) -> SnapshotMarker:
        """The newest checkpoint."""
        return self._snapshot

    @property
    def base_index(self) -> LogIndex:
        """The index before the first entry in `committed`; a peer that is further behind needs a snapshot."""
        return LogIndex(self.commit_index - len(self.committed))

    def held_entries(self) -> Sequence[Entry]:
        """Return the committed entries in memory."""
        return self.committed

    def _on_event(self, event: Event) -> None:
        match event:
            case Received(sender, message):
                handler = getattr(self, _handler_name(type(message).__name__), None)
                if handler is not None and sender in self.peers:
                    handler(sender, message)
            case Called(call):
                handler = getattr(self, _handler_name(type(call).__name__), None)
                if handler is not None:
                    handler(call)
            case Persisted(count):
                self._on_persisted(count)
            case TimerFired(timer):
                self._on_timer(timer)
            case Started():
                self._on_started()
            case _:
                assert_never(event)
        role = RoleChanged(self.role_name, self.epoch, self.leader)
        if role != self._announced:
            self._announced = role
            self._answer(role)

    @abstractmethod
    def _on_started(self) -> None:
        """Set the first timers."""

    @abstractmethod
    def _on_timer(self, timer: str) -> None:
        """Handle a timer."""

    @abstractmethod
    def _on_checkpoint(self) -> None:
        """Drop the state that the new `snapshot` covers. After a received snapshot, `commit_index` has moved to it."""

    def _on_persisted(self, count: int) -> None:
        """Handle that the first `count` writes are stable."""

    def _persist(self, *records: Record) -> None:
        self._emit(Persist(records))

    def _answer(self, output: Output) -> None:
        """Deliver an output that makes no promise about this node's disk, without waiting for writes."""
        self._emit(Deliver(output, eager=True))

    def _refuse(self, token: int, reason: str) -> None:
        self._answer(Refused(token, self.leader, reason))

    def _on_reconfigure(self, call: Reconfigure) -> None:
        self._refuse(call.token, "this protocol cannot change its members")

    def _on_transfer_leadership(self, call: TransferLeadership) -> None:
        self._refuse(call.token, "this protocol cannot transfer leadership")

    def _commit(self, entries: Sequence[Entry]) -> None:
        """Deliver the next entries, when all writes in flight are stable."""
        assert entries[0].index == self.commit_index + 1, "entries are committed without gaps"
        self.committed += entries
        self.commit_index = entries[-1].index
        self._emit(Deliver(Committed(tuple(entries))))

    def _on_compact(self, call: Compact) -> None:
        if not self._snapshot.index < call.index <= self.commit_index:
            return
        covered = self.committed[: call.index - self.base_index]
        self._snapshot = SnapshotMarker(call.index, covered[-1].epoch, self.configuration)
        trailing = covered[::-1][: self.settings.trailing_entry_count]
        del self.committed[: len(covered) - len(first_entries(trailing, self.settings.trailing_bytes_max))]
        self._persist(self._snapshot)
        self._on_checkpoint()

    def _on_snapshot_received(self, call: SnapshotReceived) -> None:
        if call.marker.index <= self.commit_index:
            self._emit(Deliver(SnapshotRefused(call.marker)))
            return
        self._snapshot, self.commit_index, self.committed = call.marker, call.marker.index, []
        self._persist(call.marker)
        self._emit(Deliver(InstallSnapshot(call.marker)))
        self._on_checkpoint()


def first_entries(entries: Sequence[Entry], bytes_max: int) -> tuple[Entry, ...]:
    """Return the first entries whose payloads fit into a limit; the first one always fits."""
    for count, entry in enumerate(entries):
        bytes_max -= len(entry.payload)
        if bytes_max < 0 and count:
            return tuple(entries[:count])
    return tuple(entries)
