"""What a Raft group finds on the disk when it starts: its state, and the records of its machine."""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from quorate.base.common import limits
from quorate.base.common.restored_copies import COPY_KEY, HELD_JOBS_KEY
from quorate.kernel import FORMAT, GroupId, LogIndex, NodeId
from quorate.kernel.errors import Corrupt
from quorate.node.replication import SUCCESSIONS_KEY
from quorate.node.server.config import DATABASE_COUNT
from quorate.node.storage import REMEDY, Base
from quorate.node.store import (
    ETCD_STATE,
    LAST_EPOCH,
    Command,
    FirstRelease,
    KeyValueStore,
    Limits,
    all_tenures,
    decisions,
    keys_in_order,
    prefix_end,
)
from quorate.protocols.ordering import Configuration, Entry, SnapshotMarker
from quorate.protocols.raft import Append, HardState, RaftRecord

SYSTEM_DB: Final = DATABASE_COUNT
"""The database with the cluster's own settings, such as its members; clients cannot select it."""
BACKUP_TIMES: Final = (b"backup:backup", b"backup:backup_log", b"backup:restore_test")
"""Its keys with the times of the last successes, in ms since 1970."""
_OF_OLD_CLUSTER: Final = (
    *(b"members", b"etcd:member:", b"directories", b"keyspace:", b"ranges:", b"backup:", b"postgresql:"),
    *(decisions.RECORD_PREFIX, decisions.CLOCK_PREFIX, SUCCESSIONS_KEY, COPY_KEY),
)
"""A restore removes the keys of that database that have these prefixes."""
_JUMP: Final = 1 << 40


class Mark(msgspec.Struct, frozen=True, array_like=True):
    """Metadata of a checkpoint: the term at its index, and the current configuration."""

    term: int
    configuration: Configuration
    # Whether a running node wrote it. If so, the node's log must contain records of this group, such as votes.
    has_log: bool = False


def canonical(records: Iterable[RaftRecord]) -> list[RaftRecord]:
    """Reduce a sequence of records to the last hard state, the last marker, and the remaining entries.

    The oldest log files may be deleted, so the sequence may begin in the middle. All missing records are then from
    before the last marker. Complexity: O(entries).
    """
    hard: HardState | None = None
    marker: SnapshotMarker | None = None
    entries: dict[int, Entry] = {}
    for record in records:
        match record:
            case HardState():
                hard = record
            case SnapshotMarker():
                marker = record
                held = entries.get(record.index)
                is_other_log = held is not None and held.epoch != record.epoch
                is_behind = held is None and (not entries or next(reversed(entries)) < record.index)
                if is_other_log or is_behind:
                    entries.clear()
            case Append(appended):
                first_index = appended[0].index
                while entries and next(reversed(entries)) >= first_index:
                    entries.popitem()
                if entries and next(reversed(entries)) != first_index - 1:
                    entries.clear()
                entries.update((entry.index, entry) for entry in appended)
    found: list[RaftRecord] = [record for record in (hard, marker) if record is not None]
    if entries:
        found.append(Append(tuple(entries.values())))
    return found


_MARKS = msgspec.msgpack.Decoder(Mark)


def open_state(
    base: Base, *, cache_bytes_max: int = 64 << 20, group: int = 1, group_count: int = 1, initial_format: int = FORMAT
) -> KeyValueStore:
    """Return the state machine of a group at its last checkpoint."""
    state = KeyValueStore(
        base,
        # The other limits affect the result of `apply`, so they are the same on every node and not configurable.
        Limits(
            database_count=DATABASE_COUNT + 1,
            system_database=SYSTEM_DB,
            cache_bytes_max=cache_bytes_max,
            group_count=group_count,
            group_place=group - 1,
            long_element_count_max=limits.LONG_ELEMENT_COUNT_MAX,
        ),
    )
    state.set_initial_format(initial_format)
    return state


