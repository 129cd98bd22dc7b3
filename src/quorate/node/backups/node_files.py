"""The file of one stopped node, which `quorate backup pack` and `quorate cluster snapshot save` write.

    file   = header group share* group* range*     consecutive streams of chunks (see `storage.chunks`)
    header = a stream without pairs; its meta is a magic string and a `Header`
    group  = the state of a shared group, with its log applied (see `server.salvage`)
    share  = the node's copies of one leaderless keyspace (see `server.leaderless`), one per name in the header
    range  = the keys of one copy of a range; its meta is a `SavedRange`

A file with further groups or with ranges has `WIDE_MAGIC`, so that older versions refuse it. Version 0.1 initially
saved no leaderless keyspaces. Such a file has only the stream of group 1.
"""

import asyncio
import os
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO, Final, NamedTuple

import msgspec

from quorate.base.datatypes.values import decode_entry
from quorate.base.runtime import read_formats, real_env, worker
from quorate.base.runtime.encryption import KeyRing, created, encrypted
from quorate.kernel import Codec, GroupId, Malformed, NodeId
from quorate.kernel.errors import Corrupt, UsageError
from quorate.node.backups.founding import CHUNK_BYTES
from quorate.node.backups.repository import Pair
from quorate.node.process.maintenance import groups_of, owned
from quorate.node.process.migration import convert_state, is_unconverted, read_settings
from quorate.node.server import (
    SYSTEM_DB,
    Logged,
    Route,
    SavedRange,
    Share,
    apply_tail,
    exports,
    load_share,
    mark_of,
    open_state,
    read_record,
    read_tail,
    saved_ranges,
    share_chunks,
    written_by,
)
from quorate.node.storage import (
    FIRST_STATE_FORMAT,
    Base,
    ChunkReader,
    LMDBBase,
    MemoryBase,
    chunks_of,
    next_stream,
    require_states,
    restore_chunks,
    state_format,
    state_paths,
)
from quorate.node.storage import inspect as inspect_log
from quorate.node.store import FirstRelease, KeyValueStore, decisions
from quorate.postgresql.record import RECORD_KEY, Record, decode_record
from quorate.protocols.ordering import Configuration, Entry

MAGIC: Final = b"quorate snapshot 1\n"
WIDE_MAGIC: Final = b"quorate snapshot 2\n"
WITHOUT_POSTGRESQL: Final = (
    "PostgreSQL is left out; `quorate backup create --from DIRECTORY` saves it from a node's directory"
)
WITHOUT_STORE: Final = "only leaderless and multi-leader keyspaces; all other keys need the snapshot of a member"
_OMITTED: Final = (
    "warning: omits {:,} entries or blocks whose order this node does not know. "
    "They may hold acknowledged writes; also save other nodes, and restore all files together"
)
_RECORDS: Final = bytes([SYSTEM_DB]) + decisions.RECORD_PREFIX
_FOUNDERS: Final = bytes([SYSTEM_DB]) + b"ranges:"
_POSTGRESQL: Final = bytes([SYSTEM_DB]) + RECORD_KEY


class Header(msgspec.Struct, frozen=True, array_like=True):
    """The header of a file. Older versions wrote only the first four fields, and saved no ranges."""

    cluster: str
    node: NodeId
    # Index of the first group.
    applied_index: int
    # Names of the shares that follow, in order.
    keyspaces: list[str]
    group_count: int = 1
    range_count: int | None = None
    # The random number of the data directory.
    directory: int = 0
    # See `Config.design_label`.
    design: str = "raft"
    routes: dict[str, Route] = {}


_HEADERS: Final[Codec[Header]] = Codec(Header)
_RANGES: Final[Codec[SavedRange]] = Codec(SavedRange)


class Section(NamedTuple):
    """One stream of a file, with verified checksums."""

    meta: bytes | None
    # Reads it from the file again.
    chunks: Callable[[], Iterator[bytes]]
    # The pairs that stay in memory: the keys of a group about ranges and PostgreSQL.
    kept: list[Pair]

    def pairs(self) -> Iterator[Pair]:
        """Yield all pairs."""
        reader = ChunkReader("snapshot")
        for chunk in self.chunks():
            yield from reader.feed(chunk)


