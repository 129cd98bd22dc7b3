"""The records of one group in the node's log: how its machine is recovered from them, and when they are released."""

from collections import deque
from collections.abc import Sequence
from typing import Final

import msgspec

from quorate.kernel import GroupId, LogIndex, NodeId, Record, marks, milliseconds
from quorate.kernel.errors import ForeignData
from quorate.node.replication import LogHolds
from quorate.node.server.log_spool import LogSpool
from quorate.node.server.memory import trailing_bytes_max
from quorate.node.server.part import PartContext
from quorate.node.server.raft_recovery import Mark, initial_records, require_complete
from quorate.protocols.ordering import Configuration, Design, Replicator, Settings, SnapshotMarker
from quorate.protocols.raft import RECORDS, Append, Raft

_REWRITE_BYTES_MAX: Final = 4 << 20
_HEADER: Final = b"\xc1"
"""Begins a record that names a design. No other record begins with it, because MessagePack does not use this byte."""


Logged = Sequence[tuple[int, bytes]]
"""The ordinals and records of a group."""


def written_by(logged: Logged) -> str:
    """Return the `Config.design_label` of a group's log."""
    return next((data[1:].decode() for _ordinal, data in logged if data.startswith(_HEADER)), "raft")


def parse_label(label: str) -> tuple[Design, tuple[NodeId, ...]]:
    """Return the design in a `Config.design_label`, and its members if they are fixed."""
    design, _, rest = label.partition(" on nodes [")
    return Design.parse(design), tuple(NodeId(int(node)) for node in rest.partition("]")[0].split(",") if node)


def replayable(
    group: GroupId, logged: Logged, label: str, mark: Mark | None, applied_index: LogIndex
) -> tuple[Sequence[Record], Sequence[Record]]:
    """Return the initial records of a machine, and those that the log lacks; raise Corrupt for missing files."""
    codec = parse_label(label)[0].machine.RECORDS
    records = []
    for _ordinal, data in logged:
        if not data.startswith(_HEADER):
            records.append(codec.decode(data))
        elif codec is not RECORDS:
            records.clear()
    if codec is RECORDS:
        return initial_records(group, records, mark, applied_index)
    known = max((record.index for record in records if isinstance(record, SnapshotMarker)), default=0)
    require_complete(group, mark, has_records=bool(logged), marker_index=known, applied_index=applied_index)
    ahead = [SnapshotMarker(applied_index, mark.term, mark.configuration)] if mark and known < applied_index else []
    return records + ahead, ahead


def open_journal(context: PartContext, group: GroupId) -> "Journal":
    """Return the journal of a group for the configured design."""
    return (RaftJournal if context.config.design.machine.RECORDS is RECORDS else Journal)(context, group)


class Journal:
    """The journal of any protocol: each release writes a header and all that the machine needs, in one frame.

    Raises:
        ForeignData: the log was written with another protocol, other options or other members.
    """

    machine: Replicator

    def __init__(self, context: PartContext, group: GroupId) -> None:
        self._context = context
        self._group = group
        self._logged = context.wal.recovered(group)
        found, wanted = written_by(self._logged), context.config.design_label
        if self._logged and found != wanted:
            raise ForeignData(
                f"the data directory was written by {found}, but the configuration has {wanted}. "
                "Change the configuration back, or restore a backup into a new cluster"
            )

    def _settings(self) -> Settings:
        config = self._context.config
        log, signs = f"{config.cluster}/{self._group}", config.design.machine.SIGNS
        return Settings(
            node=self._context.env.node,
            configuration=Configuration(config.founders),
            election_timeout=milliseconds(config.timing.election_timeout_ms),
            heartbeat_interval=milliseconds(config.timing.heartbeat_interval_ms),
            trailing_entry_count=config.storage.trailing_entry_count,
            trailing_bytes_max=trailing_bytes_max(config),
            keys=config.signing.keys(log, config.node_id, config.node_ids) if signs else None,
        )

    def recover(self, mark: Mark | None, applied_index: LogIndex) -> Replicator:
        """Return the machine, given the last checkpoint of the state."""
        config, rng = self._context.config, self._context.env.rng
        records, missing = replayable(self._group, self._logged, config.design_label, mark, applied_index)
        if not self._logged and config.design.name != "raft":
            self._rewrite(())
        if missing:
            self._context.wal.append(self._group, list(map(msgspec.msgpack.encode, missing)))
        self._logged = []
        if config.design.name == "raft":
            self.machine = Raft.create(
                self._settings(), records, rng, lease_reads=config.lease_reads, notify_commit=False
            )
        else:
            self.machine = config.design.make(self._settings(), records, rng)
        return self.machine

    def open_spool(self, holds: LogHolds) -> LogSpool | None:
        """Return where the entries that are held for peers go on disk; None if they must stay in memory."""
        del holds
        return None

    def note(self, records: Sequence[Record], ordinal: int) -> None:
        """Handle records that the machine has appended to the log."""

    def release(self, *, is_whole: bool) -> None:
        """Release the part of the log that a restart does not need."""
        self._context.wal.release(self._group, self._rewrite(self.machine.recovery_records()))

    def _rewrite(self, records: Sequence[Record]) -> int:
        label = self._context.config.design_label
        header = [] if label == "raft" else [_HEADER + label.encode()]
        return self._context.wal.append(self._group, [*header, *map(msgspec.msgpack.encode, records)])


class RaftJournal(Journal):
    """The journal of Raft's records, which usually keeps entries where they are instead of writing them again."""

    machine: Raft

    def __init__(self, context: PartContext, group: GroupId) -> None:
        super().__init__(context, group)
        # First index and ordinal of every Append in the log, oldest first.
        self._appends: deque[tuple[int, int]] = deque()
        for ordinal, data in self._logged:
            if not data.startswith(_HEADER):
                self.note((RECORDS.decode(data),), ordinal)

    def open_spool(self, holds: LogHolds) -> LogSpool:
        """Return a spool of Raft's messages."""
        return LogSpool(self._context, self._group, self.machine, holds)

    def note(self, records: Sequence[Record], ordinal: int) -> None:
        """Remember where entries are in the log."""
        for record in records:
            if isinstance(record, Append):
                self._appends.append((record.entries[0].index, ordinal))

    def release(self, *, is_whole: bool) -> None:
        """Release the part of the log that a restart does not need, after writing the hard state and marker again.

        Args:
            is_whole: Also write the remaining entries again if they are few, so that all older records can go. They are
                in one frame, so after a crash either all or none of them are in the log.
        """
        records = self.machine.recovery_records()
        held = [record for record in records if isinstance(record, Append)]
        held_bytes = sum(len(entry.payload) for record in held for entry in record.entries)
        is_whole = is_whole and held_bytes <= _REWRITE_BYTES_MAX
        if not is_whole:
            records = tuple(record for record in records if not isinstance(record, Append))
        ordinal = self._rewrite(records)
        needed = ordinal
        if is_whole:
            marks.hit("replica: an idle group wrote its log again, so that old files can go")
            self._appends = deque((record.entries[0].index, ordinal) for record in held)
        else:
            self._forget_appends()
            if self._appends:
                needed = min(needed, self._appends[0][1])
        self._context.wal.release(self._group, needed)

    def _forget_appends(self) -> None:
        """Drop appends from the list whose entries are all before the machine's log."""
        first_index = self.machine.log.base_index + 1
        while self._appends and self._appends[0][0] < first_index:
            oldest = self._appends.popleft()
            if not self._appends or self._appends[0][0] > first_index:
                self._appends.appendleft(oldest)
                break