async def founding_mark(
    state: KeyValueStore,
    founders: tuple[NodeId, ...],
    *,
    floor: int = 0,
    has_genesis: bool = False,
    successions: bytes = b"",
    origin: bytes = b"",
    holds_jobs: bool = False,
) -> None:
    """Turn a stored state into the initial state of a new cluster, with only these members and without locks.

    The old cluster may have issued later revisions and fencing tokens. So both continue above a floor, which must be
    the same for all nodes; without a floor, after a fixed jump. With an `origin`, it is a restored copy.
    """

    def raised(old: int) -> int:
        return max(old, floor or old + _JUMP)

    if (first := FirstRelease(state, None)).is_current:
        first.end()
    state.revision = raised(state.revision)
    state.removals.note_all(state.revision)
    state.parking.run_again()  # it was not committed, and its client is gone
    state.origin = 0
    state.apply(LogIndex(state.applied_index + 1), 0, [])
    system = state.spaces[SYSTEM_DB]
    commands = [[b"QUORATE.RELEASE", name, holder.name] for name, holder in all_tenures(system)]
    commands += [[b"DEL", key] for name in _OF_OLD_CLUSTER for key in keys_in_order(system, name, prefix_end(name))]
    commands.append([b"SET", LAST_EPOCH, b"%d" % raised(int(system.value(LAST_EPOCH, bytes) or 0))])
    if successions:
        commands.append([b"SET", SUCCESSIONS_KEY, successions])
    if origin:
        commands.append([b"SET", COPY_KEY, origin])
    if holds_jobs:
        commands.append([b"SET", HELD_JOBS_KEY, b"1"])
    commands += state.moves.interruptions()
    if system.find(ETCD_STATE):
        from quorate.node.store import etcd

        revision = raised(etcd.History(system).state.revision)
        commands.append(etcd.command_of(SYSTEM_DB, "Restore", etcd.messages.Compact(revision)).args)
    for args in commands:
        while not state.proceed([Command(SYSTEM_DB, args)]):
            pass  # an earlier write still needs room
    state.format = FORMAT
    if has_genesis:  # see `Replicator.HAS_GENESIS`
        state.applied_index, state.applied_term = LogIndex(0), 0
    state.host_bytes = msgspec.msgpack.encode(Mark(state.applied_term, Configuration(founders)))
    await state.checkpoint()


def mark_of(state: KeyValueStore) -> Mark | None:
    """Return the metadata of a state's last checkpoint; None if it has none."""
    return _MARKS.decode(state.host_bytes) if state.host_bytes else None


def require_complete(
    group: GroupId, mark: Mark | None, *, has_records: bool, marker_index: int, applied_index: LogIndex
) -> None:
    """Raise Corrupt if the log is missing, or if the state ends before the log's last marker."""
    if mark is not None and mark.has_log and not has_records:
        raise Corrupt(
            f"group {group}: the log is empty, but this node has run before, so log files are missing. "
            f"Without them it could contradict its earlier votes. {REMEDY}"
        )
    if marker_index > applied_index:
        raise Corrupt(
            f"group {group}: the log continues from index {marker_index}, but the state ends at index "
            f"{applied_index}, so its files are missing or too old. {REMEDY}"
        )


def initial_records(
    group: GroupId, logged: Sequence[RaftRecord], mark: Mark | None, applied_index: LogIndex
) -> tuple[list[RaftRecord], list[RaftRecord]]:
    """Return the initial records of a machine, and those that must be appended to the log before all others.

    There are some to append if the last checkpoint (`mark`, `applied_index`) is ahead of the records in the log
    (`logged`). This happens after a crash between installing a snapshot and writing its marker to the log, and after a
    backup was restored.

    Raises:
        Corrupt: Files of the log or of the state are missing.
    """
    records = canonical(logged)
    known = next((record.index for record in records if isinstance(record, SnapshotMarker)), None)
    first = next((record.entries[0].index for record in records if isinstance(record, Append)), None)
    if first is not None and first > (known or 0) + 1:
        raise Corrupt(
            f"group {group}: the log continues from index {known or 0}, but its next entry is {first}, "
            f"so log files are missing. {REMEDY}"
        )
    require_complete(group, mark, has_records=bool(records), marker_index=known or 0, applied_index=applied_index)
    if mark is None or (known is not None and known >= applied_index):
        return records, []
    hard = next((record for record in records if isinstance(record, HardState)), HardState(0, None))
    if hard.term < mark.term:
        # A node with an entry of a term has reached that term; no vote of this node in it is recorded.
        hard = HardState(mark.term, None)
    ahead: list[RaftRecord] = [hard, SnapshotMarker(applied_index, mark.term, mark.configuration)]
    return canonical([*records, *ahead]), ahead