class SavedGroup(NamedTuple):
    """The state of a group in a file."""

    section: Section
    # Epoch and index. The epoch decides first: a deposed leader may have the longest log.
    position: tuple[int, int] = (0, 0)
    # Without voters if they are not known.
    configuration: Configuration = Configuration(())
    # Whether only the first release has written it.
    is_of_first_release: bool = False

    @property
    def decided(self) -> list[bytes]:
        """The ids of the joint commits that it has recorded."""
        return [key.removeprefix(_RECORDS) for key, _ in self.section.kept if key.startswith(_RECORDS)]

    @property
    def runs_postgresql(self) -> bool:
        """Whether its cluster has a real PostgreSQL, which no such file holds."""
        return any(key == _POSTGRESQL for key, _ in self.section.kept)

    @property
    def postgresql_record(self) -> Record | None:
        """What its cluster knows of the copies of PostgreSQL; None if that cannot be read."""
        for key, stored in self.section.kept:
            with suppress(Corrupt):
                if key == _POSTGRESQL and isinstance(data := decode_entry(stored).value, bytes):
                    return decode_record(data)
        return None

    @property
    def range_keyspaces(self) -> list[str]:
        """The names of the keyspaces in ranges that were ever founded."""
        names = (key.removeprefix(_FOUNDERS) for key, _ in self.section.kept if key.startswith(_FOUNDERS))
        return [name.decode(errors="replace") for name in names]

    async def load(self, number: int, group_count: int, base: Base) -> KeyValueStore:
        """Write it to an empty base."""
        await restore_chunks(base, self.section.chunks())
        return open_state(base, group=number, group_count=group_count)


class SnapshotFile(NamedTuple):
    """The contents of a file."""

    name: str
    # None if the file was written by a version that saved no leaderless keyspaces.
    header: Header | None
    groups: list[SavedGroup]
    # The cells of a share are only in its section.
    shares: list[tuple[Share, Section]]
    ranges: list[tuple[SavedRange, Section]]


# Saving.


def save_node(directory: Path, file: Path, keys: KeyRing | None = None) -> list[str]:
    """Save the checkpoints and the log of a stopped or killed node to a file; return a report. Nothing else is changed.

    Raises:
        UsageError: The file exists, the directory is not a node's, or it has no data.
        Corrupt: Data in the directory is damaged.
    """
    lines: list[str] = []
    with (
        owned(directory) as identity,
        created(file) as target,
        closing(_node_chunks(directory, identity, file, lines)) as chunks,
    ):
        target.writelines(encrypted(chunks, keys) if keys else chunks)
    return [*lines, f"encrypted with the key {keys.current}"] if keys else lines


def _node_chunks(
    directory: Path, identity: Mapping[str, object], file: Path, lines: list[str]
) -> Generator[bytes, None, None]:
    """Yield the content of a file, and add the report to `lines`."""
    with ExitStack() as stack:
        require_states(directory)
        groups, disk = groups_of(directory), real_env(NodeId(0), directory).disk
        if state_paths(directory, "audit"):
            raise UsageError("a snapshot cannot hold an audit log; copy the directory of the stopped node instead")
        node, log = NodeId(int(str(identity["node"]))), inspect_log(disk)
        # Each keyspace fits in memory, because it was in memory while the node ran.
        shares, ranges = _shares(directory, log.groups, file.parent), []
        for path in state_paths(directory, "ranges"):
            group = GroupId(int(path.name.removeprefix("ranges-")))
            ranges += saved_ranges(
                node, stack.enter_context(_opened(path, file.parent)), group, log.groups.get(group, ())
            )
        founders = exports.stored_founders(disk)
        for group, _path in groups:
            logged, place = log.groups.get(group, ()), (group, len(groups))
            with _salvaged(directory, node, place, logged, file.parent, founders=founders) as (state, report):
                if group == 1:
                    if not (state.applied_index or shares):
                        raise UsageError(f"{directory} holds no data that can be saved; save another node instead")
                    names, routes = [name for name, _, _ in shares], read_record(disk).served
                    header = Header(
                        str(identity["cluster"]), node, state.applied_index, names, len(groups), len(ranges),
                        log.directory, written_by(logged), routes,
                    )  # fmt: skip
                    magic = WIDE_MAGIC if ranges or len(groups) > 1 else MAGIC
                    yield from chunks_of(magic + _HEADERS.encode(header), (), CHUNK_BYTES)
                with closing(state.base.snapshot()) as source:
                    yield from source.chunks(CHUNK_BYTES)
            yield from (chunk for _name, _count, chunks in shares if group == 1 for chunk in chunks)
            lines += [f"group {group}: {line}" if len(groups) > 1 else line for line in report]
        for saved, pairs in ranges:
            yield from chunks_of(_RANGES.encode(saved), pairs, CHUNK_BYTES)
    # "those of this node": a restore also needs the other nodes' files.
    lines += [f"{count:,} copies of keyspace {name}, those of this node" for name, count, _chunks in shares]
    lines += [f"{len(ranges):,} copies of ranges, those of this node"] * bool(ranges)


