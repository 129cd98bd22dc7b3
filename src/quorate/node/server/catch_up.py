"""CatchUp: keeps the log of a group for peers that get a snapshot, and decides what such a peer is sent.

A node that is far behind receives a snapshot, and then the entries written meanwhile. The transfer begins again after a
restart, after 30 s of silence, or if those entries outgrow what the leader keeps: for a Raft group the size of its
state, at least 1 GiB; for a range, 32 MiB or more.
"""

from collections.abc import Callable
from typing import Final

from quorate.kernel import GroupId, LogIndex, NodeId, seconds
from quorate.node.replication import Host, LogHolds, Snapshots
from quorate.node.server.heap_bounds import held_log_bytes_max
from quorate.node.server.journals import Journal
from quorate.node.server.part import PartContext
from quorate.node.storage import Base
from quorate.protocols.ordering import SnapshotSent

_RETRY_AFTER: Final = seconds(5)
_SPOOL_BYTES_MIN: Final = 1 << 30


class CatchUp:
    """If the journal has a spool, held entries move to disk at each checkpoint; otherwise they stay in memory."""

    def __init__(
        self,
        context: PartContext,
        group: GroupId,
        base: Base,
        host: Host,
        journal: Journal,
        make_snapshots: Callable[[LogHolds], Snapshots],
    ) -> None:
        self._context = context
        self._base = base
        self._host = host
        self._holds = LogHolds(context.env.clock, journal.machine, f"group {group}")
        self._spool = journal.open_spool(self._holds)
        self.snapshots = make_snapshots(self._holds)

    @property
    def is_holding(self) -> bool:
        """Whether entries are kept for a peer."""
        return bool(self._holds)

    def counters(self) -> dict[str, int]:
        """Return metrics by name."""
        return self.snapshots.counters() | {"log_spool_bytes": self._spool.size_bytes if self._spool else 0}

    def stop(self) -> None:
        """Abort all transfers."""
        self.snapshots.stop()
        if self._spool is not None:
            self._spool.stop()
            self._spool.clear()

    def look(self) -> None:
        """Free what no peer needs any longer. Call it regularly."""
        self.snapshots.look()
        self._holds.look()
        if self._spool is not None and not self._holds:
            self._spool.clear()

    def send(self, to: NodeId) -> None:
        """Send a peer whose next entries are compacted those entries, if they were kept, or else a snapshot."""

        def ask_again() -> None:
            self._host.call(SnapshotSent(to, ok=False))

        if self.snapshots.is_sending(to) or (self._spool is not None and self._spool.maybe_send(to, ask_again)):
            return
        if self._base.usage.used_bytes <= self._context.space.room_of(to):
            self.snapshots.send(to)
        else:  # the snapshot would not fit on the peer's disk
            self._context.env.clock.call_after(_RETRY_AFTER, ask_again)

    async def keep(self, index: LogIndex) -> LogIndex:
        """Keep the entries up to a checkpoint that peers need; return up to where the log may be compacted."""
        context = self._context
        if context.wal.is_tight:
            self._holds.release_before(index)
        if self._spool is None:
            return self._holds.compactable(index, held_log_bytes_max(context.config))
        # A log that is larger than the state is no better than a new snapshot.
        await self._spool.save(index, max(self._base.usage.used_bytes, _SPOOL_BYTES_MIN))
        return index

    def make_room(self) -> None:
        """Give up the entries on disk, because the disk is almost full."""
        if self._spool is not None and self._spool.size_bytes:
            self._spool.stop()
            self._spool.clear()