@contextmanager
def _salvaged(
    directory: Path, node: NodeId, place: tuple[int, int], logged: Logged, parent: Path, *, founders: tuple[NodeId, ...]
) -> Iterator[tuple[KeyValueStore, list[str]]]:
    """Yield the state of a group with its log applied, and a report. The place is its number and that of all groups."""
    first_limit = read_settings(directory).value_bytes_max or None
    initial_format = FirstRelease.FORMAT if first_limit or is_unconverted(directory) else read_formats(directory)[0]
    with _opened(directory / "state" / f"group-{place[0]}", parent) as base:
        checkpoint = open_state(base, group=place[0], group_count=place[1], initial_format=initial_format)
        tail = read_tail(node, logged, checkpoint, founders)
        # A new mark would hide that only the first release has written the state.
        configuration = None if _is_of_first_release(checkpoint) else tail.configuration
        with _advanced(checkpoint, tail.entries, configuration, parent, first_limit) as state:
            index = state.applied_index
            lines = [f"{state.key_count:,} keys as of index {index}" if index else WITHOUT_STORE]
            if tail.entries:
                lines.append(
                    f"includes {len(tail.entries):,} entries from the log, "
                    f"{tail.uncertain_count:,} of them not known to be committed"
                )
            yield state, lines + [_OMITTED.format(tail.omitted_count)] * bool(tail.omitted_count)


@contextmanager
def _opened(path: Path, parent: Path) -> Iterator[LMDBBase]:
    """Open a state file; for one of the first release, a converted copy in a temporary directory."""
    with ExitStack() as stack:
        if state_format(path) == FIRST_STATE_FORMAT:
            copy = Path(stack.enter_context(TemporaryDirectory(prefix="quorate-snapshot-", dir=parent)))
            asyncio.run(convert_state(path, copy))
            path = copy
        yield stack.enter_context(closing(LMDBBase(path, worker("snapshot"))))


@contextmanager
def _advanced(
    state: KeyValueStore,
    entries: Sequence[Entry],
    configuration: Configuration | None,
    parent: Path,
    first_limit: int | None,
) -> Iterator[KeyValueStore]:
    """Yield the state after some entries. They go into a copy, because the old cluster may still discard them."""
    if not entries:
        yield state
        return
    with (
        TemporaryDirectory(prefix="quorate-snapshot-", dir=parent) as scratch,
        closing(LMDBBase(Path(scratch) / "state", worker("snapshot"))) as base,
    ):
        with closing(state.base.snapshot()) as source:
            asyncio.run(restore_chunks(base, source.chunks(CHUNK_BYTES)))
        copy = open_state(base, group=1 + state.limits.group_place, group_count=state.limits.group_count)
        copy.set_initial_format(state.format)
        asyncio.run(apply_tail(copy, entries, first_limit, configuration=configuration))
        yield copy


def _shares(directory: Path, logged: Mapping[GroupId, Logged], parent: Path) -> list[tuple[str, int, list[bytes]]]:
    """Return (name, cell count, chunks) for each leaderless keyspace of a node, sorted by name."""
    found: list[tuple[str, int, list[bytes]]] = []
    for path in state_paths(directory, "keyspace"):
        group = GroupId(int(path.name.removeprefix("keyspace-")))
        with _opened(path, parent) as base:
            if base.meta is None and not logged.get(group):
                continue  # the node never received the topology of this keyspace
            name, count, chunks = share_chunks(base, group, logged.get(group, ()), CHUNK_BYTES)
            found.append((name, count, list(chunks)))
    return sorted(found)


# Reading.


def read_snapshot(path: Path) -> SnapshotFile:
    """Verify a file, and return its contents. Raise Corrupt if it is damaged, UsageError if it cannot be read.

    The pairs stay in the file, unless that is a pipe, which can be read only once.
    """

    def opener() -> IO[bytes]:
        return path.open("rb") if piped is None else BytesIO(piped)

    try:
        piped = None if path.is_file() else path.read_bytes()
        header, sections = _read_sections(path.name, opener)
        if header is None:
            if len(sections) != 1:
                raise Corrupt(f"{path.name}: unexpected data after the end" if sections else f"{path.name} is empty")
            return SnapshotFile(path.name, None, [SavedGroup(sections[0])], [], [])
        share_end = 2 + len(header.keyspaces)
        group_end = share_end + max(0, header.group_count - 1)
        if len(sections) != (count := group_end + max(0, header.range_count or 0)):
            raise Corrupt(f"{path.name}: expected {count} parts, found {len(sections)}")
        shares = [(load_share(header.node, MemoryBase(one.meta)), one) for one in sections[2:share_end]]
        ranges = [(_RANGES.decode(one.meta or b""), one) for one in sections[group_end:]]
    except OSError as cause:
        raise UsageError(f"{path}: {cause.strerror}") from cause
    except Malformed as cause:
        raise Corrupt(f"{path.name}: is not a valid snapshot: {cause}") from cause
    if [share.name for share, _ in shares] != header.keyspaces:
        raise Corrupt(f"{path.name}: the keyspaces do not match the header")
    groups = [_group_in(path.name, one) for one in (sections[1], *sections[share_end:group_end])]
    return SnapshotFile(path.name, header, groups, shares, ranges)


def _read_sections(name: str, opener: Callable[[], IO[bytes]]) -> tuple[Header | None, list[Section]]:
    def chunks_at(offset: int) -> Iterator[bytes]:
        with opener() as file:
            file.seek(offset)
            yield from next_stream(name, file)

    header, sections = None, list[Section]()
    with opener() as file:
        if not b"QRCH".startswith(file.read(4)):
            raise Corrupt(f"{name} is not a snapshot, or its start is damaged; if it is packed or encrypted, undo that")
        size_bytes = file.seek(0, os.SEEK_END)
        file.seek(0)
        while (offset := file.tell()) < size_bytes:
            reader = ChunkReader(name)
            pairs = (pair for chunk in next_stream(name, file) for pair in reader.feed(chunk))
            kept = [pair for pair in pairs if pair[0].startswith((_RECORDS, _FOUNDERS, _POSTGRESQL))]
            if not sections and reader.meta and reader.meta.startswith((MAGIC, WIDE_MAGIC)):
                header = _HEADERS.decode(reader.meta[len(MAGIC) :])
            sections.append(Section(reader.meta, partial(chunks_at, offset), kept))
    return header, sections


def _group_in(name: str, section: Section) -> SavedGroup:
    state = open_state(MemoryBase(section.meta))
    try:
        mark, is_old = mark_of(state), _is_of_first_release(state)
    except (msgspec.DecodeError, TypeError, ValueError, RecursionError) as cause:
        raise Corrupt(f"{name}: is not a valid snapshot: {cause}") from cause
    configuration = mark.configuration if mark else Configuration(())
    return SavedGroup(section, (state.applied_term, state.applied_index), configuration, is_old)


def _is_of_first_release(state: KeyValueStore) -> bool:
    """Later versions have added a field to the `Mark`."""
    return state.format == FirstRelease.FORMAT or (
        mark_of(state) is not None and len(msgspec.msgpack.decode(state.host_bytes)) == 2
    )
